//! The records that workers write to the registry for their ranks.

use discovery::{Event, Key, Member};
use dispatch::{RankHolder, RankPhase, RegisteredRank, RegistryChange, Version};
use generations::ModelRecord;
use proto::Message;
use proto::shard::v1::{RankRecord, RankState};
use protocol::registry::{self, ReplicaKey};

/// Returns the replica and the rank of a key; None for other keys.
pub(super) fn parse_rank_key(key: &Key) -> Option<(&str, u32)> {
    match registry::parse_key(key.as_str())? {
        ReplicaKey::Rank { replica, rank } => Some((replica, rank)),
        ReplicaKey::Epoch { .. } | ReplicaKey::Model => None,
    }
}

/// Returns the promoted generation if the entry is the record of a model.
pub(super) fn read_promotion(member: &Member) -> Option<RegistryChange> {
    if registry::parse_key(member.key.as_str()) != Some(ReplicaKey::Model) {
        return None;
    }
    let ModelRecord { model, promoted, .. } = ModelRecord::decode(&member.value).ok()?;
    Some(RegistryChange::Promoted { model: model?, generation: promoted })
}

/// Returns true if an event has the record of a rank whose devices are faulty.
pub(crate) fn reports_fault(event: &Event) -> bool {
    let members = match event {
        Event::Reset(members) => &members[..],
        Event::Add(member) => std::slice::from_ref(member),
        Event::Remove(_) => &[],
    };
    let ranks = members.iter().filter(|member| parse_rank_key(&member.key).is_some());
    ranks.filter_map(|member| RankRecord::decode(&*member.value).ok()).any(|record| record.is_faulty)
}

/// Parses the record of a rank; None if the key is not a rank's.
pub(super) fn read_rank(member: &Member) -> Result<Option<RegisteredRank>, String> {
    let Some((replica, rank)) = parse_rank_key(&member.key) else { return Ok(None) };
    let record = RankRecord::decode(&*member.value).map_err(|error| error.to_string())?;

    let state = match RankState::try_from(record.state) {
        Ok(RankState::Loading) => RankPhase::Loading,
        Ok(RankState::Ready) => RankPhase::Ready,
        Ok(RankState::Serving) => RankPhase::Serving,
        Ok(RankState::Draining) => RankPhase::Draining,
        Ok(RankState::Unspecified) | Err(_) => return Err(format!("unknown state {}", record.state)),
    };
    if rank >= record.world_size {
        return Err(format!("rank {rank} of {}", record.world_size));
    }
    if state == RankPhase::Serving && (record.address.is_empty() || record.epoch == 0) {
        return Err("it is serving, but has no address or no epoch".to_owned());
    }

    let configured_replica = if record.configured_replica.is_empty() {
        registry::legacy_configured_replica(replica, record.generation).to_owned()
    } else {
        record.configured_replica
    };
    let RankRecord { model, address, world_size: ranks, epoch, generation, fingerprint, problem, .. } = record;
    let version = Version { generation, fingerprint: fingerprint.into() };
    let holder = RankHolder { address, epoch, incarnation: member.holder.number() };
    Ok(Some(RegisteredRank {
        replica: replica.to_owned(),
        configured_replica,
        rank,
        model,
        state,
        ranks,
        holder,
        version,
        problem,
    }))
}

#[cfg(test)]
mod tests;
