//! Tests which stored shares are removed.

use super::*;
use crate::metrics::Owner;

const DAY: f64 = 24.0 * 3600.0;

fn run_of(tenant: &str) -> Owner {
    Owner { model: "m".to_owned(), tenant: tenant.to_owned() }
}

fn share<'a>(id: &'a str, run: &'a Owner, [first_day, last_day]: [f64; 2]) -> ShareAge<'a> {
    ShareAge { id, run, started_at: first_day * DAY, updated_at: last_day * DAY, bytes: MAX_STORED_BYTES / 3 }
}

#[test]
fn shares_before_a_pause_expire_but_not_those_before_a_restart() {
    let run = run_of("busy");
    let shares =
        [share("paused", &run, [0.0, 1.0]), share("restarted", &run, [2.0, 3.0]), share("live", &run, [3.1, 20.0])];
    let expired_on = |day: f64| Vec::from_iter(expired(&shares, day * DAY).iter().map(|share| share.id));

    assert!(expired_on(7.9).is_empty());
    assert_eq!(expired_on(20.0), ["paused"]);
    assert_eq!(expired_on(27.1), ["paused", "restarted", "live"]);
}

#[test]
fn the_oldest_share_of_the_largest_tenant_makes_room() {
    let [small, large] = ["small", "large"].map(run_of);
    let shares = [
        share("oldest of all", &small, [0.0, 1.0]),
        share("live", &large, [4.0, 5.0]),
        share("old", &large, [2.0, 3.0]),
        share("newer", &large, [3.0, 4.0]),
    ];
    assert_eq!(find_excess(&shares).map(|index| shares[index].id), Some("old"));
    assert_eq!(find_excess(&shares[..3]), None);
}
