//! Flags of `assay eval`.

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::builder::{ArgPredicate, PossibleValuesParser};
use conversation::RUBRIC_FIELD;
use evaluate::{BENCHMARKS, Benchmark, PROCESSBENCH, SAMPLES, find_benchmark};
use records::Columns;

use crate::args::{GenerationArg, REWARD_FLAG, RewardArg, RubricArgs, ScoringArgs, TypedFlags, flag_ids, parse_column};
use crate::research::pair_columns::{PairColumnArgs, parse_pair_column};

/// Evaluate a reward model on a benchmark, or on your own pairs or samples
///
/// Example: assay eval rewardbench 'allenai/reward-bench/data/filtered*' --model Skywork/Skywork-Reward-V2-Qwen3-0.6B
/// --output results
///
/// FILE has the rows as the benchmark's authors publish them: Parquet, JSON Lines or a JSON array, optionally
/// compressed with gzip or zstd. It may also be a folder, a pattern, or owner/name for a dataset on the Hugging Face
/// hub. The benchmark `pairs` takes your own rows, with prompt, chosen and rejected, and optionally id and subset.
///
/// The benchmark `samples` measures if the best of n responses is right more often than a random one. It takes rows
/// with prompt and responses, or a row for each response, and --label names the column that says which are right.
///
/// The responses are scored as by `assay score`. With --output, the same command continues an interrupted run.
///
/// The exit status is 1 if a row could not be used or scored, or was scored although it is suspect, such as a pair of
/// equal responses. It is 2 for a wrong call or a model that cannot be used.
#[derive(Debug, Clone, clap::Args)]
#[command(
    mut_arg("model", |model| model.required_unless_present_any(["offline_scores", "compare", REWARD_FLAG])),
    mut_arg("max_batch_tokens", |tokens| tokens.default_value_if(REWARD_FLAG, ArgPredicate::IsPresent, None)),
    mut_arg("column", |column| column.value_parser(parse_column).help(
        "Column to read under another name. NAME is rubric, or for `pairs` also prompt, chosen, rejected, prompt_end, \
         system, history or tools. `samples` takes the names of `assay score`. Example: chosen=better; a dot selects a \
         field of an object, and rubric= reads no rubric"
    )),
    mut_arg("truncate", |truncate| truncate.help(
        "Side to truncate longer conversations on; none refuses them [default: set by the benchmark]"
    )),
    mut_arg("max_length", |length| length.help(
        "Maximum tokens in a conversation [default: set by the benchmark, 2048 for most, or the model's limit]"
    ))
)]
pub(crate) struct Eval {
    #[command(flatten)]
    typed: TypedFlags,

    /// Benchmark that defines the rows and the rules; `pairs` and `samples` are for your own rows
    #[arg(value_name = "BENCHMARK", value_parser = benchmark_names(), required_unless_present_any = ["offline_scores", "compare"])]
    benchmark: Option<String>,

    /// Files with the benchmark's rows; several files count as one benchmark
    #[arg(value_name = "FILE|OWNER/NAME", required_unless_present_any = ["offline_scores", "compare"])]
    pub(crate) files: Vec<PathBuf>,

    /// Column that says which responses of `samples` are right: true and false, 1 and 0, or 1 and -1
    #[arg(long, value_name = "COLUMN")]
    label: Option<String>,

    /// Column whose value the `samples` of a question share, such as the task of episodes [default: the prompt]
    #[arg(long, value_name = "COLUMN", hide_short_help = true)]
    pub(super) group_by: Option<String>,

    /// Folder for the output: scores, results in the format of the official tools, a table in Markdown, and a report
    /// for the browser. Scores that are there from the same run are reused
    #[arg(long, value_name = "DIR")]
    pub(crate) output: Option<PathBuf>,

    /// Compute nothing, and make the tables from a file of scores. This command or the benchmark's own tools write such
    /// a file. For `samples`, it is an output of `assay score --with-input`
    #[arg(long, value_name = "FILE", conflicts_with_all = ["files", "model", REWARD_FLAG, "endpoint", "compare"])]
    pub(crate) offline_scores: Option<PathBuf>,

    /// Compare models, best first: folders of --output, files of scores, or results of the official tools. The best
    /// model with scores is compared with each of the others. --output writes the comparison as Markdown and HTML
    #[arg(long, value_name = "DIR|FILE", num_args = 1.., conflicts_with_all = ["files", "model", REWARD_FLAG, "endpoint"])]
    pub(crate) compare: Vec<PathBuf>,

    #[command(flatten)]
    columns: PairColumnArgs,

    /// The same as --column prompt=NAME
    #[arg(long, value_name = "NAME", default_value = "prompt", hide_short_help = true)]
    prompt_column: String,

    /// The same as --column chosen=NAME
    #[arg(long, value_name = "NAME", default_value = "chosen", hide_short_help = true)]
    chosen_column: String,

    /// The same as --column rejected=NAME
    #[arg(long, value_name = "NAME", default_value = "rejected", hide_short_help = true)]
    rejected_column: String,

    /// The same as --column rubric=NAME
    #[arg(long, value_name = "NAME", conflicts_with = "rubric", hide_short_help = true)]
    rubric_column: Option<String>,

    #[command(flatten)]
    pub(crate) reward: RewardArg,

    #[command(flatten)]
    pub(crate) rubric: RubricArgs,

    #[command(flatten)]
    pub(crate) scoring: ScoringArgs,

    #[command(flatten)]
    pub(crate) generation: GenerationArg,
}

fn benchmark_names() -> PossibleValuesParser {
    PossibleValuesParser::new(BENCHMARKS.iter().map(|benchmark| benchmark.name).chain([SAMPLES, PROCESSBENCH]))
}

// === impl Eval ===

impl Eval {
    /// Returns these flags with the model and the options of `--reward`.
    pub(super) fn with_reward(&self) -> Result<Self> {
        Ok(Self { scoring: self.scoring.with_reward(&self.reward)?, ..self.clone() })
    }

    /// Warns of the flags for scoring, in a mode that only reads scores.
    pub(super) fn warn_of_scoring_flags(&self) {
        let ids =
            [flag_ids::<ScoringArgs>(), flag_ids::<GenerationArg>(), flag_ids::<RewardArg>(), flag_ids::<RubricArgs>()]
                .concat();
        self.typed.warn_of_unused(&ids, "the scores are read from files");
    }

    /// Returns the benchmark of comparisons.
    pub(crate) fn benchmark(&self) -> Option<&'static Benchmark> {
        self.benchmark.as_deref().and_then(find_benchmark)
    }

    /// Returns true for ProcessBench, whose rows are solutions in steps.
    pub(crate) fn is_processbench(&self) -> bool {
        self.benchmark.as_deref() == Some(PROCESSBENCH)
    }

    /// Returns true for labelled samples.
    pub(super) fn is_samples(&self) -> bool {
        self.benchmark.as_deref() == Some(SAMPLES)
    }

    /// Returns the column with the labels of samples.
    pub(super) fn label(&self) -> Result<&str> {
        self.label.as_deref().context("name the column that says which responses are right, as in --label correct")
    }

    /// Returns the columns of samples that have other names.
    pub(super) fn sample_columns(&self) -> Vec<(String, String)> {
        let mut columns = self.columns.column.clone();
        if self.prompt_column != "prompt" {
            columns.push(("prompt".to_owned(), self.prompt_column.clone()));
        }
        columns.extend(self.rubric_column.iter().map(|column| (RUBRIC_FIELD.to_owned(), column.clone())));
        columns
    }

    /// Refuses the flags that only samples have.
    pub(super) fn check_flags_of_comparisons(&self) -> Result<()> {
        ensure!(self.label.is_none(), "--label is only for `assay eval samples`");
        ensure!(self.group_by.is_none(), "--group-by is only for `assay eval samples`");
        for (name, column) in &self.columns.column {
            parse_pair_column(&format!("{name}={column}"), &[RUBRIC_FIELD])
                .map_err(|problem| anyhow!("--column {name}: {problem}; other names are for `assay eval samples`"))?;
        }
        Ok(())
    }

    /// Returns the column with the rubric of each row, if a flag names it; empty for none.
    pub(crate) fn rubric_column(&self) -> Option<String> {
        self.columns.get(RUBRIC_FIELD).or(self.rubric_column.as_deref()).map(str::to_owned)
    }

    /// Returns the names of the columns.
    pub(crate) fn columns(&self) -> Columns {
        let Self { prompt_column, chosen_column, rejected_column, .. } = self;
        Columns {
            prompt: self.columns.get("prompt").unwrap_or(prompt_column).to_owned(),
            chosen: self.columns.get("chosen").unwrap_or(chosen_column).to_owned(),
            rejected: self.columns.get("rejected").unwrap_or(rejected_column).to_owned(),
            ..self.columns.columns(self.scoring.limits.messages.reading())
        }
    }
}
