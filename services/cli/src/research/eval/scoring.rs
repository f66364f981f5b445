//! Scores the comparisons of a benchmark that have no scores yet.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use client::{Client, Score, ScoreFailure, Scores, WorkItem};
use evaluate::{Benchmark, ComparisonItem};
use model::Output;
use proto::v1::Tokenized;
use records::{BadRow, BadRows};

use super::args::Eval;
use super::data::{Data, Survey};
use super::store::{Header, Store};
use crate::args::ScorerArgs;
use crate::score::report::{Progress, ScoreStats};
use crate::score::{ScorerPlan, convert, explained, read_ahead};

/// A comparison that is being scored. It is sent with its first item; the other items have None.
type ComparisonToken = Option<Box<ComparisonItem>>;

/// A running evaluation.
struct EvalRun<'a> {
    scores: Scores<ComparisonToken>,
    store: &'a mut Store,
    open: Option<PartialComparison>,
    longer: &'static str,
    failed: BadRows,
    stats: ScoreStats,
    progress: Progress,
}

/// A comparison with incomplete scores.
struct PartialComparison {
    item: Box<ComparisonItem>,
    /// The results received so far.
    results: Vec<Result<Score, ScoreFailure>>,
}

/// Scores the comparisons that the store lacks. Returns the rows that could not be scored.
pub(super) async fn score(args: &Eval, data: &Data, survey: &Survey, store: &mut Store) -> Result<BadRows> {
    let scorer = with_benchmark_limits(&args.scorer, data.benchmark)?;
    let plan = ScorerPlan::new(&scorer, Output::Score)?;
    let (sources, dtype) = (data.sources()?, plan.dtype());
    let (client, mut computing) = plan.connect().await?;
    let (model, limits) = (client.model(), &scorer.limits);
    store.renew(model);
    store.begin(Header {
        benchmark: data.benchmark.name.to_owned(),
        data: sources,
        // a folder is identified by its name, a model of the hub also by its owner
        model: scorer.model.clone().filter(|it| !Path::new(it).is_dir()).unwrap_or_else(|| model.name.clone()),
        fingerprint: model.fingerprint.clone(),
        dtype,
        bos: bos(&client, data).await?,
        max_length: limits.max_length.map_or(model.max_length, |most| u32::try_from(most.get()).unwrap_or(u32::MAX)),
        truncate: limits.truncation(),
        strict_special_tokens: limits.strict_special_tokens,
    })?;
    let done: BTreeSet<u64> = store.scored.keys().copied().collect();
    // the survey has reported unreadable rows
    let items = data.items().flatten().filter(move |item| !done.contains(&item.number));
    let scores = client.score(read_ahead(items.flat_map(work))?);
    let (progress, longer) = (Progress::beside(Path::new(""), Some(survey.items)), computing.longer());
    let (failed, stats) = (BadRows::default(), ScoreStats::default());
    let mut run = EvalRun { scores, store, open: None, longer, failed, stats, progress };
    let outcome = tokio::select! {
        outcome = run.all() => outcome,
        error = computing.failed() => Err(error),
    };
    run.progress.finish();
    outcome.with_context(|| match args.output {
        Some(_) => "stopped; run the same command to resume",
        None => "stopped; use --output to make a run resumable",
    })?;
    let failed = run.failed;
    computing.leave().await;
    Ok(failed)
}

/// Applies the benchmark's limits, unless flags set others.
fn with_benchmark_limits(said: &ScorerArgs, benchmark: &Benchmark) -> Result<ScorerArgs> {
    ensure!(!said.remote.mixed_versions, "--mixed-versions: scores of two versions cannot be compared");
    let mut scorer = said.clone();
    scorer.limits.max_length = scorer.limits.max_length.or(benchmark.max_length);
    scorer.limits.truncate = scorer.limits.truncate.or(Some(benchmark.truncate.into()));
    Ok(scorer)
}

/// Returns the handling of the BOS token in the first conversation.
async fn bos(client: &Client, data: &Data) -> Result<String> {
    let first = data.items().flatten().next();
    let input = first.and_then(|item| item.comparison.inputs().into_iter().next());
    let input = input.and_then(|input| convert::items(input).next());
    let shown = client.tokenize(input.into_iter().collect()).await.map_err(explained)?;
    let bos = shown.first().and_then(|item| item.conversations.first()).map(Tokenized::bos);
    Ok(bos.unwrap_or_default().word())
}

/// Converts a comparison to items of the protocol.
fn work(item: ComparisonItem) -> impl Iterator<Item = WorkItem<ComparisonToken>> {
    let inputs = item.comparison.inputs();
    let mut item = Some(Box::new(item));
    inputs.into_iter().flat_map(convert::items).map(move |part| WorkItem::new(item.take(), part))
}

// === impl EvalRun ===

impl EvalRun<'_> {
    /// Stores scores until all have arrived.
    async fn all(&mut self) -> Result<()> {
        self.progress.show(self.store.scored.len() as u64, &self.stats);
        while let Some(answer) = self.scores.next().await {
            let answer = answer.map_err(explained)?;
            if let Some(item) = answer.token {
                self.open = Some(PartialComparison { item, results: Vec::new() });
            }
            let Some(open) = &mut self.open else { continue };
            open.results.extend(answer.results);
            if open.results.len() >= open.item.comparison.responses.len()
                && let Some(PartialComparison { item, results }) = self.open.take()
            {
                self.keep(&item, results)?;
            }
        }
        Ok(())
    }

    fn keep(&mut self, item: &ComparisonItem, results: Vec<Result<Score, ScoreFailure>>) -> Result<()> {
        let results =
            results.into_iter().map(|result| result.map_err(|failure| convert::failure(failure, self.longer)));
        let results: Vec<_> = results.collect();
        results.iter().for_each(|result| self.stats.count(result));
        match results.into_iter().collect::<Result<Vec<Score>, _>>() {
            Ok(scores) => {
                let mut scored = item.scored(scores.iter().map(|score| f64::from(score.score)).collect());
                scored.tokens = scores.iter().map(|score| score.tokens).collect();
                scored.truncated = scores.iter().filter(|score| score.truncated_from.is_some()).count();
                let fingerprint = scores.first().map(|score| score.fingerprint.as_str()).unwrap_or_default();
                self.store.add(scored, fingerprint)?;
            }
            Err(failure) => {
                self.failed.add(BadRow { place: item.place.clone(), problem: failure.problem });
            }
        }
        self.progress.show(self.store.scored.len() as u64 + self.failed.count(), &self.stats);
        Ok(())
    }
}
