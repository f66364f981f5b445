//! The weights of a model in a device's memory.

use architecture::LayerNorms;

use super::adapters::LayerUpdates;
use super::labels::LabelHead;
use super::{DeviceAddress, Matrix};
use crate::layers::ScoreHeads;

/// The weights of a transformer block. Parts that the architecture does not have are [`DeviceAddress::NONE`].
pub(crate) struct DeviceLayer {
    /// Index among the layers of the model.
    pub(crate) index: usize,
    /// Fused weights of queries, keys and values, and of gates and the rates of a gated delta rule if there are any.
    pub(crate) queries_keys_values: Matrix,
    pub(crate) mixer: DeviceMixer,
    pub(crate) output: Matrix,
    /// Fused weights of gate and up.
    pub(crate) gate_up: Matrix,
    pub(crate) down: Matrix,
    /// The updates of the projections by adapters.
    pub(crate) updates: LayerUpdates,
    /// Weights of the norms, f32.
    pub(crate) norms: LayerNorms<DeviceAddress>,
}

/// The parameters of the operation that combines the tokens of a conversation.
pub(crate) enum DeviceMixer {
    Attention(AttentionParameters),
    DeltaRule(DeltaRuleParameters),
}

/// The parameters of a layer's attention.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AttentionParameters {
    pub(crate) queries: HeadParameters,
    pub(crate) keys: HeadParameters,
    /// Bias of the values, f32, added by the attention kernel.
    pub(crate) value_bias: DeviceAddress,
    /// Scale of the query-key products.
    pub(crate) scale: f64,
    /// Sliding window: the number of keys that a query attends to, itself included. 0: all keys.
    pub(crate) window: usize,
    /// Index of the layer's rotary embedding.
    pub(crate) rope: usize,
    /// True if the layer projects a gate of the output.
    pub(crate) is_gated: bool,
}

/// The parameters of a layer's gated delta rule, in f32.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeltaRuleParameters {
    /// Weights of the convolution, [queries, keys and values, taps].
    pub(crate) filters: DeviceAddress,
    /// Bias and rate of the decay of each value head.
    pub(crate) decay_bias: DeviceAddress,
    pub(crate) decay_rate: DeviceAddress,
    /// Weights of the norm of each value head's output.
    pub(crate) norm: DeviceAddress,
}

/// Parameters applied to query or key heads before attention, in f32.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HeadParameters {
    pub(crate) count: usize,
    pub(crate) bias: DeviceAddress,
    /// The bias in the check at load.
    pub(crate) check_bias: DeviceAddress,
    /// Weights of the norm of each head.
    pub(crate) norm: DeviceAddress,
}

/// The head of a model.
pub(crate) enum DeviceHead {
    /// Heads that the host computes from the pooled rows.
    Scores(ScoreHeads),
    /// The head of a language model, which the device computes.
    Labels(LabelHead),
}

/// The weights of one rank, without the head.
pub(crate) struct DeviceWeights {
    /// `[vocab, hidden]`, whole on every rank.
    pub(crate) embedding: DeviceAddress,
    pub(crate) layers: Vec<DeviceLayer>,
    pub(crate) final_norm: DeviceAddress,
    /// Frequencies of each rotary embedding, [head_dim / 2], f32.
    pub(crate) inverse_frequencies: Vec<DeviceAddress>,
}
