//! Compares a leader's canary with those of the other replicas that have its fingerprint.
//!
//! If each leader followed all others, the start of a fleet would cost the square of its size. So of the leaders with equal
//! canaries only one does, which claims a key for these bits. When it leaves, another one takes the key over. A leader with
//! new bits finds their key free, so it always compares them.

use std::time::Duration;

use discovery::{Claim, Error, Event, Key, Member, Prefix};
use proto::Message as _;
use proto::shard::v1::{CanaryBits, RankRecord, RankState};
use protocol::registry::{CANARIES, REPLICAS, ReplicaKey, escape, parse_key};
use tokio::time::sleep;

use super::Context;
use crate::fault::Fault;

/// The part of one leader in the comparison, during one epoch.
pub(super) struct CanaryComparison<'a> {
    context: &'a Context,
    bits: CanaryBits,
    key: Key,
    replicas: Prefix,
    claim: Option<Claim>,
    /// The records at the start; None if another leader compares these bits, and nobody has claimed other bits.
    first_records: Option<Vec<Member>>,
}

/// Pause before a free key is taken over. Without it, the key would pass through all leaders of a fleet that stops.
const TAKEOVER_DELAY: Duration = Duration::from_secs(1);

impl<'a> CanaryComparison<'a> {
    pub(super) async fn start(context: &'a Context, bits: CanaryBits) -> Result<Self, Error> {
        let fingerprint = escape(&context.options.fingerprint);
        let key = Key::new(format!("{CANARIES}/{fingerprint}-{}/{}", bits.tokens, bits.digest))?;
        let replicas = Key::new(REPLICAS)?.below();

        let claim = claim_if_free(context, &key).await?;
        let claimed = context.registry.list(&key.folder()).await?;
        let is_compared = claim.is_none() && claimed.iter().all(|member| member.key == key);
        let first_records = if is_compared { None } else { Some(context.registry.list(&replicas).await?) };
        Ok(Self { context, bits, key, replicas, claim, first_records })
    }

    /// Fails if a replica already served with another canary at the start.
    pub(super) fn check_start(&self) -> Result<(), Fault> {
        self.first_records.iter().flatten().try_for_each(|member| self.check(member, u64::MAX))
    }

    /// Fails when a replica with an older epoch shows another canary. Two that start together miss each other at first.
    pub(super) async fn keep_comparing(mut self, epoch: u64) -> Result<(), Fault> {
        let registry = &self.context.registry;
        if self.first_records.take().is_none() {
            while self.claim.is_none() {
                registry.wait_until_free(&self.key).await;
                sleep(TAKEOVER_DELAY).await;
                self.claim = claim_if_free(self.context, &self.key).await.unwrap_or_default();
            }
        }

        let mut watch = registry.watch(&self.replicas);
        loop {
            match watch.next().await {
                Event::Reset(members) => members.iter().try_for_each(|member| self.check(member, epoch))?,
                Event::Add(member) => self.check(&member, epoch)?,
                Event::Remove(_) => {}
            }
        }
    }

    /// Compares the canary with that of a replica that serves this fingerprint in an epoch below `epoch_limit`.
    fn check(&self, member: &Member, epoch_limit: u64) -> Result<(), Fault> {
        let options = &self.context.options;
        if let Some(ReplicaKey::Rank { replica, rank: 0 }) = parse_key(member.key.as_str())
            && replica != options.replica
            && let Ok(leader) = RankRecord::decode(&*member.value)
            && leader.state() == RankState::Serving
            && leader.epoch < epoch_limit
            && leader.fingerprint == options.fingerprint
            && let Some(other) = &leader.canary
            && other.tokens == self.bits.tokens
            && other.digest != self.bits.digest
        {
            return Err(Fault::OtherCanary { replica: replica.to_owned() });
        }
        Ok(())
    }
}

async fn claim_if_free(context: &Context, key: &Key) -> Result<Option<Claim>, Error> {
    // a read costs etcd far less than a claim that fails
    if context.registry.member(key).await?.is_some() {
        return Ok(None);
    }
    match context.registry.claim(std::slice::from_ref(key), context.incarnation, &[]).await {
        Err(Error::Claimed { .. }) => Ok(None),
        claimed => claimed.map(Some),
    }
}
