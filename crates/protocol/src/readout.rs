//! The values that are read of a conversation, and their positions. Only the edge of a gateway and the head of a model
//! act on the kind of values. Everything between them passes it on.

use std::sync::Arc;

/// The values to return for a conversation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Readout {
    /// Positions at which values are read besides the end: numbers of tokens from the start of the conversation.
    pub positions: Arc<[u32]>,
    /// The kind of values at the end and at each position.
    pub kind: ReadoutKind,
    /// The token ids whose logits are read, for [`ReadoutKind::Labels`]; otherwise empty.
    pub labels: Arc<[u32]>,
}

/// The kind of values that are read at a position.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum ReadoutKind {
    /// The outputs of the reward head, the score first.
    #[default]
    Score,
    /// The input of the reward head.
    Features,
    /// The logits of labels, as [`LabelLogits`](crate::LabelLogits) reads them.
    Labels,
}
