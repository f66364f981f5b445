//! Asks clients to reconnect after a gateway was added. A load balancer of connections would give it only new clients.

use std::collections::BTreeSet;
use std::time::Duration;

use discovery::{Event, InvalidKey, Key, Registry};
use protocol::registry::GATEWAYS;
use runtime::server::Reconnector;
use tokio::time::{Instant, sleep_until};

/// Asks `delay` after the last addition, so that load balancers know the new gateway. Runs until it is dropped.
pub(crate) async fn run(registry: Registry, reconnector: Reconnector, delay: Duration) -> Result<(), InvalidKey> {
    let mut watch = registry.watch(&Key::new(GATEWAYS)?.below());
    let mut gateways = BTreeSet::new();
    let mut due = None;
    loop {
        tokio::select! {
            event = watch.next() => {
                if apply(event, &mut gateways) && gateways.len() > 1 {
                    due = Instant::now().checked_add(delay);
                }
            }
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                due = None;
                tracing::info!(gateways = gateways.len(), "a gateway was added, asking clients to reconnect");
                reconnector.ask_all(delay / 3);
            }
        }
    }
}

/// Applies an event to the known gateways. Returns true if it adds one.
fn apply(event: Event, gateways: &mut BTreeSet<Key>) -> bool {
    match event {
        Event::Reset(members) => {
            let known = std::mem::replace(gateways, members.into_iter().map(|member| member.key).collect());
            !gateways.is_subset(&known)
        }
        Event::Add(member) => gateways.insert(member.key),
        Event::Remove(key) => {
            gateways.remove(&key);
            false
        }
    }
}
