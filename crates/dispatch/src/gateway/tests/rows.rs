//! Tests that a row is not skipped in favour of a later row of its lane when time is short.

use super::*;

/// The time in milliseconds at which the tests begin.
const START: u64 = 2000;

/// Creates a core that has measured 100 tokens a second, and whose replica has granted no credits.
fn measured() -> Core {
    let mut gateway = gateway(1);
    for id in 0..4 {
        let now = 500 * id;
        let (_, tag) = sent_one(gateway.handle(at(now), Event::Admit(request(id, 9_000, &[conversation(50)]))));
        let answers = vec![ReplicaAnswer { tag, conversation: 0, reply: good() }];
        let _ = gateway.handle(at(now + 500), Event::Answered { link: link(0), answers });
    }
    assert_eq!((gateway.stats().credits, gateway.stats().tokens_per_second.map(f64::round)), (0, Some(100.0)));
    gateway
}

/// Admits a row that was received at this time, in conversations of 10 tokens, with a timeout of three seconds.
fn admit(gateway: &mut Core, now: u64, id: u64, received: u64, tokens: usize) -> Vec<CoreAction> {
    let request = request(id, received + 3000, &vec![conversation(10); tokens / 10]);
    let row = ScoringRequest { lane: LaneId(99), is_row: true, received: at(received), ..request };
    happens(gateway, at(now), Event::Admit(row))
}

fn grant(gateway: &mut Core, now: u64) -> Vec<CoreAction> {
    // the ticks keep the wait from counting as a pause of the process
    run(gateway, now);
    happens(gateway, at(now), Event::Granted { link: link(0), tenant: None, tokens: 1000 })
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
    let mut gateway = measured();
    for (id, tokens) in [(10, 120), (11, 20), (12, 120), (13, 10), (14, 120), (15, 10)] {
        assert!(admit(&mut gateway, START, id, START, tokens).is_empty(), "row {id} is refused");
    }

    // rows 13 and 15 are small enough, but come after row 12
    assert_eq!(started_and_skipped(grant(&mut gateway, START + 10)), (vec![10, 11], vec![12, 13, 14, 15]));
}

#[test]
fn a_row_that_was_still_tokenized_does_not_replace_a_skipped_one() {
    let mut gateway = measured();
    admit(&mut gateway, START, 10, START, 150);
    admit(&mut gateway, START, 11, START, 10);
    assert_eq!(started_and_skipped(grant(&mut gateway, START + 1000)), (vec![], vec![10, 11]));

    assert_eq!(started_and_skipped(admit(&mut gateway, START + 1001, 12, START + 5, 10)), (vec![], vec![12]));
    // a row that the client sends afterwards has its own time
    assert_eq!(started_and_skipped(admit(&mut gateway, START + 1002, 13, START + 1002, 10)), (vec![13], vec![]));
}

#[test]
fn a_row_that_is_too_large_for_its_timeout_fails_alone() {
    let mut gateway = measured();
    admit(&mut gateway, START, 10, START, 400);
    admit(&mut gateway, START, 11, START, 10);
    assert_eq!(started_and_skipped(grant(&mut gateway, START + 10)), (vec![11], vec![10]));
}
