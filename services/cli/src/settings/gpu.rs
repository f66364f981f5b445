//! The settings of `[gpu]`, which are also flags of every command that computes.

use clap::ValueEnum;
use model::{AttentionKernel, GpuOptions};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Settings that only GPUs have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize, Serialize, JsonSchema, clap::Args)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct GpuSettings {
    /// Kernel for attention on GPUs: fast, the default, or plain.
    ///
    /// The plain kernel is slow, and a way out if the fast one fails on a GPU. It is part of the fingerprint.
    #[arg(long, value_enum, value_name = "KERNEL", hide_short_help = true)]
    #[schemars(with = "Option<String>", example = &"fast")]
    pub(crate) attention: Option<AttentionName>,
    /// Number of multiprocessors of each GPU that are reserved for communication between ranks; by default 0, none.
    ///
    /// Scores do not depend on it. All workers of a replica need the same number.
    #[arg(long, value_name = "N", hide_short_help = true)]
    #[schemars(example = 0)]
    pub(crate) nccl_multiprocessors: Option<usize>,
    /// Relative error of the GPU against the CPU that a replica accepts at load; by default 0.03.
    #[arg(long, value_name = "X", hide_short_help = true)]
    #[schemars(example = 0.03)]
    pub(crate) max_load_error: Option<f64>,
    /// Serve on GPUs whose scores are right, but change their last bits from step to step.
    ///
    /// The checks at load and the canary then compare with a tolerance, and a score may depend on its batch and on the
    /// prefix cache. It is part of the fingerprint.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_name = "BOOL", hide_short_help = true)]
    #[schemars(example = false)]
    pub(crate) allow_varying_bits: Option<bool>,
}

/// [`AttentionKernel`] as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AttentionName {
    Fast,
    Plain,
}

// === impl GpuSettings ===

impl GpuSettings {
    /// Returns the options, with defaults for those that are not set.
    pub(crate) fn options(&self) -> GpuOptions {
        let defaults = GpuOptions::default();
        GpuOptions {
            attention: self.attention.map_or(defaults.attention, AttentionKernel::from),
            nccl_multiprocessors: self.nccl_multiprocessors.unwrap_or(defaults.nccl_multiprocessors),
            max_load_error: self.max_load_error.unwrap_or(defaults.max_load_error),
            allow_varying_bits: self.allow_varying_bits.unwrap_or(defaults.allow_varying_bits),
        }
    }
}

// === impl AttentionName ===

impl From<AttentionName> for AttentionKernel {
    fn from(name: AttentionName) -> Self {
        match name {
            AttentionName::Fast => Self::Fast,
            AttentionName::Plain => Self::Plain,
        }
    }
}
