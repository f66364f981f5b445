//! The order in which requests for memory are granted, and which of them block others.

use std::collections::VecDeque;

use futures_util::FutureExt as _;

use super::*;

const BUDGET_BYTES: usize = 800;

fn owner(tenant: &str) -> Arc<Owner> {
    Owner::new(tenant.into(), &HeldBytes::default())
}

fn try_reserve(ledger: &Ledger, owner: &Arc<Owner>, bytes: usize) -> Option<Permit> {
    ledger.reserve(owner, bytes).now_or_never().flatten()
}

#[test]
fn streams_and_connections_are_capped_but_may_always_hold_one_message() {
    let ledger = Ledger::new(BUDGET_BYTES);
    let connection = HeldBytes::default();
    let streams = [(); 3].map(|()| Owner::new("a".into(), &connection));

    let first = try_reserve(&ledger, &streams[0], 90).unwrap();
    assert!(try_reserve(&ledger, &streams[0], 20).is_none(), "more than an eighth for a stream");
    assert!(!ledger.is_contended());
    let second = try_reserve(&ledger, &streams[1], 90).unwrap();
    assert!(try_reserve(&ledger, &streams[2], 90).is_none(), "more than a quarter for a connection");
    drop((first, second));

    let large = try_reserve(&ledger, &streams[2], 300).unwrap();
    assert_eq!((large.bytes(), streams[2].held()), (300, 300));
    drop(large);

    // a request beyond the limit gets the maximum of a message
    assert_eq!(try_reserve(&ledger, &owner("b"), 10 * BUDGET_BYTES).unwrap().bytes(), ledger.max_message_bytes());
    assert_eq!(ledger.state.lock().held, 0);
    assert!(ledger.state.lock().tenants.is_empty());
}

#[test]
fn a_flooding_tenant_leaves_memory_for_other_tenants() {
    let ledger = Ledger::new(BUDGET_BYTES);
    let flood = |tenant: &str| std::iter::from_fn(|| try_reserve(&ledger, &owner(tenant), 20)).collect::<Vec<_>>();
    let first = flood("a");
    let second = flood("b");
    assert_eq!((first.len() * 20, second.len() * 20), (BUDGET_BYTES / 2, BUDGET_BYTES / 4));
    assert!(try_reserve(&ledger, &owner("c"), 20).is_some());
    drop(first);
    assert_eq!(flood("b").len() * 20 + BUDGET_BYTES / 4, BUDGET_BYTES / 2);
}

#[test]
fn waiters_are_served_in_order_without_needlessly_blocking_other_tenants() {
    let ledger = Ledger::new(BUDGET_BYTES);
    let held = [(); 4].map(|()| try_reserve(&ledger, &owner("a"), 90).unwrap());
    let mut large = ledger.reserve(&owner("a"), 80);
    assert!((&mut large).now_or_never().is_none() && ledger.is_contended());

    // a similar request of the same tenant would fit but waits behind it; another tenant does not wait
    let mut similar = ledger.reserve(&owner("a"), 40);
    assert!((&mut similar).now_or_never().is_none());
    assert!(try_reserve(&ledger, &owner("b"), 50).is_some());

    // a request of a tenant that holds nothing takes precedence
    let mut huge = ledger.reserve(&owner("c"), BUDGET_BYTES / 2);
    assert!((&mut huge).now_or_never().is_none());
    assert!(try_reserve(&ledger, &owner("d"), 10).is_none());
    drop(huge);
    assert!(try_reserve(&ledger, &owner("d"), 10).is_some());

    drop(held);
    let large = large.now_or_never().flatten().unwrap();
    let similar = similar.now_or_never().flatten().unwrap();
    assert_eq!((large.bytes(), similar.bytes(), ledger.is_contended()), (80, 40, false));
}

#[test]
fn small_requests_that_fit_pass_the_large_ones_of_their_tenant() {
    let ledger = Ledger::new(BUDGET_BYTES);
    let stream = owner("a");
    let _held = [try_reserve(&ledger, &stream, 100), try_reserve(&ledger, &owner("a"), 250)];
    let _step = [(); 20].map(|()| ledger.reserve(&owner("a"), 90));
    let _at_limit_of_stream = ledger.reserve(&stream, 1);

    for _ in 0..100 {
        assert!(try_reserve(&ledger, &owner("a"), 40).is_some());
    }

    // the limit of the tenant holds for them too
    let first = try_reserve(&ledger, &owner("a"), 40).unwrap();
    let mut second = ledger.reserve(&owner("a"), 40);
    assert!((&mut second).now_or_never().is_none());
    drop(first);
    assert!(second.now_or_never().is_some());
}

/// Returns the number of rounds in which ten large requests get their memory beside floods of small ones. Each
/// request holds its memory for three rounds.
fn rounds_of_step(large_bytes: usize, flooding_tenants: &[&str]) -> usize {
    let ledger = Ledger::new(BUDGET_BYTES);
    let mut step = Vec::from_iter((0..10).map(|_| ledger.reserve(&owner("a"), large_bytes)));
    let mut flood = Vec::new();
    let mut held = VecDeque::from([Vec::new(), Vec::new()]);

    let mut rounds = 0;
    while !step.is_empty() && rounds < 200 {
        for tenant in flooding_tenants {
            flood.extend((0..20).map(|_| ledger.reserve(&owner(tenant), 5)));
        }
        let mut permits = Vec::new();
        let mut take = |pending: &mut PendingPermit| pending.now_or_never().flatten().map(|it| permits.push(it));
        flood.retain_mut(|pending| take(pending).is_none());
        step.retain_mut(|pending| take(pending).is_none());
        held.push_back(permits);
        held.pop_front();
        rounds += 1;
    }
    rounds
}

#[test]
fn floods_of_small_requests_do_not_starve_large_ones() {
    for large_bytes in [90, 150, 300, BUDGET_BYTES / 2] {
        for tenants in [&["a"][..], &["a", "b"]] {
            let usual = rounds_of_step(large_bytes, &tenants[1..]);
            let rounds = rounds_of_step(large_bytes, tenants);
            assert!(rounds <= (2 * usual).min(60), "{large_bytes} bytes beside {tenants:?}: {rounds} against {usual}");
        }
    }
}

#[test]
fn passing_ends_when_only_passers_keep_a_request_out_also_if_they_grow() {
    let ledger = Ledger::new(BUDGET_BYTES);
    let earlier = try_reserve(&ledger, &owner("a"), 100).unwrap();
    let mut large = ledger.reserve(&owner("a"), BUDGET_BYTES / 2);
    let stream = owner("a");
    let mut grown = try_reserve(&ledger, &stream, 10).unwrap();
    grown.join(ledger.reserve_more(&stream, 10, 30).now_or_never().flatten().unwrap());
    let passer = try_reserve(&ledger, &owner("a"), 10).unwrap();

    drop((grown, earlier));
    assert!(try_reserve(&ledger, &owner("a"), 10).is_none() && (&mut large).now_or_never().is_none());
    drop(passer);
    assert!(large.now_or_never().is_some());
    assert!(ledger.state.lock().waiting_by_size.is_empty());
}

#[test]
fn permits_can_shrink_and_split() {
    let ledger = Ledger::new(BUDGET_BYTES);
    let owner = owner("a");
    let mut permit = try_reserve(&ledger, &owner, 80).unwrap();
    permit.shrink(40);
    let part = permit.split(30);
    assert_eq!((permit.bytes(), part.bytes(), owner.held()), (10, 30, 40));

    let mut pending = ledger.reserve(&owner, 90);
    assert!((&mut pending).now_or_never().is_none());
    drop((part, permit));
    // a request that is dropped after it was granted releases its memory
    assert_eq!(owner.held(), 90);
    drop(pending);
    assert_eq!(ledger.state.lock().held, 0);
}

#[test]
fn a_message_grows_at_once_if_alone_and_otherwise_waits_for_earlier_ones() {
    let ledger = Ledger::new(BUDGET_BYTES);
    let stream = owner("a");
    let other = owner("b");
    let mut first = try_reserve(&ledger, &stream, 90).unwrap();
    let more = ledger.reserve_more(&stream, 90, 310).now_or_never().flatten().unwrap();
    first.join(more);
    assert_eq!((first.bytes(), stream.held()), (400, 400));

    // a second message of the stream
    first.shrink(60);
    let mut second = try_reserve(&ledger, &stream, 20).unwrap();
    let mut more = ledger.reserve_more(&stream, 20, 200);
    assert!((&mut more).now_or_never().is_none() && !ledger.is_contended());
    assert!(try_reserve(&ledger, &other, 50).is_some());

    drop(first);
    second.join(more.now_or_never().flatten().unwrap());
    assert_eq!((second.bytes(), stream.held()), (220, 220));
    drop(second);
    assert_eq!(ledger.state.lock().held, 0);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_waits_long_for_the_budget_lets_only_small_tenants_pass() {
    let ledger = Ledger::new(BUDGET_BYTES);
    let held = try_reserve(&ledger, &owner("a"), 100).unwrap();
    let huge = ledger.reserve(&owner("b"), BUDGET_BYTES / 2);
    assert!(try_reserve(&ledger, &owner("c"), 10).is_none());

    tokio::time::advance(MAX_BLOCKING_TIME).await;
    assert!(try_reserve(&ledger, &owner("c"), 10).is_some());
    assert!(try_reserve(&ledger, &owner("a"), 10).is_none());

    drop(held);
    assert!(huge.now_or_never().is_some());
    assert!(ledger.state.lock().waiting.is_empty());
}
