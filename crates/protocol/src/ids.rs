//! Ids of steps and pieces.

/// The id of a step. All results of the step carry it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// The generation of the weights.
    pub generation: u64,
    /// The epoch of the replica.
    pub epoch: u64,
    /// The number of the step in the epoch. Numbers increase.
    pub step: u64,
}

/// The id of a piece. The gateway assigns it and never reuses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PieceId(pub u64);

/// The id of one attempt to compute a piece. Answers carry it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tag {
    /// The piece.
    pub piece: PieceId,
    /// Number of the attempt, from 1.
    pub attempt: u32,
}
