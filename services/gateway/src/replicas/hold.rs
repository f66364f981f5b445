//! Stores the hold of a model in the registry, where all gateways read it. `dispatch` decides on its content.

use std::time::Duration;

use discovery::{Change, Error, Incarnation, Key, Member, Registry};
use dispatch::{HoldProposal, MAX_VACANCY};
use proto::Message as _;
use proto::shard::v1::GatewayRecord;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::record::{decode_hold, encode_hold};

/// The reasons to believe that a held replica lives, although this gateway can use none.
struct Doubts {
    /// The last answer of the registry.
    last_read: Instant,
    /// The end of the last outage of the registry, or the last time at which another gateway had a ready replica.
    latest: Option<Instant>,
}

/// Interval at which the hold is written again, if a write has failed or the registry has lost it.
const REPAIR_INTERVAL: Duration = Duration::from_secs(5);
/// The time between two answers that counts as an outage. A single failed read does not delay a takeover.
const MIN_OUTAGE: Duration = Duration::from_secs(15);

/// Writes the proposals of a model's task until that ends.
pub(crate) async fn store_holds(
    registry: Registry,
    model: String,
    mut proposals: watch::Receiver<Option<HoldProposal>>,
) {
    let mut has_failed = false;
    let mut doubts = Doubts { last_read: Instant::now(), latest: None };
    while !matches!(timeout(REPAIR_INTERVAL, proposals.changed()).await, Ok(Err(_))) {
        let stored = store(&registry, &model, &mut proposals, &mut doubts).await;
        if !has_failed && let Err(error) = &stored {
            tracing::warn!(model, %error, "cannot store the served fingerprint in the registry, trying again");
        }
        has_failed = stored.is_err();
    }
}

async fn store(
    registry: &Registry,
    model: &str,
    proposals: &mut watch::Receiver<Option<HoldProposal>>,
    doubts: &mut Doubts,
) -> Result<(), Error> {
    let key = Key::new(protocol::registry::hold(model))?;
    let member = registry.member(&key).await?;
    let stored = member.as_ref().and_then(decode_hold).map(|(_, hold)| hold);

    // a replica that restarts cannot return without the registry
    if doubts.last_read.elapsed() >= MIN_OUTAGE {
        doubts.latest = Some(Instant::now());
    }
    doubts.last_read = Instant::now();

    // taken after the read, which may have waited for the registry
    let Some(proposal) = proposals.borrow_and_update().clone() else { return Ok(()) };
    // one gateway with odd settings or a broken network must not change the scores of all
    if proposal.ends_vacancy && !reaching_gateways(registry, model).await?.is_empty() {
        doubts.latest = Some(Instant::now());
    }
    let must_wait = proposal.ends_vacancy && doubts.latest.is_some_and(|time| time.elapsed() < MAX_VACANCY);
    if !must_wait && proposal.replaces(stored.as_ref()) {
        let expected_revision = member.map_or(0, |member| member.revision);
        let write = Change { key, expected_revision, value: Some(encode_hold(model, &proposal.hold)) };
        registry.change(&[write], Incarnation::random()).await?;
    }
    Ok(())
}

/// Returns the records of the gateways that have a ready replica of a model.
pub(crate) async fn reaching_gateways(registry: &Registry, model: &str) -> Result<Vec<Member>, Error> {
    let mut members = registry.list(&Key::new(protocol::registry::GATEWAYS)?.below()).await?;
    members.retain(|member| {
        GatewayRecord::decode(&*member.value).is_ok_and(|record| record.reached.iter().any(|name| name == model))
    });
    Ok(members)
}
