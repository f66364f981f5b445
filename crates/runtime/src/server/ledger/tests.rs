//! The order in which requests for memory are granted, and which of them block others.

use futures_util::FutureExt as _;

use super::*;

const MOST: usize = 800;

fn owner(tenant: &str) -> Arc<Owner> {
    Owner::new(tenant.into(), &HeldBytes::default())
}

fn now(ledger: &Ledger, owner: &Arc<Owner>, bytes: usize) -> Option<Permit> {
    ledger.take(owner, bytes).now_or_never().flatten()
}

#[test]
fn streams_and_connections_are_capped_but_may_always_hold_one_message() {
    let (ledger, connection) = (Ledger::new(MOST), HeldBytes::default());
    let streams = [(); 3].map(|()| Owner::new("a".into(), &connection));
    let first = now(&ledger, &streams[0], 90).unwrap();
    assert!(now(&ledger, &streams[0], 20).is_none(), "more than an eighth for a stream");
    assert!(!ledger.is_contended());
    let second = now(&ledger, &streams[1], 90).unwrap();
    assert!(now(&ledger, &streams[2], 90).is_none(), "more than a quarter for a connection");
    drop((first, second));
    let large = now(&ledger, &streams[2], 300).unwrap();
    assert_eq!((large.bytes(), streams[2].held()), (300, 300));
    drop(large);
    // a request beyond the limit gets the maximum of a message
    assert_eq!(now(&ledger, &owner("b"), 10 * MOST).unwrap().bytes(), ledger.largest());
    assert_eq!(ledger.lock().held, 0);
    assert!(ledger.lock().tenants.is_empty());
}

#[test]
fn a_flooding_tenant_leaves_memory_for_other_tenants() {
    let ledger = Ledger::new(MOST);
    let flood = |tenant: &str| std::iter::from_fn(|| now(&ledger, &owner(tenant), 20)).collect::<Vec<_>>();
    let (first, second) = (flood("a"), flood("b"));
    assert_eq!((first.len() * 20, second.len() * 20), (MOST / 2, MOST / 4));
    assert!(now(&ledger, &owner("c"), 20).is_some());
    drop(first);
    assert_eq!(flood("b").len() * 20 + MOST / 4, MOST / 2);
}

#[test]
fn waiters_are_served_in_order_without_needlessly_blocking_other_tenants() {
    let ledger = Ledger::new(MOST);
    let held = [(); 4].map(|()| now(&ledger, &owner("a"), 90).unwrap());
    let mut large = ledger.take(&owner("a"), 90);
    assert!((&mut large).now_or_never().is_none() && ledger.is_contended());
    // a small request of the same tenant would fit but waits behind it; another tenant does not wait
    let mut small = ledger.take(&owner("a"), 1);
    assert!((&mut small).now_or_never().is_none());
    assert!(now(&ledger, &owner("b"), 50).is_some());
    // a request of a tenant that holds nothing takes precedence
    let mut huge = ledger.take(&owner("c"), MOST / 2);
    assert!((&mut huge).now_or_never().is_none());
    assert!(now(&ledger, &owner("d"), 10).is_none());
    drop(huge);
    assert!(now(&ledger, &owner("d"), 10).is_some());
    drop(held);
    let (large, small) = (large.now_or_never().flatten().unwrap(), small.now_or_never().flatten().unwrap());
    assert_eq!((large.bytes(), small.bytes(), ledger.is_contended()), (90, 1, false));
}

#[test]
fn permits_can_shrink_and_split() {
    let (ledger, owner) = (Ledger::new(MOST), owner("a"));
    let mut permit = now(&ledger, &owner, 80).unwrap();
    permit.shrink(40);
    let part = permit.split(30);
    assert_eq!((permit.bytes(), part.bytes(), owner.held()), (10, 30, 40));
    let mut waits = ledger.take(&owner, 90);
    assert!((&mut waits).now_or_never().is_none());
    drop((part, permit));
    // a request that is dropped after it was granted releases its memory
    assert_eq!(owner.held(), 90);
    drop(waits);
    assert_eq!(ledger.lock().held, 0);
}

#[test]
fn a_message_grows_at_once_if_alone_and_otherwise_waits_for_earlier_ones() {
    let ledger = Ledger::new(MOST);
    let (stream, other) = (owner("a"), owner("b"));
    let mut first = now(&ledger, &stream, 90).unwrap();
    let more = ledger.take_more(&stream, 90, 310).now_or_never().flatten().unwrap();
    first.join(more);
    assert_eq!((first.bytes(), stream.held()), (400, 400));
    // a second message of the stream
    first.shrink(60);
    let mut second = now(&ledger, &stream, 20).unwrap();
    let mut more = ledger.take_more(&stream, 20, 200);
    assert!((&mut more).now_or_never().is_none() && !ledger.is_contended());
    assert!(now(&ledger, &other, 50).is_some());
    drop(first);
    second.join(more.now_or_never().flatten().unwrap());
    assert_eq!((second.bytes(), stream.held()), (220, 220));
    drop(second);
    assert_eq!(ledger.lock().held, 0);
}
