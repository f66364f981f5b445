//! Conversions between the messages of the inner protocol and the values of the core.

use std::sync::Arc;

use proto::shard::v1 as wire;
use proto::shard::v1::attach_request::Message as Request;
use protocol::{Demand, Partials, Piece, RankStep, ReplicaAnswer, Reply, Tag};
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
