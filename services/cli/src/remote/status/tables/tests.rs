//! Tests the layout of the tables.

use super::super::tests::example_status;
use super::*;

#[test]
fn the_status_renders_as_four_tables() {
    let expected = "\
gateway gw-0

MODEL    GENERATION  FINGERPRINT   READY  STANDBY  OPEN  WAITING  SENT  TOKENS/S  RETRIED  DTYPE
skywork           3  0123456789ab      1        2    40    12000   800      1234        1  int8

REPLICA  MODEL    STATE  EPOCH  RANKS                     ADDRESS         TOKENS/S  REASON
r0       skywork  ready      7  2/2 serving               10.0.0.1:50061      1300  9 times slower than others
r1       skywork  lost       7  2/4 (1 ready, 2 loading)  10.0.0.1:50061            connection refused

MODEL    TENANT  WAITING  OLDEST
skywork  team-a    12000   2.2 s

SCORES OF 27b             LAST MINUTES  GENERATION 3
FOR TENANT team-a
scores                             120           900
mean                              3.46          3.46
deviation                         1.50          1.50
characters in a response            42            42
repeated responses               50.0%         50.0%
groups without spread           100.0%        100.0%
longest response wins                -             -
  expected by chance                 -             -
truncated                        12.5%         12.5%
";
    assert_eq!(render(&example_status()), expected);
}

#[test]
fn reused_tokens_have_a_table() {
    let mut status = example_status();
    status.usage[0].tokens = 9000;
    status.usage[0].computed_tokens = 2000;
    status.usage[0].reused_tokens = 6400;

    let expected = "\nMODEL  TENANT  TOKENS  COMPUTED  REUSED\n27b    team-a    9000      2000    6400\n";
    assert!(render(&status).contains(expected), "{}", render(&status));
}

#[test]
fn a_gateway_with_nothing_has_no_tables() {
    let empty = GetStatusResponse { gateway: "gw".to_owned(), ..GetStatusResponse::default() };
    assert_eq!(render(&empty), "gateway gw\n");
}
