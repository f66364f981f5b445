//! Command-line flags, and the environment variables that stand in for them.

mod commands;
mod hub;

use std::num::NonZeroUsize;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Parser, Subcommand, ValueEnum};
use engine::{ModelSpec, ReadoutSpec};
use model::{Compute, Config, Output};
use prompt::{NAMES, Truncate};

pub(crate) use self::commands::commands;
pub(crate) use self::hub::HubArgs;
use crate::check;
use crate::keys;
use crate::plan;
use crate::remote;
#[cfg(feature = "research")]
use crate::research;
use crate::serve;
use crate::settings::{Adapters, BosName, Devices, DtypeName, OutputKind, adapter_specs, head_names};

/// Scores conversations with reward models. Scores are raw logits, equal to Hugging Face's, with the same bits in any
/// batch.
#[derive(Debug, Parser)]
#[command(version, propagate_version = true)]
pub(crate) struct Args {
    /// Log level on standard error: error, warn, info or debug, or a filter such as warn,checkpoint=debug [default:
    /// warn; for services the level of their settings, or info]
    #[arg(long, global = true, env = "ASSAY_LOG", value_name = "FILTER", hide_env = true)]
    pub(crate) log: Option<String>,

    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Up(serve::args::Up),
    Score(Score),
    #[cfg(feature = "research")]
    #[command(flatten)]
    Research(research::Command),
    /// Stands in for the research commands in a build without the feature `research`
    #[cfg(not(feature = "research"))]
    #[command(name = "eval", aliases = ["curate", "decontaminate", "fit", "recipe"], hide = true)]
    Research {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Stands in for the command in a build without the feature `train`
    #[cfg(not(feature = "train"))]
    #[command(name = "train", hide = true)]
    Train {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    Status(remote::args::Status),
    Models(remote::models::args::Models),
    Usage(remote::args::Usage),
    Bench(remote::args::Bench),
    Inspect(Inspect),
    Gateway(serve::args::Gateway),
    Shard(serve::args::Shard),
    Check(check::args::Check),
    Plan(plan::args::Plan),
    Keys(keys::args::Keys),
    Config(serve::args::Config),
    /// List all commands and their arguments, for tests
    #[command(hide = true)]
    Commands,
}

/// Score conversations from JSON Lines or Parquet
///
///     assay score --model Skywork/Skywork-Reward-V2-Qwen3-0.6B --input data.jsonl --output scores.jsonl
///
/// Each row of the input has one of these forms:
///     {"id"?, "messages": [{"role": "user", "content": "..."}, ..., {"role": "assistant", "content": "..."}]}
///     {"id"?, "prompt": [messages] or "text", "responses": ["...", ...]}
///     {"id"?, "prompt"?, "chosen": "..." or [messages], "rejected": the same}
///     {"id"?, "text": "rendered conversation"}
///     {"id"?, "input_ids": [1, 2, ...]}
/// The output has one line for each row, in the same order:
///     {"id"?, "scores": [0.5625], "tokens": [214], "status": ["ok"], "errors"?: [null]}
///
/// A conversation without a score has null in its place, and the others are still scored. Status:
///     ok, truncated      scored
///     too_long, invalid  refused
///     internal           the model has no finite score for it that all ranks agree on
///     unavailable        its replica was lost in every attempt
///     deadline_exceeded  no score in time (only with --endpoint)
///
/// The exit status is 0 if every conversation has a score, 1 if any has none, and 2 for a wrong call
/// or a model that cannot be used.
///
/// With --endpoint a gateway computes the scores. They are the same, and no model is loaded here.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Score {
    /// Conversations: files, folders, patterns such as 'data/train-*.parquet', or owner/name for a dataset on the
    /// Hugging Face hub; - is standard input
    #[arg(long, default_value = "-", value_name = "FILE", num_args = 1..)]
    pub(crate) input: Vec<PathBuf>,

    /// File for the scores; - is standard output
    ///
    /// The extension sets the format: .parquet, or JSON Lines, compressed for .gz and .zst. If a run was interrupted,
    /// the same command continues it.
    #[arg(long, default_value = "-", value_name = "FILE")]
    pub(crate) output: PathBuf,

    /// Values to write for each conversation [default: score]
    ///
    /// - score: the output of the reward model's head
    /// - features: the input of the head, which is the hidden state of the last token after the final norm. Works with
    ///   any language model. The output has `features`, a list of numbers, instead of `scores`
    #[arg(long, value_enum, default_value_t, hide_default_value = true, value_name = "KIND", verbatim_doc_comment)]
    pub(crate) output_kind: OutputKind,

    /// Normalize scores: subtract the mean in the model's config.json, and divide by the standard deviation. OpenRLHF
    /// writes both [default: raw scores]
    #[arg(long)]
    pub(crate) normalize: bool,

    /// Also read scores after each of these tokens, such as the one that ends a turn; the output has them as `steps`.
    /// Process reward models have a default token
    #[arg(long, value_name = "TOKEN")]
    pub(crate) step_token: Option<String>,

    /// Copy the columns of the input to the output, beside the scores
    #[arg(long)]
    pub(crate) with_input: bool,

    /// Column to read instead of the default one, such as prompt=question; a dot selects a field of an object,
    /// as in prompt=data.question. Columns that are not named are then not read
    #[arg(long = "column", value_name = "NAME=COLUMN", value_parser = column)]
    pub(crate) columns: Vec<(String, String)>,

    /// Write counts, times and the fingerprint to this file, as JSON
    #[arg(long, value_name = "FILE")]
    pub(crate) stats: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) scorer: ScorerArgs,
}

/// Selects what computes the scores: a model loaded in this process, or a gateway. Flatten it last, because it ends
/// with help headings.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ScorerArgs {
    /// Folder with a checkpoint, or owner/name on the Hugging Face hub; with --endpoint, the gateway's name of the
    /// model
    #[arg(long, value_name = "DIR|OWNER/NAME", required_unless_present = "endpoint")]
    pub(crate) model: Option<String>,

    /// LoRA adapter for the model, as PEFT saves it; its reward head replaces the model's
    #[arg(long, value_name = "DIR|OWNER/NAME", conflicts_with = "endpoint")]
    adapter: Option<String>,

    #[command(flatten)]
    pub(crate) hub: HubArgs,

    /// Chat template to use instead of the model's own; it changes the fingerprint
    #[arg(long, value_name = "FILE", conflicts_with = "endpoint")]
    chat_template: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) readout: ReadoutArgs,

    /// Number of ranks to split the model over; each is a thread of this process
    #[arg(long, default_value = "1", value_name = "N")]
    pub(crate) tensor_parallel: NonZeroUsize,

    #[command(flatten)]
    pub(crate) compute: ComputeArgs,

    /// Number of compute threads, over all ranks [default: one for each core]
    #[arg(long, value_name = "N", value_parser = threads)]
    pub(crate) threads: Option<NonZeroUsize>,

    /// Maximum number of tokens in one forward pass; shared prefixes count once. Also the default of --max-length
    #[arg(long, default_value = "8192", value_name = "N")]
    pub(crate) max_batch_tokens: NonZeroUsize,

    #[command(flatten)]
    pub(crate) limits: LimitArgs,

    #[command(flatten)]
    pub(crate) remote: remote::args::Remote,
}

/// Adds a suggestion to the errors of common mistakes.
pub(crate) fn advised(mut error: clap::Error) -> clap::Error {
    let scores =
        |error: &clap::Error| error.get(ContextKind::Usage).is_some_and(|it| it.to_string().contains(" score "));
    let advice = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument, Some(ContextValue::String(file))) if !file.starts_with('-') && scores(&error) => {
            format!("use --input {file}")
        }
        (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(missing)))
            if missing.iter().any(|argument| argument.starts_with("--model <DIR")) =>
        {
            "or pass --endpoint with the address of a gateway that serves a model".to_owned()
        }
        _ => return error,
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice.into()]));
    error
}

/// Parses `NAME=COLUMN`.
pub(crate) fn column(text: &str) -> Result<(String, String), String> {
    let named = text.split_once('=').filter(|(name, column)| NAMES.contains(name) && !column.is_empty());
    let named = named.map(|(name, column)| (name.to_owned(), column.to_owned()));
    named.ok_or_else(|| format!("expected NAME=COLUMN, where NAME is one of {}", NAMES.join(", ")))
}

/// Maximum number of threads. More than any machine has cores would only slow the start.
pub(crate) const MOST_THREADS: usize = 1024;

/// Parses a number of threads.
pub(crate) fn threads(text: &str) -> Result<NonZeroUsize, String> {
    let threads = text.parse().ok().filter(|threads: &NonZeroUsize| threads.get() <= MOST_THREADS);
    threads.ok_or_else(|| format!("expected a number from 1 to {MOST_THREADS}"))
}

/// Show a model's properties, or the tokens that it reads
///
/// Without --input: architecture, parameters, limits, reward head, the rule of its trainer, chat template and
/// fingerprint. With --input: the rendered text and the token ids of each conversation, whether a BOS was added or
/// removed, and how many tokens were cut. No weights are downloaded.
#[derive(Debug, clap::Args)]
pub(crate) struct Inspect {
    #[command(flatten)]
    pub(crate) model: ModelArgs,

    /// Show the text and tokens of these conversations (JSON Lines, as for score; - is standard input)
    #[arg(long, value_name = "FILE")]
    pub(crate) input: Option<PathBuf>,

    /// Column to read instead of the default one, such as prompt=question
    #[arg(long = "column", value_name = "NAME=COLUMN", value_parser = column, requires = "input")]
    pub(crate) columns: Vec<(String, String)>,

    /// Write JSON: one object for the model, or with --input one line for each conversation
    #[arg(long)]
    pub(crate) json: bool,

    /// Number of ranks to compute the memory and the fingerprint for
    #[arg(long, default_value = "1", value_name = "N")]
    pub(crate) tensor_parallel: NonZeroUsize,

    #[command(flatten)]
    pub(crate) compute: ComputeArgs,

    #[command(flatten)]
    pub(crate) limits: LimitArgs,
}

/// Device and number format of the ranks.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ComputeArgs {
    /// Device to compute on [default: cpu]
    ///
    /// - cpu: the cores of this machine
    /// - cuda: NVIDIA GPUs; the first rank of this process uses GPU 0, the next GPU 1, and so on
    /// - cuda:N: the same, starting at GPU N
    /// - cuda:N,M,...: one GPU for each rank of this process; a GPU may be named twice
    #[arg(long, value_name = "DEVICE", verbatim_doc_comment)]
    pub(crate) device: Option<Devices>,

    /// Number format of weights and activations [default: f32 on the CPU, bf16 on GPUs]
    ///
    /// The CPU computes in f32 only. f16 is refused for Gemma-2, whose activations exceed its range.
    #[arg(long, value_enum, value_name = "DTYPE")]
    pub(crate) dtype: Option<DtypeName>,
}

/// Selects a model.
#[derive(Debug, clap::Args)]
pub(crate) struct ModelArgs {
    /// Folder with a checkpoint, or owner/name on the Hugging Face hub
    #[arg(long, value_name = "DIR|OWNER/NAME")]
    pub(crate) model: String,

    /// LoRA adapter for the model, as PEFT saves it; its reward head replaces the model's
    #[arg(long, value_name = "DIR|OWNER/NAME")]
    adapter: Option<String>,

    /// LoRA adapters to compute beside the model, by name
    #[arg(long, value_name = "NAME=DIR,...")]
    adapters: Option<Adapters>,

    #[command(flatten)]
    pub(crate) hub: HubArgs,

    /// Chat template to use instead of the model's own; it changes the fingerprint
    #[arg(long, value_name = "FILE")]
    chat_template: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) readout: ReadoutArgs,
}

/// The choices that a model's files may leave open.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct ReadoutArgs {
    /// Reward head, with the rule of the trainer that made it: how a conversation ends, and at which token it is read
    /// [default: the model's files decide; `assay inspect` shows how]
    #[arg(long, value_name = "HEAD", value_parser = head_names())]
    pub(crate) reward_head: Option<String>,

    /// Label that is the score, for a reward head with several [default: score_label of config.json]
    #[arg(long, value_name = "LABEL")]
    score_label: Option<String>,

    /// Rule for the BOS token [default: one if the tokenizer adds one, unless the model's trainer has not]
    #[arg(long, value_enum, value_name = "RULE")]
    bos: Option<BosName>,
}

/// Handling of long conversations and of special tokens.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct LimitArgs {
    /// Maximum number of tokens in a conversation [default: the model's limit, or --max-batch-tokens if that is less]
    #[arg(long, value_name = "N")]
    pub(crate) max_length: Option<NonZeroUsize>,

    /// Side to truncate longer conversations on: left cuts the oldest tokens, right the newest, none refuses them
    /// [default: none]
    #[arg(long, value_enum, value_name = "SIDE")]
    pub(crate) truncate: Option<TruncateArg>,

    /// Read special tokens in the content of messages (a user who writes <end_of_turn>) as plain text
    #[arg(long)]
    pub(crate) strict_special_tokens: bool,
}

/// [`Truncate`] as a flag.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum TruncateArg {
    None,
    Left,
    Right,
}

// === impl Score ===

#[cfg(feature = "research")]
impl Score {
    /// Returns the arguments for raw scores of files, without options.
    pub(crate) fn of_files(input: Vec<PathBuf>, output: PathBuf, stats: PathBuf, scorer: ScorerArgs) -> Self {
        Self {
            input,
            output,
            output_kind: OutputKind::Score,
            normalize: false,
            step_token: None,
            with_input: false,
            columns: Vec::new(),
            stats: Some(stats),
            scorer,
        }
    }
}

// === impl ComputeArgs ===

impl ComputeArgs {
    /// Returns the device and dtype of each of `ranks` ranks of this process.
    pub(crate) fn computes(&self, ranks: NonZeroUsize, step_tokens: usize) -> Result<Vec<Compute>> {
        self.device.clone().unwrap_or_default().computes(self.dtype, ranks.get(), step_tokens)
    }
}

// === impl LimitArgs ===

impl LimitArgs {
    /// Returns the side to truncate on.
    pub(crate) fn truncate(&self) -> Truncate {
        match self.truncate {
            None | Some(TruncateArg::None) => Truncate::None,
            Some(TruncateArg::Left) => Truncate::Left,
            Some(TruncateArg::Right) => Truncate::Right,
        }
    }

    /// Returns the maximum number of tokens in a conversation, for steps of `step_tokens`.
    pub(crate) fn max_length_for(&self, config: &Config, step_tokens: usize) -> Result<usize> {
        let limit = config.max_positions;
        let max_length = self.max_length.map_or(limit.min(step_tokens), usize::from);
        ensure!(max_length <= limit, "--max-length {max_length} exceeds the model's limit of {limit} tokens");
        ensure!(
            max_length <= step_tokens,
            "--max-length {max_length} needs --max-batch-tokens {max_length} or more, but it is {step_tokens}"
        );
        Ok(max_length)
    }

    /// Returns the options for encoding conversations outside of a gateway.
    pub(crate) fn options(&self, config: &Config) -> Result<prompt::Options> {
        Ok(prompt::Options {
            max_length: Some(self.max_length_for(config, usize::MAX)?),
            truncate: self.truncate(),
            strict_special_tokens: self.strict_special_tokens,
        })
    }

    /// Returns the side in lower case, as files store it.
    pub(crate) fn truncation(&self) -> String {
        let side = match self.truncate() {
            Truncate::None => "none",
            Truncate::Left => "left",
            Truncate::Right => "right",
        };
        side.to_owned()
    }
}

// === impl ReadoutArgs ===

impl ReadoutArgs {
    fn spec(&self) -> ReadoutSpec {
        ReadoutSpec {
            output: Output::Score,
            head: self.reward_head.clone(),
            score_label: self.score_label.clone(),
            bos: self.bos.map(Into::into),
        }
    }
}

// === impl ScorerArgs ===

impl ScorerArgs {
    /// Returns the model to load.
    pub(crate) fn spec(&self) -> ModelSpec {
        ModelSpec {
            source: self.model.clone().unwrap_or_default(),
            adapters: adapter_specs(self.adapter.as_ref(), None),
            chat_template: self.chat_template.clone(),
            readout: self.readout.spec(),
        }
    }
}

// === impl ModelArgs ===

impl ModelArgs {
    /// Returns the model to read.
    pub(crate) fn spec(&self) -> ModelSpec {
        ModelSpec {
            source: self.model.clone(),
            adapters: adapter_specs(self.adapter.as_ref(), self.adapters.as_ref()),
            chat_template: self.chat_template.clone(),
            readout: self.readout.spec(),
        }
    }
}

impl From<Truncate> for TruncateArg {
    fn from(side: Truncate) -> Self {
        match side {
            Truncate::None => Self::None,
            Truncate::Left => Self::Left,
            Truncate::Right => Self::Right,
        }
    }
}
