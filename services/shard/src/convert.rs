//! Conversion between the messages of the inner protocol and the types of this crate. Incoming messages are validated
//! here.

use std::sync::Arc;
use std::time::Duration;

use collective::Ticket;
use model::{CacheAccess, CacheWrite, CachedPrefix, PackedBatch, Pass, PoolSize, Segment};
use proto::shard::v1 as wire;
use protocol::{PAGE_TOKENS, Partials, RankStep, ReplicaAnswer, Reply, Stamp};
use wire::attach_response::Message as ToGateway;
use wire::join_response::Message as ToWorker;

use crate::leader::ComputeStep;

fn decode_stamp(stamp: Option<wire::Stamp>) -> Result<Stamp, String> {
    Ok(stamp.ok_or("a message without a stamp")?.into())
}

// === between gateways and leaders ===

/// Maximum bytes of partial logits in one message. A single sequence may exceed it. Gateways read messages of up to 64
/// MB.
const MAX_RESULT_BYTES: usize = 16 << 20;

/// Converts the results of a step into one message, or into several if the head has many outputs.
pub(crate) fn encode_results(answers: Vec<ReplicaAnswer>, duration: Duration) -> Vec<wire::AttachResponse> {
    let mut steps = Arc::default();
    let mut computed = Vec::with_capacity(answers.len());
    for ReplicaAnswer { tag, conversation, reply } in answers {
        if let Reply::Computed { ranks, partials, tokens, reused_tokens, reads } = reply {
            steps = ranks;
            let result = wire::Computed::new(tag, conversation as u32, tokens, partials, reads);
            computed.push(wire::Computed { reused_tokens, ..result });
        }
    }
    let ranks: Vec<wire::RankStep> = steps.iter().map(|step| (*step).into()).collect();
    let micros = duration.as_micros() as u64;

    let bytes_per_result = computed.first().map_or(0, |first| size_of_val(&*first.logits));
    let results_per_message = (MAX_RESULT_BYTES / bytes_per_result.max(1)).max(1);

    let mut messages = Vec::new();
    while !computed.is_empty() {
        let rest = computed.split_off(results_per_message.min(computed.len()));
        let results = wire::Results { ranks: ranks.clone(), computed, micros };
        messages.push(to_gateway(ToGateway::Results(results)));
        computed = rest;
    }
    messages
}

pub(crate) fn encode_rejections(answers: Vec<ReplicaAnswer>) -> wire::AttachResponse {
    let rejection = |ReplicaAnswer { tag, conversation, reply }| wire::Rejection {
        piece: tag.piece.0,
        attempt: tag.attempt,
        conversation: conversation as u32,
        is_rolled_back: reply == Reply::RolledBack,
        problem: if let Reply::Failed(problem) = reply { problem } else { String::new() },
    };
    to_gateway(ToGateway::Rejections(wire::Rejections { rejections: answers.into_iter().map(rejection).collect() }))
}

pub(crate) fn to_gateway(message: ToGateway) -> wire::AttachResponse {
    wire::AttachResponse { message: Some(message) }
}

// === between leaders and workers ===

pub(crate) fn encode_step(step: &ComputeStep) -> wire::Step {
    let encode_segment = |segment: &Segment| wire::Segment {
        length: segment.rows.len() as u32,
        position: segment.position as u32,
        parent: segment.parent.map_or(0, |parent| parent as u32 + 1),
        adapter: segment.adapter as u32,
    };

    wire::Step {
        stamp: Some(step.stamp.into()),
        tokens: step.batch.tokens.clone(),
        segments: step.batch.segments.iter().map(encode_segment).collect(),
        ends: step.batch.ends.iter().map(|&end| end as u32).collect(),
        traceparent: step.trace.as_deref().unwrap_or_default().to_owned(),
        is_load_check: step.pass == Pass::LoadCheck,
        cache: (!step.batch.cache.is_empty()).then(|| encode_access(&step.batch.cache)),
        labels: step.batch.labels.iter().map(|labels| wire::LabelList { ids: labels.to_vec() }).collect(),
    }
}

fn encode_access(access: &CacheAccess) -> wire::CacheAccess {
    let encode_prefix = |prefix: &CachedPrefix| wire::CachedPrefix {
        first_row: prefix.first_row as u32,
        pages: prefix.pages.clone(),
        state: prefix.state,
        digest: prefix.digest,
    };
    let encode_write = |write: &CacheWrite| wire::CacheWrite { slot: write.slot, last_row: write.last_row as u32 };

    wire::CacheAccess {
        prefixes: access.prefixes.iter().map(encode_prefix).collect(),
        page_writes: access.page_writes.iter().map(encode_write).collect(),
        state_writes: access.state_writes.iter().map(encode_write).collect(),
    }
}

/// Converts the use of the pool by a step of `rows` rows. Each rank checks the slots against its own pool.
fn decode_access(access: wire::CacheAccess, rows: usize) -> Result<CacheAccess, String> {
    let decode_prefix = |wire::CachedPrefix { first_row, pages, state, digest }| CachedPrefix {
        first_row: first_row as usize,
        pages,
        state,
        digest,
    };
    let decode_write = |wire::CacheWrite { slot, last_row }| CacheWrite { slot, last_row: last_row as usize };
    let access = CacheAccess::new(
        access.prefixes.into_iter().map(decode_prefix).collect(),
        access.page_writes.into_iter().map(decode_write).collect(),
        access.state_writes.into_iter().map(decode_write).collect(),
    );

    match access.page_writes.iter().chain(&access.state_writes).find(|write| write.last_row >= rows) {
        Some(write) => Err(format!("the step keeps row {}, but has {rows} rows", write.last_row)),
        None => Ok(access),
    }
}

/// Converts a step that was sent by the leader.
///
/// # Errors
/// If its segments are not a prefix tree over its tokens, or do not continue their cached prefixes.
pub(crate) fn decode_step(step: wire::Step) -> Result<ComputeStep, String> {
    let stamp = decode_stamp(step.stamp)?;
    let cache = decode_access(step.cache.unwrap_or_default(), step.tokens.len())?;

    let mut segments: Vec<Segment> = Vec::with_capacity(step.segments.len());
    let mut row = 0usize;
    for (number, segment) in step.segments.iter().enumerate() {
        let rows = row..row + segment.length as usize;
        row = rows.end;
        // parents count from 1 on the wire, and 0 stands for none
        let parent = (segment.parent as usize).checked_sub(1);
        let position = match parent.map(|parent| segments.get(parent)) {
            None => cache.prefix_before(rows.start).map_or(0, |prefix| prefix.pages.len() * PAGE_TOKENS),
            Some(Some(parent)) => parent.position + parent.rows.len(),
            Some(None) => return Err(format!("segment {number} comes before its parent")),
        };
        if rows.is_empty() || position != segment.position as usize {
            return Err(format!("segment {number} does not continue its parent"));
        }
        segments.push(Segment { rows, position, parent, adapter: segment.adapter as usize });
    }
    if row != step.tokens.len() {
        return Err(format!("the segments have {row} tokens, but the step has {}", step.tokens.len()));
    }

    let ends: Vec<usize> = step.ends.iter().map(|&end| end as usize).collect();
    // a part of a long conversation has no result, and only writes to the pool
    if (ends.is_empty() && cache.page_writes.is_empty()) || ends.iter().any(|&end| end >= segments.len()) {
        return Err("a sequence does not end in a valid segment".to_owned());
    }

    // each rank checks the labels against its model
    let labels = step.labels.into_iter().map(|labels| labels.ids.into()).collect();
    let batch = Arc::new(PackedBatch { tokens: step.tokens, segments, ends, labels, cache });
    let pass = if step.is_load_check { Pass::LoadCheck } else { Pass::Model };
    Ok(ComputeStep { stamp, batch, pass, trace: (!step.traceparent.is_empty()).then(|| step.traceparent.into()) })
}

/// Converts the pool that a worker offers. It is absent if there is none.
pub(crate) fn encode_pool(pool: PoolSize) -> Option<wire::PoolSize> {
    let slots = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    (pool != PoolSize::NONE).then(|| wire::PoolSize { pages: slots(pool.pages), states: slots(pool.states) })
}

pub(crate) fn decode_pool(pool: Option<wire::PoolSize>) -> PoolSize {
    pool.map_or(PoolSize::NONE, |pool| PoolSize { pages: pool.pages as usize, states: pool.states as usize })
}

pub(crate) fn decode_ticket(nccl: wire::Nccl) -> Ticket {
    Ticket { version: nccl.version, id: nccl.id }
}

pub(crate) fn encode_ticket(ticket: &Ticket) -> wire::Nccl {
    wire::Nccl { version: ticket.version, id: ticket.id.clone() }
}

pub(crate) fn to_worker(message: ToWorker) -> wire::JoinResponse {
    wire::JoinResponse { message: Some(message) }
}

pub(crate) fn encode_partials(RankStep { rank, stamp }: RankStep, partials: Partials) -> wire::Partials {
    wire::Partials { stamp: Some(stamp.into()), ranks: vec![wire::RankPartials::new(rank as u32, partials)] }
}

/// Converts the partial logits of the worker that owns the ranks `owned_ranks`, for a head with this many outputs.
///
/// # Errors
/// If they are of other ranks, or if the number of logits does not match the number of checksums.
pub(crate) fn decode_partials(
    partials: wire::Partials,
    owned_ranks: &std::ops::Range<usize>,
    outputs: usize,
) -> Result<Vec<(RankStep, Partials)>, String> {
    let stamp = decode_stamp(partials.stamp)?;
    let decode_rank = |message: wire::RankPartials| {
        let rank = message.rank as usize;
        if !owned_ranks.contains(&rank) {
            return Err(format!("partial logits of rank {rank}, which the worker does not own"));
        }
        let partials = message.into_partials(outputs).map_err(|error| format!("rank {rank} sent {error}"))?;
        Ok((RankStep { rank, stamp }, partials))
    };
    partials.ranks.into_iter().map(decode_rank).collect()
}

#[cfg(test)]
mod tests;
