//! Conversions between the types of the crate `protocol` and the messages of the inner protocol.

use std::sync::Arc;
use std::time::Duration;

use protocol::{
    Demand, Partials, Piece, PieceId, RankStep, Readout, ReadoutKind, ShapeMismatch, Stamp, Tag, Tail, Versions,
};

use crate::shard::v1 as wire;

// === steps and versions ===

impl From<Stamp> for wire::Stamp {
    fn from(Stamp { generation, epoch, step }: Stamp) -> Self {
        Self { generation, epoch, step }
    }
}

impl From<wire::Stamp> for Stamp {
    fn from(wire::Stamp { generation, epoch, step }: wire::Stamp) -> Self {
        Self { generation, epoch, step }
    }
}

impl From<Versions> for wire::ProtocolRange {
    fn from(Versions { lowest, highest }: Versions) -> Self {
        Self { lowest, highest }
    }
}

impl From<wire::ProtocolRange> for Versions {
    fn from(wire::ProtocolRange { lowest, highest }: wire::ProtocolRange) -> Self {
        Self { lowest, highest }
    }
}

impl From<RankStep> for wire::RankStep {
    fn from(RankStep { rank, stamp }: RankStep) -> Self {
        Self { rank: rank as u32, stamp: Some(stamp.into()) }
    }
}

impl TryFrom<wire::RankStep> for RankStep {
    type Error = String;

    fn try_from(wire::RankStep { rank, stamp }: wire::RankStep) -> Result<Self, String> {
        let stamp = stamp.ok_or_else(|| format!("rank {rank} did not identify its step"))?.into();
        Ok(Self { rank: rank as usize, stamp })
    }
}

// === readouts ===

impl From<ReadoutKind> for wire::ReadoutKind {
    fn from(kind: ReadoutKind) -> Self {
        match kind {
            ReadoutKind::Score => Self::Score,
            ReadoutKind::Features => Self::Features,
            ReadoutKind::Labels => Self::Labels,
        }
    }
}

impl wire::ReadoutKind {
    fn specified(self) -> Option<ReadoutKind> {
        match self {
            Self::Unspecified => None,
            Self::Score => Some(ReadoutKind::Score),
            Self::Features => Some(ReadoutKind::Features),
            Self::Labels => Some(ReadoutKind::Labels),
        }
    }
}

impl wire::ReplicaWelcome {
    /// Returns the kinds that the replica offers, without those that this build does not know.
    pub fn offered_kinds(&self) -> Arc<[ReadoutKind]> {
        self.readout_kinds().filter_map(wire::ReadoutKind::specified).collect()
    }
}

// === pieces ===

impl wire::Piece {
    /// Converts a piece that is sent at `now`, on the clock of its deadline.
    pub fn from_piece(piece: &Piece, now: Duration) -> Self {
        let timeout = piece.deadline.saturating_sub(now);
        let convert_tail = |Tail { conversation, ids, readout }: &Tail| wire::Tail {
            conversation: *conversation,
            ids: ids.to_vec(),
            reads: readout.positions.to_vec(),
            readout_kind: wire::ReadoutKind::from(readout.kind).into(),
            labels: readout.labels.to_vec(),
        };

        Self {
            piece: piece.tag.piece.0,
            attempt: piece.tag.attempt,
            prefix: piece.prefix.to_vec(),
            tails: piece.tails.iter().map(convert_tail).collect(),
            timeout_micros: u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX),
            traceparent: piece.traceparent.to_string(),
            urgent: piece.urgent,
            is_for_served: piece.is_for_served,
            adapter: piece.adapter.to_string(),
            tenant: piece.tenant.as_deref().map(str::to_owned),
        }
    }

    /// Converts the message back. It was received at `now`, on the receiver's clock.
    pub fn into_piece(self, now: Duration) -> Piece {
        let convert_tail = |tail: wire::Tail| {
            let kind = tail.readout_kind().specified().unwrap_or(ReadoutKind::Score);
            let readout = Readout { positions: share(tail.reads), kind, labels: share(tail.labels) };
            Tail { conversation: tail.conversation, ids: tail.ids.into(), readout }
        };

        Piece {
            tag: tag(self.piece, self.attempt),
            prefix: self.prefix.into(),
            tails: self.tails.into_iter().map(convert_tail).collect(),
            urgent: self.urgent,
            is_for_served: self.is_for_served,
            adapter: self.adapter.into(),
            tenant: self.tenant.map(Arc::from),
            deadline: now.saturating_add(Duration::from_micros(self.timeout_micros)),
            traceparent: self.traceparent.into(),
        }
    }
}

/// Converts a list that is mostly empty. `Arc::from` would allocate even then.
fn share(numbers: Vec<u32>) -> Arc<[u32]> {
    if numbers.is_empty() { Arc::default() } else { numbers.into() }
}

impl From<Demand> for wire::Demand {
    fn from(
        Demand { tenant, weight, tokens, next_tokens: next, request_tokens: call, is_begun: begun, unused }: Demand,
    ) -> Self {
        Self { tenant: tenant.to_string(), weight, tokens, next, call, begun, unused }
    }
}

impl From<wire::Demand> for Demand {
    fn from(wire::Demand { tenant, weight, tokens, next, call, begun, unused }: wire::Demand) -> Self {
        Self { tenant: tenant.into(), weight, tokens, next_tokens: next, request_tokens: call, is_begun: begun, unused }
    }
}

impl From<Tag> for wire::Withdrawal {
    fn from(Tag { piece: PieceId(piece), attempt }: Tag) -> Self {
        Self { piece, attempt }
    }
}

impl wire::Withdrawal {
    /// Returns the tag of the withdrawn piece.
    pub fn tag(&self) -> Tag {
        tag(self.piece, self.attempt)
    }
}

impl wire::Rejection {
    /// Returns the tag of the rejected piece.
    pub fn tag(&self) -> Tag {
        tag(self.piece, self.attempt)
    }
}

impl wire::Computed {
    /// Converts the partial results of a conversation, by its piece and its number.
    pub fn new(tag: Tag, conversation: u32, tokens: u32, partials: Partials, reads: Vec<Partials>) -> Self {
        let Tag { piece: PieceId(piece), attempt } = tag;
        let (logits, checksums) = partials.into_parts();
        let convert_read = |read: Partials| {
            let (logits, checksums) = read.into_parts();
            wire::Read { logits, checksums }
        };
        let reads = reads.into_iter().map(convert_read).collect();
        Self { piece, attempt, conversation, tokens, logits, checksums, reads, reused_tokens: 0 }
    }

    /// Returns the tag of the computed piece.
    pub fn tag(&self) -> Tag {
        tag(self.piece, self.attempt)
    }
}

fn tag(piece: u64, attempt: u32) -> Tag {
    Tag { piece: PieceId(piece), attempt }
}

// === partial logits ===

impl wire::RankPartials {
    /// Converts the partial logits of a rank for each sequence of a step.
    pub fn new(rank: u32, partials: Partials) -> Self {
        let (logits, checksums) = partials.into_parts();
        Self { rank, logits, checksums }
    }

    /// Converts the message back, for a head with this many outputs.
    ///
    /// # Errors
    /// If the number of logits does not match the number of checksums.
    pub fn into_partials(self, outputs: usize) -> Result<Partials, ShapeMismatch> {
        Partials::new(outputs, self.logits, self.checksums)
    }
}
