//! Adds up the partial logits of all ranks to a score. There is a score only if all these conditions hold; otherwise
//! the result is a [`Disagreement`]:
//! - Every rank has answered.
//! - All answers are for the same step, of the expected epoch and generation.
//! - All ranks have the same checksum.
//! - The sum, in rank order, is finite.
//!
//! On GPUs a linear head is split: each rank multiplies its columns of the pooled row by its part of the head. Any other
//! head, and all heads on CPUs, are computed by rank 0 alone. The other ranks contribute zeros, so the sum is exact, and
//! still send their checksum of the pooled row.
//!
//! A different checksum fails only the conversations that have it, not the step. An error in a token or its embedded
//! row on one rank thus fails the conversations with that token (see [`checksum`](crate::checksum)).

use crate::{Partial, Stamp};

/// The step that a rank reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RankStep {
    /// The rank.
    pub rank: usize,
    /// The step.
    pub stamp: Stamp,
}

/// Expected properties of the partial logits of a conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expected {
    /// Number of ranks of the replica.
    pub ranks: usize,
    /// Number of outputs of the head.
    pub outputs: usize,
    /// The generation that the replica has announced.
    pub generation: u64,
    /// The epoch in which the conversation was sent.
    pub epoch: u64,
}

/// The outputs of the head for one conversation; all finite.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Outputs {
    /// The first output: the raw scalar logit.
    pub score: f32,
    /// The other outputs. An empty box allocates nothing.
    pub others: Box<[f32]>,
}

/// The reason why partial logits cannot be added up to a score.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Disagreement {
    /// A rank did not answer, or its answer is out of order.
    #[error("rank {rank} returned no result for the conversation")]
    Missing {
        /// The rank.
        rank: usize,
    },
    /// There are more answers than ranks.
    #[error("received {found} partial logits from {ranks} ranks")]
    TooMany {
        /// Number of answers.
        found: usize,
        /// Number of ranks.
        ranks: usize,
    },
    /// A rank sent the wrong number of outputs.
    #[error("rank {rank} computed {found} outputs, expected {outputs}")]
    Outputs {
        /// The rank.
        rank: usize,
        /// Number of values that the rank sent.
        found: usize,
        /// Number of outputs of the head.
        outputs: usize,
    },
    /// The result is of another epoch or generation than expected.
    #[error(
        "computed in epoch {} with generation {}, expected epoch {} with generation {}",
        found.epoch, found.generation, expected.epoch, expected.generation
    )]
    Stale {
        /// The step that rank 0 reports.
        found: Stamp,
        /// The expected epoch and generation.
        expected: Expected,
    },
    /// A rank computed a different step than rank 0.
    #[error("ranks 0 and {rank} computed different steps")]
    Stamp {
        /// The rank.
        rank: usize,
    },
    /// A rank has a different checksum than rank 0.
    #[error("ranks 0 and {rank} computed different rows")]
    Checksum {
        /// The rank.
        rank: usize,
    },
    /// The score is infinite or NaN, and all ranks agree on their checksum.
    #[error("the score is not a finite number")]
    NotFinite,
}

/// Adds up the partial logits of all ranks. The sums are in f32, in rank order, and start from 0.0. Returns the outputs
/// and the step that computed them.
///
/// # Errors
/// [`Disagreement`] unless `ranks` contains each rank once, in order, all with the same checksum and for the same step
/// of the expected epoch and generation, and every sum is finite. A value that is not finite makes its sum not finite.
pub fn add_up<'a>(
    expected: Expected,
    ranks: impl IntoIterator<Item = (RankStep, Partial<'a>)>,
) -> Result<(Outputs, Stamp), Disagreement> {
    let mut ranks = ranks.into_iter().fuse();
    let mut outputs = Outputs { score: 0.0, others: vec![0.0; expected.outputs.saturating_sub(1)].into() };
    let mut first = None;

    for rank in 0..expected.ranks {
        let (RankStep { stamp, .. }, Partial { values, checksum }) =
            ranks.next().filter(|(step, _)| step.rank == rank).ok_or(Disagreement::Missing { rank })?;
        let (first_stamp, first_checksum) = *first.get_or_insert((stamp, checksum));

        if first_stamp.epoch != expected.epoch || first_stamp.generation != expected.generation {
            return Err(Disagreement::Stale { found: first_stamp, expected });
        }
        if stamp != first_stamp {
            return Err(Disagreement::Stamp { rank });
        }
        if checksum != first_checksum {
            return Err(Disagreement::Checksum { rank });
        }

        if !outputs.add(values) {
            return Err(Disagreement::Outputs { rank, found: values.len(), outputs: expected.outputs });
        }
    }

    let (stamp, _) = first.ok_or(Disagreement::Missing { rank: 0 })?;
    let surplus = ranks.count();
    if surplus > 0 {
        return Err(Disagreement::TooMany { found: expected.ranks + surplus, ranks: expected.ranks });
    }
    if !outputs.iter().all(f32::is_finite) {
        return Err(Disagreement::NotFinite);
    }
    Ok((outputs, stamp))
}

// === impl Outputs ===

impl Outputs {
    /// Returns all outputs, the score first.
    pub fn iter(&self) -> impl Iterator<Item = f32> {
        std::iter::once(self.score).chain(self.others.iter().copied())
    }

    /// Adds the values of a rank. Returns false if their number does not match.
    fn add(&mut self, values: &[f32]) -> bool {
        let Some((first, others)) = values.split_first() else { return false };
        if others.len() != self.others.len() {
            return false;
        }

        self.score += first;
        for (sum, value) in self.others.iter_mut().zip(others) {
            *sum += value;
        }
        true
    }
}

#[cfg(test)]
mod tests;
