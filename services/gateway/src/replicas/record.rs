//! The records in the registry that decide where work goes: those of ranks, promotions and holds.

use std::sync::Arc;

use discovery::{Event, Key, Member};
use dispatch::{Hold, LoadedVersion, RankHolder, RankPhase, RegisteredRank, RegistryChange, Version, VersionDetails};
use generations::ModelRecord;
use proto::Message;
use proto::shard::v1::{self as wire, HoldRecord, RankRecord, RankState};
use protocol::registry::{self, ReplicaKey};

use super::convert::{decode_version, encode_version};

/// Returns the replica and the rank of a key; None for other keys.
pub(super) fn parse_rank_key(key: &Key) -> Option<(&str, u32)> {
    match registry::parse_key(key.as_str())? {
        ReplicaKey::Rank { replica, rank } => Some((replica, rank)),
        ReplicaKey::Epoch { .. } | ReplicaKey::Sleeper | ReplicaKey::Model | ReplicaKey::Hold => None,
    }
}

/// Returns the content of a model's record, or of a hold.
pub(super) fn read_choices(member: &Member) -> Vec<RegistryChange> {
    match registry::parse_key(member.key.as_str()) {
        Some(ReplicaKey::Model) => {
            let Ok(record) = ModelRecord::decode(&member.value) else { return Vec::new() };
            let generations = record.expected_generations();
            let Some(model) = record.model else { return Vec::new() };
            let promotion = RegistryChange::Promoted { model: model.clone(), generation: record.promoted };
            vec![promotion, RegistryChange::Expected { model, generations }]
        }
        Some(ReplicaKey::Hold) => {
            Vec::from_iter(decode_hold(member).map(|(model, hold)| RegistryChange::Held { model, hold }))
        }
        Some(ReplicaKey::Rank { .. } | ReplicaKey::Epoch { .. } | ReplicaKey::Sleeper) | None => Vec::new(),
    }
}

/// Returns a hold with the name of its model.
pub(super) fn decode_hold(member: &Member) -> Option<(String, Hold)> {
    let HoldRecord { model, replica, generation, fingerprint, details, peak_replicas, loaded } =
        HoldRecord::decode(&*member.value).ok()?;
    let version = Version { generation, fingerprint: fingerprint.into() };
    let details = details.map(read_details);
    let loaded = Arc::new(loaded.into_iter().filter_map(read_loaded).collect());
    Some((model, Hold { replica: replica.into(), version, details, peak_replicas, loaded }))
}

fn read_loaded(loaded: wire::LoadedVersion) -> Option<(u64, LoadedVersion)> {
    let (version, fingerprints) = decode_version(&loaded.welcome?);
    let numerics = loaded.numerics.into();
    Some((version.generation, LoadedVersion { version, numerics, fingerprints: fingerprints.into() }))
}

pub(super) fn encode_hold(model: &str, hold: &Hold) -> Vec<u8> {
    let loaded = hold.loaded.values().map(|loaded| wire::LoadedVersion {
        welcome: Some(encode_version(&loaded.version, &loaded.fingerprints)),
        numerics: loaded.numerics.to_string(),
    });
    let record = HoldRecord {
        model: model.to_owned(),
        replica: hold.replica.to_string(),
        generation: hold.version.generation,
        fingerprint: hold.version.fingerprint.to_string(),
        details: hold.details.as_ref().map(|details| wire::VersionDetails {
            model_fingerprint: details.model_fingerprint.to_string(),
            numerics: details.numerics.to_string(),
        }),
        peak_replicas: hold.peak_replicas,
        loaded: loaded.collect(),
    };
    record.encode_to_vec()
}

fn read_details(details: wire::VersionDetails) -> VersionDetails {
    VersionDetails { model_fingerprint: details.model_fingerprint.into(), numerics: details.numerics.into() }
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

    let RankRecord { model, address, world_size: ranks, epoch, generation, fingerprint, problem, .. } = record;
    let version = Version { generation, fingerprint: fingerprint.into() };
    let holder = RankHolder { address, epoch, incarnation: member.holder.number() };
    Ok(Some(RegisteredRank {
        replica: replica.to_owned(),
        configured_replica: record.configured_replica,
        rank,
        model,
        state,
        ranks,
        holder,
        version,
        details: record.details.map(read_details),
        problem,
    }))
}

#[cfg(test)]
mod tests;
