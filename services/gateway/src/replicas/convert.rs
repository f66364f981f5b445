//! Conversions between the messages of the inner protocol and the values of the core.

use std::sync::Arc;

use dispatch::Version;
use proto::shard::v1 as wire;
use proto::shard::v1::attach_request::Message as Request;
use protocol::{Demand, Fingerprints, Partials, Piece, RankStep, ReplicaAnswer, Reply, Tag};
use tokio::time::Instant;

/// A message to a replica.
pub(crate) enum Outgoing {
    /// Compute a piece. Its deadline counts from this time.
    Piece(Piece, Instant),
    /// Cancel a piece.
    Withdraw(Tag),
    /// Report demand.
    Demand(Demand),
}

/// Converts an outgoing command to a message.
pub(super) fn encode_request(outgoing: Outgoing) -> wire::AttachRequest {
    let message = match outgoing {
        Outgoing::Piece(piece, start) => Request::Piece(wire::Piece::from_piece(&piece, start.elapsed())),
        Outgoing::Withdraw(tag) => Request::Withdrawal(tag.into()),
        Outgoing::Demand(demand) => Request::Demand(demand.into()),
    };
    wire::AttachRequest { message: Some(message) }
}

/// Returns the version and the fingerprints that a welcome names.
pub(super) fn decode_version(welcome: &wire::ReplicaWelcome) -> (Version, Fingerprints) {
    let digest = welcome.digest.clone();
    let mut fingerprints = Fingerprints { digest, is_only_a_base: welcome.is_only_a_base, ..Fingerprints::default() };
    fingerprints.normalization.clone_from(&welcome.normalization);
    fingerprints.model = fingerprints.add(welcome.model_fingerprint.clone(), welcome.earlier_fingerprints.clone());
    for wire::Adapter { name, fingerprint, earlier_fingerprints } in welcome.adapters.iter().cloned() {
        let fingerprint = fingerprints.add(fingerprint, earlier_fingerprints);
        fingerprints.adapters.insert(name.into(), fingerprint);
    }
    (Version { generation: welcome.generation, fingerprint: welcome.fingerprint.as_str().into() }, fingerprints)
}

/// Returns a welcome with only what [`decode_version`] reads.
pub(super) fn encode_version(version: &Version, fingerprints: &Fingerprints) -> wire::ReplicaWelcome {
    let adapters = fingerprints.adapters.iter().map(|(name, fingerprint)| wire::Adapter {
        name: name.to_string(),
        fingerprint: fingerprint.to_string(),
        earlier_fingerprints: fingerprints.earlier_fingerprints(fingerprint),
    });
    wire::ReplicaWelcome {
        generation: version.generation,
        fingerprint: version.fingerprint.to_string(),
        model_fingerprint: fingerprints.model.to_string(),
        earlier_fingerprints: fingerprints.earlier_fingerprints(&fingerprints.model),
        adapters: adapters.collect(),
        digest: fingerprints.digest.clone(),
        is_only_a_base: fingerprints.is_only_a_base,
        normalization: fingerprints.normalization.clone(),
        ..wire::ReplicaWelcome::default()
    }
}

/// Converts the results of a step, for a head with this number of outputs. An incomplete result becomes a failure,
/// never a score.
pub(super) fn decode_results(results: wire::Results, outputs: usize) -> Vec<ReplicaAnswer> {
    let wire::Results { ranks, computed, .. } = results;
    let ranks: Result<Arc<[RankStep]>, String> = ranks.into_iter().map(RankStep::try_from).collect();

    let answer = |computed: wire::Computed| {
        let tag = computed.tag();
        let conversation = computed.conversation as usize;
        let reply = ranks.clone().and_then(|ranks| decode_reply(computed, ranks, outputs));
        ReplicaAnswer { tag, conversation, reply: reply.unwrap_or_else(Reply::Failed) }
    };
    computed.into_iter().map(answer).collect()
}

/// Converts the results of one conversation.
fn decode_reply(computed: wire::Computed, ranks: Arc<[RankStep]>, outputs: usize) -> Result<Reply, String> {
    let wire::Computed { tokens, reused_tokens, logits, checksums, reads, .. } = computed;
    let decode_read = |read: wire::Read| decode_partials(&ranks, read.logits, read.checksums, outputs);
    let reads = reads.into_iter().map(decode_read).collect::<Result<_, _>>()?;
    let partials = decode_partials(&ranks, logits, checksums, outputs)?;
    Ok(Reply::Computed { ranks, partials, tokens, reused_tokens, reads })
}

/// Converts the partial logits at one position. There must be an entry for each rank.
fn decode_partials(
    ranks: &[RankStep],
    logits: Vec<f32>,
    checksums: Vec<u64>,
    outputs: usize,
) -> Result<Partials, String> {
    let partials = Partials::new(outputs, logits, checksums).map_err(|error| error.to_string())?;
    if partials.len() != ranks.len() {
        return Err(format!(
            "received partial logits of {} ranks, but {} ranks are listed",
            partials.len(),
            ranks.len()
        ));
    }
    Ok(partials)
}

/// Converts rejections to answers without a score.
pub(super) fn decode_rejections(rejections: wire::Rejections) -> Vec<ReplicaAnswer> {
    let answer = |rejection: wire::Rejection| ReplicaAnswer {
        tag: rejection.tag(),
        conversation: rejection.conversation as usize,
        reply: if rejection.is_rolled_back {
            Reply::RolledBack
        } else if rejection.problem.is_empty() {
            Reply::Declined
        } else {
            Reply::Failed(rejection.problem)
        },
    };
    rejections.rejections.into_iter().map(answer).collect()
}

#[cfg(test)]
mod tests;
