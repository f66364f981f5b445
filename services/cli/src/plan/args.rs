//! Flags of `assay plan`.

use std::path::PathBuf;
use std::str::FromStr;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::value_parser;
use shard::pool::PrefixCacheSize;

use super::capacity::{ConversationShape, DeploymentShape, PlanDtype, PlanRequest, Speed};
use super::gpus::{self, Gpu};
use crate::args::DEFAULT_STEP_TOKENS_TEXT;
use crate::settings::OutputKind;

/// Estimate the GPUs and the cost of a load, and how to lay out replicas
///
///     assay plan --model Skywork-Reward-Gemma-2-27B-v0.2 --gpu h200 --rate 200 --price 3.50
///
/// Without --rate it shows the throughput of --gpus, or of one replica. Memory is counted as a shard
/// allocates it. Speed is estimated from the GPU's datasheet. To use a measured speed, run a benchmark
/// with one replica under full load, and with conversations as long as those you expect:
///
///     assay bench --endpoint URL --concurrency 512 --tokens 1024 --json bench.json --gpu h200
///     assay plan ... --bench bench.json
///
/// A file of another model or GPU is refused, and so is a speed below 1 % of the datasheet's.
///
///     REPLICAS  enough for the rate at 80 % of their speed, since requests arrive at random
///     GIB/GPU   weights, adapters, and the buffers of a full step and of NCCL
///     CACHE     the prefix cache on a GPU that no other program uses
///     LONGEST   the model's limit, or what the cache holds if that is less; at least one step
///     TOKENS/S  as clients count them: a prompt counts once for each response
///     BUSY      the load as a share of the speed
///     PRICE     of all GPUs, idle or not; without --rate they count as always busy
///     SPEED     estimated: a share of the roofline, which adds up the times of operations, memory
///               traffic and transfers. It is 65 % for h100 and h200 in bf16, and otherwise 60 %.
///               measured: from --bench; scaled: that, times the ratio of the two layouts' rooflines
///     LACKS     the memory or the GPUs that are missing for this row
///
/// For a judge, add the tokens of wording and criteria to --response-tokens. With adapters, the
/// speed assumes that every conversation uses an adapter.
///
/// The plan is for GPUs. For a CPU, `assay inspect MODEL --dtype bf16` shows the memory in
/// that dtype or another, and `assay bench` measures the speed of a server.
///
/// Nothing is loaded or downloaded, and no GPU is needed. The exit status is 1 if no layout is
/// possible.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Plan {
    /// Folder with a config.json, or the name of a well-known model
    #[arg(long, value_name = "DIR|NAME")]
    pub(super) model: String,

    /// Output of --model; labels, for a judge, adds the memory of a language model's head [default: score]
    #[arg(long, value_enum, default_value_t, hide_default_value = true, value_name = "KIND")]
    pub(super) output_kind: OutputKind,

    /// Other models that the same shards serve: folders, or names of well-known models. Their memory counts, and the
    /// speed of --model assumes that they are idle
    #[arg(long, value_name = "DIR|NAME,...", value_delimiter = ',')]
    pub(super) beside: Vec<String>,

    /// Kind of GPU
    #[arg(long, value_name = "GPU", value_parser = gpu_parser())]
    gpu: Gpu,

    /// Number format: --dtype of the shards, and of those that --bench has measured
    #[arg(long, value_enum, default_value = "bf16", value_name = "DTYPE")]
    dtype: PlanDtype,

    /// Number of GPUs that are available
    #[arg(long, value_name = "N", value_parser = number_parser(1))]
    gpus: Option<u32>,

    /// Load in conversations per second
    #[arg(long, value_name = "R", value_parser = parse_positive)]
    rate: Option<f64>,

    /// Tokens in a prompt
    #[arg(long, value_name = "N", default_value = "512", value_parser = number_parser(0))]
    prompt_tokens: u32,

    /// Tokens in a response
    #[arg(long, value_name = "N", default_value = "512", value_parser = number_parser(1))]
    response_tokens: u32,

    /// Responses to one prompt that are scored together; the prompt is then computed only once
    #[arg(long, value_name = "N", default_value = "1", value_parser = number_parser(1))]
    group: u32,

    /// Maximum tokens in a step: --max-batch-tokens of the shards
    #[arg(long, value_name = "N", default_value = DEFAULT_STEP_TOKENS_TEXT.as_str(), value_parser = number_parser(1))]
    max_batch_tokens: u32,

    /// Memory of each rank for cached prefixes and long conversations: --prefix-cache of the shards
    #[arg(long, value_name = "SIZE", default_value = "auto")]
    pub(super) prefix_cache: PrefixCacheSize,

    /// Number of LoRA adapters that are served beside the model
    #[arg(long, value_name = "N", default_value = "0", value_parser = number_parser(0))]
    adapter_count: u32,

    /// Rank of these adapters, which change all projections
    #[arg(long, value_name = "N", default_value = "16", value_parser = number_parser(1), requires = "adapter_count")]
    adapter_rank: u32,

    /// Price of one GPU for an hour, in any currency
    #[arg(long, value_name = "PRICE", value_parser = parse_positive)]
    price: Option<f64>,

    /// Results of `assay bench --json` on such GPUs under full load
    #[arg(long, value_name = "FILE")]
    pub(super) bench: Option<PathBuf>,

    /// Deployment that was measured: replicas x tensor-parallel, such as 2x4
    #[arg(long, value_name = "NxN", default_value = "1x1", requires = "bench")]
    pub(super) bench_on: DeploymentShape,

    /// Name of the measured model at the gateway, if it differs from --model
    #[arg(long, value_name = "NAME", requires = "bench")]
    pub(super) bench_model: Option<String>,

    /// Print one JSON object
    #[arg(long)]
    pub(super) json: bool,
}

// === impl Plan ===

impl Plan {
    /// Returns the load to plan for, with the assumed speed.
    pub(super) fn request(&self) -> PlanRequest {
        PlanRequest {
            gpu: self.gpu,
            dtype: self.dtype,
            work: ConversationShape {
                prompt_tokens: self.prompt_tokens as usize,
                response_tokens: self.response_tokens as usize,
                group: self.group as usize,
            },
            step_tokens: self.max_batch_tokens as usize,
            adapter_count: self.adapter_count as usize,
            adapter_rank: self.adapter_rank as usize,
            rate: self.rate,
            gpus: self.gpus.map(|gpus| gpus as usize),
            price: self.price,
            speed: Speed::assumed(&self.gpu, self.dtype),
        }
    }
}

// === impl DeploymentShape ===

impl FromStr for DeploymentShape {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse::<usize>().ok().filter(|number| (1..=1 << 16).contains(number));
        let parse = || {
            let (replicas, ranks) = text.split_once('x')?;
            Some(Self { replicas: number(replicas)?, ranks: number(ranks)? })
        };
        parse().ok_or_else(|| "expected replicas x tensor-parallel, as in 2x4".to_owned())
    }
}

/// Returns a parser for the names of known GPUs.
pub(crate) fn gpu_names() -> PossibleValuesParser {
    PossibleValuesParser::new(gpus::ALL.map(|gpu| gpu.name))
}

fn gpu_parser() -> impl clap::builder::TypedValueParser<Value = Gpu> {
    gpu_names().try_map(|name| gpus::find(&name))
}

/// Returns a parser for numbers from `min` to 2^20.
fn number_parser(min: i64) -> clap::builder::RangedI64ValueParser<u32> {
    value_parser!(u32).range(min..=1 << 20)
}

fn parse_positive(text: &str) -> Result<f64, String> {
    let number = text.parse::<f64>().ok().filter(|number| (1e-6..=1e9).contains(number));
    number.ok_or_else(|| "expected a number above 0".to_owned())
}
