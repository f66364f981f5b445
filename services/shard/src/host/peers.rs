//! Compares the files of a version with those of the model's other workers, so that messages can name the odd file.

use discovery::{Key, Registry};
use proto::Message as _;
use proto::shard::v1::{RankRecord, RankState};
use protocol::registry::{REPLICAS, ReplicaKey, parse_key};

use crate::Error;
use crate::worker::OpenedFiles;

/// Returns the records of all ranks of a model.
pub(super) async fn list(registry: &Registry, model: &str) -> Result<Vec<RankRecord>, Error> {
    let mut peers = Vec::new();
    for member in registry.list(&Key::new(REPLICAS)?.below()).await? {
        if let Some(ReplicaKey::Rank { .. }) = parse_key(member.key.as_str())
            && let Ok(record) = RankRecord::decode(&*member.value)
            && record.model == model
        {
            peers.push(record);
        }
    }
    Ok(peers)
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
