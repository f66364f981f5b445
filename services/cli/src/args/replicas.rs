//! Flags for the replicas that a command runs in its own process.

use std::num::NonZeroUsize;

use clap::builder::ArgPredicate;

use super::compute::ComputeArgs;
use super::limits::DEFAULT_STEP_TOKENS_TEXT;
use crate::settings::parse_threads;

/// The number, the size and the devices of replicas.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ReplicaArgs {
    /// Number of replicas (copies of the model); with --device cuda, each has its own GPUs
    #[arg(id = "replicas", long, default_value = "1", value_name = "N")]
    pub(crate) count: NonZeroUsize,

    /// Number of ranks to split each replica over; each is a thread of this process
    #[arg(long, default_value = "1", value_name = "N")]
    pub(crate) tensor_parallel: NonZeroUsize,

    #[command(flatten)]
    pub(crate) compute: ComputeArgs,

    /// Number of compute threads, over all ranks [default: one for each core]
    #[arg(long, value_name = "N", value_parser = parse_threads)]
    pub(crate) threads: Option<NonZeroUsize>,

    /// Maximum number of tokens in one forward pass; shared prefixes count once. Longer conversations take several,
    /// as far as the prefix cache holds them. Also the length that truncation keeps by default
    #[arg(long, default_value = DEFAULT_STEP_TOKENS_TEXT.as_str(), value_name = "N")]
    #[arg(default_value_if("max_length", ArgPredicate::IsPresent, None))]
    pub(crate) max_batch_tokens: Option<NonZeroUsize>,
}
