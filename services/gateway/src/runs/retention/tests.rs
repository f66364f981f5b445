//! Tests which stored shares are removed.

use super::*;
use crate::runs::id::{RunId, RunName};

const DAY: f64 = 24.0 * 3600.0;

fn run_of(tenant: &str) -> RunId {
    RunId { model: "m".to_owned(), tenant: tenant.to_owned(), name: None, pin: String::new() }
}

fn share<'a>(id: &'a str, run: &'a RunId, [first_day, last_day]: [f64; 2]) -> ShareAge<'a> {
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

fn named(tenant: &str, name: impl ToString) -> RunId {
    RunId { name: RunName::new(&name.to_string()), ..run_of(tenant) }
}

#[test]
fn named_runs_make_room_only_for_each_other() {
    let unnamed = run_of("large");
    let runs = Vec::from_iter((0..4).map(|number| named(if number == 0 { "quiet" } else { "busy" }, number)));
    let mut shares = vec![share("unnamed", &unnamed, [0.0, 0.0]); 3];
    shares.extend((1..).zip(&runs).map(|(day, run)| share(run.name().unwrap(), run, [f64::from(day); 2])));

    assert_eq!(find_excess(&shares).map(|index| shares[index].id), Some("1"));
    assert_eq!(find_excess(&shares[..6]), None);
}

#[test]
fn a_tenant_keeps_its_latest_names_whole_and_all_active_ones() {
    let runs = Vec::from_iter((0..=MAX_RUN_NAMES).map(|number| named("busy", number)));
    let quiet = named("quiet", 0);
    // the latest run has an old share too, from before a restart
    let mut shares = vec![share("quiet", &quiet, [0.0; 2]), share("restarted", &runs[MAX_RUN_NAMES], [0.0; 2])];
    shares.extend(
        (0..).zip(&runs).map(|(number, run)| share(run.name().unwrap(), run, [1.0 + f64::from(number) / DAY; 2])),
    );
    let removed_on = |day: f64| Vec::from_iter(beyond_names(&shares, day * DAY).iter().map(|share| share.id));

    assert!(removed_on(1.001).is_empty());
    assert_eq!(removed_on(2.0), ["0"]);
}
