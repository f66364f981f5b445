//! Scores the comparisons of a benchmark that have no scores yet.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use client::{Client, Score};
use evaluate::{Benchmark, ComparisonItem, ScoredComparison};
use job::{JobRow, RowSink, ScoreStats, ScoredRow};
use proto::v1::Tokenized;
use records::{BadRow, BadRows};

use super::args::Eval;
use super::data::{BenchmarkData, Survey};
use super::results::Header;
use super::store::{ComparisonStore, OpenedStore};
use crate::args::{ScorerArgs, stored_message_options};
use crate::score::{Progress, ScorerPlan, explain_client_error};

/// The scores of a benchmark.
pub(super) struct BenchmarkScores {
    pub(super) header: Header,
    /// The comparisons with scores, in order.
    pub(super) scored: Vec<ScoredComparison>,
    /// The rows that the model could not score.
    pub(super) unscored: BadRows,
}

/// The receiver of scored comparisons: it stores them and moves the progress bar.
struct ComparisonSink {
    store: ComparisonStore,
    unscored: BadRows,
    stats: ScoreStats,
    progress: Progress,
}

/// Scores the comparisons that the output folder lacks.
pub(super) async fn score(args: &Eval, data: &BenchmarkData, survey: &Survey) -> Result<BenchmarkScores> {
    let mut store = OpenedStore::open(args.output.as_deref())?;
    let scorer_args = with_benchmark_limits(&args.scorer, data.benchmark)?;
    let plan = ScorerPlan::new(&scorer_args, &scorer_args.spec())?;
    let data_files = data.hash_files()?;
    let dtype = plan.dtype();
    let (client, mut scorer) = plan.connect().await?;

    let model = client.model();
    let limits = &scorer_args.limits;
    // a folder is identified by its name, a model of the hub also by its owner
    let hub_name = scorer_args.model.clone().filter(|source| !Path::new(source).is_dir());
    let max_length = limits.max_length.map(|length| u32::try_from(length.get()).unwrap_or(u32::MAX));
    store.upgrade_fingerprint(model);
    let store = store.begin(Header {
        benchmark: data.benchmark.name.to_owned(),
        data: data_files,
        model: hub_name.unwrap_or_else(|| model.name.clone()),
        fingerprint: model.fingerprint.clone(),
        dtype,
        bos: bos_handling(&client, data).await?,
        max_length: max_length.unwrap_or(model.max_length),
        truncate: limits.truncate_name(),
        strict_special_tokens: limits.strict_special_tokens,
        messages: stored_message_options(&client),
    })?;

    let stored_numbers: BTreeSet<u64> = store.scored.keys().copied().collect();
    // the survey has reported the unreadable rows
    let missing = data.items().flatten().filter(move |item| !stored_numbers.contains(&item.number));
    let progress = Progress::new(Some(survey.comparisons));
    let mut sink = ComparisonSink { store, unscored: BadRows::default(), stats: ScoreStats::default(), progress };

    sink.update_progress();
    let result = scorer.run(client, missing.map(to_job_row), &mut sink).await;
    sink.progress.finish();
    result.with_context(|| match args.output {
        Some(_) => "stopped; run the same command to resume",
        None => "stopped; use --output to make a run resumable",
    })?;
    scorer.shut_down().await;

    let ComparisonStore { header, scored, .. } = sink.store;
    Ok(BenchmarkScores { header, scored: scored.into_values().collect(), unscored: sink.unscored })
}

/// Applies the benchmark's limits, unless flags set others.
fn with_benchmark_limits(args: &ScorerArgs, benchmark: &Benchmark) -> Result<ScorerArgs> {
    ensure!(!args.remote.mixed_versions, "--mixed-versions: scores of two versions cannot be compared");

    let mut args = args.clone();
    args.limits.max_length = args.limits.max_length.or(benchmark.max_length);
    args.limits.truncate = args.limits.truncate.or(Some(benchmark.truncate.into()));
    Ok(args)
}

/// Asks the gateway how it handles the BOS token of the first conversation.
async fn bos_handling(client: &Client, data: &BenchmarkData) -> Result<String> {
    let first_comparison = data.items().flatten().next();
    let first_input = first_comparison.and_then(|item| item.comparison.inputs().into_iter().next());
    let first_item = first_input.and_then(|input| job::to_items(input).next());

    let tokenized = client.tokenize(first_item.into_iter().collect()).await.map_err(explain_client_error)?;
    let bos = tokenized.first().and_then(|item| item.conversations.first()).map(Tokenized::bos);
    Ok(bos.unwrap_or_default().word())
}

fn to_job_row(item: ComparisonItem) -> JobRow<Box<ComparisonItem>> {
    JobRow {
        conversations: vec![Ok(()); item.comparison.responses.len()],
        inputs: item.comparison.inputs(),
        step_positions: Vec::new(),
        tag: Box::new(item),
    }
}

// === impl ComparisonSink ===

impl ComparisonSink {
    fn store_scores(&mut self, item: &ComparisonItem, scores: &[Score]) -> job::Result<()> {
        let mut scored = item.scored(scores.iter().map(|score| f64::from(score.score)).collect());
        scored.tokens = scores.iter().map(|score| score.tokens).collect();
        scored.truncated = scores.iter().filter(|score| score.truncated_from.is_some()).count();

        let fingerprint = scores.first().map(|score| score.fingerprint.as_str()).unwrap_or_default();
        self.store.add(scored, fingerprint)
    }

    fn update_progress(&self) {
        self.progress.update(self.store.scored.len() as u64 + self.unscored.count(), &self.stats);
    }
}

impl RowSink for ComparisonSink {
    type Tag = Box<ComparisonItem>;

    fn accept(&mut self, row: ScoredRow<Self::Tag>) -> job::Result<()> {
        let ScoredRow { tag: item, outcomes } = row;
        for outcome in &outcomes {
            self.stats.count(outcome);
        }

        match outcomes.into_iter().collect::<Result<Vec<Score>, _>>() {
            Ok(scores) => self.store_scores(&item, &scores)?,
            Err(failure) => self.unscored.add(BadRow { place: item.place, problem: failure.problem }),
        }

        self.update_progress();
        Ok(())
    }

    fn flush(&mut self) -> job::Result<()> {
        // the store writes each comparison at once
        Ok(())
    }
}
