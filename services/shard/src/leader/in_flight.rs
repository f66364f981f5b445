//! A step that was sent to the ranks. It collects their results, and turns them into an answer for each conversation.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use model::PackedBatch;
use protocol::{Partials, RankStep, ReplicaAnswer, Reply, Stamp};

use crate::plan::{AcceptedPiece, GatewayId, LongId, TokenSequence};

/// A step that was sent to the ranks.
///
/// The results of a rank have an entry for the end of each sequence, followed by an entry for each read position.
#[derive(Debug)]
pub(super) struct InFlightStep {
    pub(super) stamp: Stamp,
    pub(super) batch: Arc<PackedBatch>,
    pieces: Vec<AcceptedPiece>,
    /// The layout of each sequence, in the order of the batch.
    layouts: Vec<SequenceLayout>,
    /// The results of each rank, once they have arrived.
    results: Vec<Option<(RankStep, Partials)>>,
}

/// The part of a sequence in a step.
#[derive(Debug)]
struct SequenceLayout {
    /// Number of tokens that no earlier sequence shares.
    new_tokens: usize,
    /// The indices of its read positions in the results of a rank.
    reads: Range<usize>,
}

/// The results of the steps that have computed a conversation so far.
#[derive(Debug, Default)]
pub(super) struct CollectedResults {
    computed_tokens: usize,
    /// Number of those that no earlier sequence shares.
    new_tokens: usize,
    /// The results at the read positions, by their index in the readout.
    reads: BTreeMap<usize, Partials>,
}

// === impl InFlightStep ===

impl InFlightStep {
    /// Creates a step for this many ranks. Adds the read positions of the pieces to `batch`, which has their sequences.
    pub(super) fn new(stamp: Stamp, batch: PackedBatch, pieces: Vec<AcceptedPiece>, ranks: usize) -> Self {
        let sequence_count = sequences(&pieces).count();
        let mut reads = Vec::new();
        let mut layouts = Vec::with_capacity(sequence_count);
        for (index, (sequence, new_tokens)) in sequences(&pieces).zip(batch.new_tokens()).enumerate() {
            let first_read = sequence_count + reads.len();
            reads.extend(reads_in_step(sequence).map(|(_, position)| (index, position)));
            layouts.push(SequenceLayout { new_tokens, reads: first_read..sequence_count + reads.len() });
        }

        let batch = Arc::new(batch.with_reads(&reads));
        Self { stamp, batch, pieces, layouts, results: vec![None; ranks] }
    }

    /// Returns the number of tokens of all sequences that the step finishes, with shared prefixes counted for each.
    pub(super) fn input_tokens(&self) -> u64 {
        let finished = sequences(&self.pieces).filter(|sequence| sequence.is_finished());
        finished.map(|sequence| sequence.tokens().len() as u64).sum()
    }

    /// Returns true if the step computes a part of a long conversation.
    pub(super) fn contains_long(&self, id: LongId) -> bool {
        self.pieces.iter().any(|piece| piece.long_id == Some(id))
    }

    /// Returns true if the rank exists and has not sent its results.
    pub(super) fn is_waiting_for(&self, rank: usize) -> bool {
        self.results.get(rank).is_some_and(Option::is_none)
    }

    /// Stores the results of a rank that the step is waiting for.
    pub(super) fn add_results(&mut self, rank_step: RankStep, partials: Partials) {
        self.results[rank_step.rank] = Some((rank_step, partials));
    }

    /// Returns true if all ranks have sent their results.
    pub(super) fn is_complete(&self) -> bool {
        self.results.iter().all(Option::is_some)
    }

    /// Returns the answers for the conversations that the step finishes, by gateway. The results of the others are
    /// kept in `unfinished`.
    pub(super) fn into_answers(
        self,
        unfinished: &mut BTreeMap<LongId, CollectedResults>,
    ) -> BTreeMap<GatewayId, Vec<ReplicaAnswer>> {
        let (ranks, results): (Vec<RankStep>, Vec<Partials>) = self.results.into_iter().flatten().unzip();
        let ranks = Arc::from(ranks);
        let conversations =
            self.pieces.iter().flat_map(|piece| piece.sequences.iter().map(move |sequence| (piece, sequence)));

        let mut answers: BTreeMap<GatewayId, Vec<ReplicaAnswer>> = BTreeMap::new();
        for (index, ((piece, sequence), layout)) in conversations.zip(self.layouts).enumerate() {
            let mut collected = piece.long_id.and_then(|id| unfinished.remove(&id)).unwrap_or_default();
            collected.computed_tokens += sequence.positions.len();
            collected.new_tokens += layout.new_tokens;
            let reads = layout.reads.map(|read| Partials::gather(&results, read));
            collected.reads.extend(reads_in_step(sequence).map(|(index, _)| index).zip(reads));

            if let Some(id) = piece.long_id.filter(|_| !sequence.is_finished()) {
                unfinished.insert(id, collected);
                continue;
            }

            let reply = Reply::Computed {
                ranks: Arc::clone(&ranks),
                partials: Partials::gather(&results, index),
                tokens: collected.new_tokens as u32,
                reused_tokens: (sequence.tokens().len() - collected.computed_tokens) as u32,
                reads: collected.reads.into_values().collect(),
            };
            let answer = ReplicaAnswer { tag: piece.tag, conversation: sequence.conversation as usize, reply };
            answers.entry(piece.gateway).or_default().push(answer);
        }
        answers
    }
}

/// Returns the read positions of a sequence whose tokens its step computes, each after its index in the readout.
fn reads_in_step(sequence: &TokenSequence) -> impl Iterator<Item = (usize, usize)> {
    let positions = sequence.readout.positions.iter().map(|position| *position as usize).enumerate();
    positions.filter(|(_, position)| sequence.positions.contains(&(position - 1)))
}

/// Returns the sequences of a step, in the order of its batch.
fn sequences(pieces: &[AcceptedPiece]) -> impl Iterator<Item = &TokenSequence> {
    pieces.iter().flat_map(|piece| &piece.sequences)
}
