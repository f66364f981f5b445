//! The memory that the layers of a step work in.

use std::sync::Arc;

use collective::Activations;
use ops::{DeltaRulePool, KvPool, PackedRows, RopeTable};

use super::Imitation;
use crate::progress::StepProgress;

/// Buffers and tables that all layers of a step share.
pub(crate) struct StepBuffers {
    /// Tables of the rotary embeddings.
    pub(crate) ropes: Vec<RopeTable>,
    /// Keys and values of the current layer.
    pub(crate) pool: KvPool,
    /// Inputs and outputs of the current layer's gated delta rule.
    pub(crate) states: DeltaRulePool,
    /// Buffers for intermediate results of a layer.
    pub(crate) x: Activations,
    pub(crate) y: Activations,
    /// Input of the next matmul.
    pub(crate) packed: PackedRows,
    /// Input of the down projection.
    pub(crate) activated: PackedRows,
    /// Index of the first [second row](batch::PackedBatch::with_second_rows) among the step's tokens, or their number.
    pub(crate) first_second_row: usize,
    pub(crate) progress: Arc<StepProgress>,
    pub(crate) imitation: Imitation,
}
