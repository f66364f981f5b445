//! Flags of `assay score`.

#![allow(rustdoc::broken_intra_doc_links, reason = "these doc comments are the text of --help, with brackets")]

use std::path::PathBuf;

use clap::builder::ArgPredicate;
use job::InputPart;

use crate::args::{GenerationArg, REWARD_FLAG, RewardArg, RubricArgs, ScoringArgs, parse_column};
use crate::settings::OutputKind;

/// Score conversations from JSON Lines, JSON, CSV or Parquet
///
///     assay score --model Skywork/Skywork-Reward-V2-Qwen3-0.6B \
///         --input data.jsonl --output scores.jsonl
///
/// Each row of the input has one of these forms:
///     {"id"?, "messages": [{"role": "user", "content": "..."}, ..., {"role": "assistant", ...}]}
///     {"id"?, "prompt": [messages] or "text", "responses": ["...", ...]}
///     {"id"?, "prompt"?, "chosen": "..." or [messages], "rejected": the same}
///     {"id"?, "text": "rendered conversation"}
///     {"id"?, "input_ids": [1, 2, ...]}
/// For a judge (--judge), a row may also have "rubric": ["a criterion", {"text", "weight"}, ...].
/// The output has one line for each row, in the same order:
///     {"id"?, "scores": [0.5625], "criteria"?, "tokens": [214], "status": ["ok"], "errors"?: [null]}
///
/// A conversation without a score has null in its place, and the others are still scored. Status:
///     ok, truncated      scored
///     too_long, invalid  refused
///     low_mass           a judge gives its labels too little probability
///     no_verdict         a judge that reasons has not finished, or may only have repeated the response
///     internal           the model has no finite score for it that all ranks agree on
///     unavailable        its replica was lost in every attempt
///     deadline_exceeded  no score in time (only with --endpoint)
///
/// The exit status is 0 if every conversation has a score, 1 if any has none, and 2 for a wrong call
/// or a model that cannot be used.
///
/// With --endpoint, a gateway computes the same scores, and this process loads no model.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    mut_arg("model", |model| model.required_unless_present(REWARD_FLAG)),
    mut_arg("max_batch_tokens", |tokens| tokens.default_value_if(REWARD_FLAG, ArgPredicate::IsPresent, None))
)]
pub(crate) struct Score {
    /// Conversations: files, folders, patterns such as 'data/train-*.parquet', or owner/name for a dataset on the
    /// Hugging Face hub; - is standard input
    #[arg(long, default_value = "-", value_name = "FILE", num_args = 1..)]
    pub(crate) input: Vec<PathBuf>,

    /// File for the scores; - is standard output
    ///
    /// The extension sets the format: .parquet, .csv, .tsv, or JSON Lines; .gz and .zst compress it. If a run was interrupted,
    /// the same command continues it. The hidden file .FILE.done records the fingerprint and the settings of a finished
    /// run.
    #[arg(long, default_value = "-", value_name = "FILE")]
    pub(crate) output: PathBuf,

    /// Score only part I of N, counted from 0
    ///
    /// Parts are consecutive rows of the input, and have equal sizes. Give each an --output of its own.
    #[arg(long, value_name = "I/N")]
    pub(crate) part: Option<InputPart>,

    /// Keep an --output that is finished
    ///
    /// The model is still loaded. An output is scored again if its input, weights, settings or reader's version
    /// differ, or if it lacks scores because of an outage or a timeout.
    #[arg(long)]
    pub(crate) skip_finished: bool,

    /// Values to write for each conversation [default: score]
    ///
    /// Any language model has features. The output then has `features`, a list of numbers, instead of `scores`.
    #[arg(long, value_enum, default_value_t, hide_default_value = true, value_name = "KIND")]
    pub(crate) output_kind: OutputKind,

    /// Normalize scores: subtract the mean in the model's config.json, and divide by the standard deviation. OpenRLHF
    /// writes both [default: raw scores]
    #[arg(long)]
    pub(crate) normalize: bool,

    /// Also read scores after each of these tokens, such as the one that ends a turn; the output has them as `steps`.
    /// Tokens of the prompt count too: `assay inspect --step-token` shows the positions. Process reward models have a
    /// default token
    #[arg(long, value_name = "TOKEN")]
    pub(crate) step_token: Option<String>,

    /// Copy the columns of the input to the output, beside the scores
    #[arg(long)]
    pub(crate) with_input: bool,

    /// Column to read instead of the default one, such as prompt=question; a dot selects a field of an object,
    /// as in prompt=data.question. Repeat responses=COLUMN to collect several, and add prompt_end=input to append a
    /// column to the prompt
    #[arg(long = "column", value_name = "NAME=COLUMN", value_parser = parse_column)]
    pub(crate) columns: Vec<(String, String)>,

    #[command(flatten)]
    pub(crate) reward: RewardArg,

    #[command(flatten)]
    pub(crate) rubric: RubricArgs,

    /// Write counts, times and the fingerprint to this file, as JSON
    ///
    /// The fields are `conversations` (with a score), `failed`, `low_mass`, `no_verdict` and `generated_tokens` (if
    /// any), `input_tokens`, `computed_tokens`
    /// (shared prefixes count once), `reused_tokens` (from the prefix cache), `steps`, `load_seconds`, `seconds`,
    /// `tokens_per_second` and `fingerprint`.
    #[arg(long, value_name = "FILE")]
    pub(crate) stats: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) scoring: ScoringArgs,

    #[command(flatten)]
    pub(crate) generation: GenerationArg,
}
