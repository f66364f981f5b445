//! Tests that a row is not skipped in favour of a later row of its lane when time is short.

use super::*;

/// The time in milliseconds at which the tests begin.
const START_MILLIS: u64 = 2000;

/// Creates a core that has measured 100 tokens a second, and whose replica has granted no credits.
fn with_measured_throughput() -> Core {
    let mut core = new_core(1);
    for id in 0..4 {
        let now = 500 * id;
        let (_, tag) = single_piece(core.handle(at(now), Event::Admit(request(id, 9_000, &[conversation(50)]))));
        let answers = vec![ReplicaAnswer { tag, conversation: 0, reply: valid_reply() }];
        let _ = core.handle(at(now + 500), Event::Answered { link: link(0), answers });
    }
    assert_eq!((core.stats().credits, core.stats().tokens_per_second.map(f64::round)), (0, Some(100.0)));
    core
}

/// Admits a row that was received at this time, in conversations of 10 tokens, with a timeout of three seconds.
fn admit_row(core: &mut Core, now: u64, id: u64, received: u64, tokens: usize) -> Vec<CoreAction> {
    let request = request(id, received + 3000, &vec![conversation(10); tokens / 10]);
    let row = ScoringRequest { lane: LaneId(99), is_row: true, received: at(received), ..request };
    handle(core, at(now), Event::Admit(row))
}

fn grant(core: &mut Core, now: u64) -> Vec<CoreAction> {
    // The ticks keep the wait from counting as a pause of the process.
    tick_until(core, now);
    handle(core, at(now), Event::Granted { link: link(0), tenant: None, tokens: 1000 })
}

/// Returns the requests that were started, and those that were given up.
fn started_and_skipped(actions: Vec<CoreAction>) -> (Vec<u64>, Vec<u64>) {
    let mut started = Vec::new();
    let mut skipped = Vec::new();
    for action in actions {
        match action {
            CoreAction::Send { request, .. } => started.push(request.0),
            CoreAction::Answer(ScoringOutcome { request, result: Err(ScoringFailure::DeadlineExceeded), .. }) => {
                skipped.push(request.0);
            }
            other => panic!("{other:?}"),
        }
    }
    started.dedup();
    skipped.dedup();
    (started, skipped)
}

#[test]
fn rows_wait_for_their_turn_and_the_first_ones_are_computed() {
    let mut core = with_measured_throughput();
    for (id, tokens) in [(10, 120), (11, 20), (12, 120), (13, 10), (14, 120), (15, 10)] {
        assert!(admit_row(&mut core, START_MILLIS, id, START_MILLIS, tokens).is_empty(), "row {id} is refused");
    }

    // Rows 13 and 15 are small enough, but come after row 12.
    assert_eq!(started_and_skipped(grant(&mut core, START_MILLIS + 10)), (vec![10, 11], vec![12, 13, 14, 15]));
}

#[test]
fn a_row_that_was_still_tokenized_does_not_replace_a_skipped_one() {
    let mut core = with_measured_throughput();
    admit_row(&mut core, START_MILLIS, 10, START_MILLIS, 150);
    admit_row(&mut core, START_MILLIS, 11, START_MILLIS, 10);
    assert_eq!(started_and_skipped(grant(&mut core, START_MILLIS + 1000)), (vec![], vec![10, 11]));

    assert_eq!(
        started_and_skipped(admit_row(&mut core, START_MILLIS + 1001, 12, START_MILLIS + 5, 10)),
        (vec![], vec![12])
    );
    // A row that the client sends afterwards has its own time.
    assert_eq!(
        started_and_skipped(admit_row(&mut core, START_MILLIS + 1002, 13, START_MILLIS + 1002, 10)),
        (vec![13], vec![])
    );
}

#[test]
fn a_row_that_is_too_large_for_its_timeout_fails_alone() {
    let mut core = with_measured_throughput();
    admit_row(&mut core, START_MILLIS, 10, START_MILLIS, 400);
    admit_row(&mut core, START_MILLIS, 11, START_MILLIS, 10);
    assert_eq!(started_and_skipped(grant(&mut core, START_MILLIS + 10)), (vec![11], vec![10]));
}
