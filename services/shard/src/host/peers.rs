//! Compares the files of a version with those of the model's other workers, so that messages can name the odd file.

use std::collections::BTreeSet;

use discovery::{Key, Member, Registry};
use generations::ModelRecord;
use proto::Message as _;
use proto::shard::v1::{HoldRecord, RankRecord, RankState};
use protocol::registry::{self, REPLICAS, ReplicaKey, parse_key};

use crate::Error;
use crate::worker::{OpenedFiles, WorkerOptions};

/// Returns some ranks to compare a version with: those of its own replica, and those of the replica that gateways name
/// in their hold. If each worker read all ranks, the start of a fleet would cost the square of its size.
pub(super) async fn sample(
    registry: &Registry,
    record: &ModelRecord,
    generation: u64,
    options: &WorkerOptions,
) -> Result<Vec<RankRecord>, Error> {
    let hold = registry.member(&Key::new(registry::hold(&options.model))?).await?;
    let serving = hold.and_then(|member| HoldRecord::decode(&*member.value).ok()).map(|hold| hold.replica);

    // there is no hold until a gateway has served the model
    let contents = Vec::from_iter(record.contents.iter().filter(|content| content.generation == generation));
    let has_other_files = !contents.is_empty() && contents.iter().all(|content| content.digest != options.files.digest);
    if has_other_files && serving.as_ref().is_none_or(|serving| *serving == options.replica) {
        return Ok(ranks_of_model(registry.list(&Key::new(REPLICAS)?.below()).await?, &options.model));
    }

    let mut members = Vec::new();
    for mut replica in BTreeSet::from_iter(serving.into_iter().chain([options.replica.clone()])) {
        if record.source_of(generation).is_some() {
            replica = registry::replica_of_version(&replica, generation);
        }
        members.extend(registry.list(&Key::new(registry::replica(&replica))?.below()).await?);
    }
    Ok(ranks_of_model(members, &options.model))
}

fn ranks_of_model(members: Vec<Member>, model: &str) -> Vec<RankRecord> {
    let mut peers = Vec::new();
    for member in members {
        if let Some(ReplicaKey::Rank { .. }) = parse_key(member.key.as_str())
            && let Ok(record) = RankRecord::decode(&*member.value)
            && record.model == model
        {
            peers.push(record);
        }
    }
    peers
}

/// Names a file in which one of these workers differs.
pub(super) fn describe_difference<'a>(
    files: &OpenedFiles,
    peers: impl IntoIterator<Item = &'a RankRecord>,
) -> Option<String> {
    peers.into_iter().find_map(|peer| {
        let file = files.first_difference(peer.files.as_ref()?)?;
        Some(format!("{} differs from the copy of {} at {}", file.display(), peer.configured_replica, peer.address))
    })
}

/// Names the file that keeps a version from having the expected digest. Only a worker with that digest can tell which.
pub(super) fn name_odd_file(files: &OpenedFiles, expected: &str, peers: &[RankRecord]) -> Option<String> {
    let accepted = peers.iter().filter(|peer| peer.files.as_ref().is_some_and(|files| files.digest == expected));
    if let Some(difference) = describe_difference(files, accepted) {
        return Some(difference);
    }
    Some(format!("check {} and the model's other files", files.checksums.first()?.path.display()))
}

/// Names the odd file if a generation is served with weights that have the same samples as these, but not this digest.
pub(super) fn find_damage(files: &OpenedFiles, digest: &str, generation: u64, peers: &[RankRecord]) -> Option<String> {
    let sampled = &files.sampled.as_ref()?.digest;
    let originals = peers.iter().filter(|peer| {
        let Some(theirs) = &peer.files else { return false };
        let is_served = peer.generation == generation && peer.state() == RankState::Serving;
        is_served && theirs.sampled_digest.as_ref() == Some(sampled) && theirs.digest != digest
    });
    describe_difference(files, originals)
}
