//! `assay score`: scores the conversations of files or a pipe. The scores come from a remote gateway, or from a gateway
//! with one replica in this process. A thread reads rows, the client sends them, and the results are written in the
//! order of the input.

mod answers;
pub(crate) mod args;
pub(crate) mod convert;
mod files;
pub(crate) mod lines;
mod local_cluster;
mod output;
pub(crate) mod report;
mod scorer;

use std::collections::BTreeSet;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use client::{Error, ItemAnswer, Score, ScoreFailure, Scores, WorkItem};
use model::Output;
use prompt::ColumnNames;
use proto::v1;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use self::answers::ResultWriter;
use self::args::Score as Args;
use self::files::{Files, ReadyRun};
use self::lines::{InputRow, ItemFailure, ParsedRow};
use self::output::Ending;
use self::report::{Progress, ReadProgress, ScoreStats};
pub(crate) use self::scorer::ScorerPlan;
use crate::connection;

/// Number of items to read ahead of the client. It is small, because rows may be large.
const LINES_AHEAD: usize = 8;
/// Maximum number of fingerprints to record.
const MOST_FINGERPRINTS: usize = 16;

/// A row and its number of items. It is sent with the first item; the other items have None.
pub(crate) type RowToken = Option<(InputRow, usize)>;

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<ExitCode> {
    let runtime = connection::runtime()?;
    let outcome = runtime.block_on(score(args));
    // do not wait for the reader thread, which may block on a pipe
    runtime.shutdown_background();
    outcome
}

async fn score(args: &Args) -> Result<ExitCode> {
    let start = Instant::now();
    // find all errors of the call before anything is loaded, connected or overwritten
    let wanted = args.output_kind.into();
    let plan = ScorerPlan::new(&args.scorer, wanted)?.with_options(args.normalize, args.step_token.as_deref());
    let files = Files::open(args)?;
    let (client, mut scorer) = plan.connect().await?;
    let progress = Progress::beside(&args.output, files.bytes);
    let ReadyRun { rows, output, stats: stats_file, done, ending } = files.begin(args, client.model())?;
    let stats = ScoreStats {
        load_seconds: start.elapsed().as_secs_f64(),
        fingerprint: client.model().fingerprint.clone(),
        resent: scorer.is_remote().then_some(0),
        ..ScoreStats::default()
    };
    let names = ColumnNames(args.columns.clone());
    let reading = Arc::new(ReadProgress::default());
    let read = Arc::clone(&reading);
    let work = rows.flat_map(move |(row, position)| {
        let text = read.read(position, row.text().map_or(0, <[u8]>::len));
        work(ParsedRow::read(row, &names, text))
    });
    let scores = client.score(read_ahead(work)?);
    let answers = ResultWriter::new(output, done.first_failure).with_features(wanted == Output::Features);
    let (fingerprints, start) = (BTreeSet::new(), Instant::now());
    let (longer, output) = (scorer.longer(), args.output.display().to_string());
    let mut run = ScoreRun {
        scores,
        answers,
        output,
        collector: RowCollector::default(),
        longer,
        fingerprints,
        stats,
        progress,
        reading,
        rows: done.rows,
    };
    let stopped = || format!("{}: stopped", args.input[0].display());
    let outcome = tokio::select! {
        outcome = run.all(stopped) => outcome,
        error = scorer.failed() => Err(error.context(stopped())),
    };
    run.stats.finish(start.elapsed(), &done.stats);
    match outcome {
        Ok(()) => run.progress.sum_up(run.rows, &run.stats),
        Err(_) => run.progress.finish(),
    }
    if let Some((steps, tokens)) = scorer.computed() {
        (run.stats.steps, run.stats.computed_tokens) = (Some(steps), tokens);
    }
    // after a failure this might wait forever
    if outcome.is_ok() {
        scorer.leave().await;
        ending.map_or(Ok(()), Ending::finish)?;
    }
    report::close(outcome, &run.stats, stats_file, run.answers.first_failure())
}

/// Converts a row to items of work.
pub(crate) fn work(parsed: ParsedRow) -> impl Iterator<Item = WorkItem<RowToken>> {
    let ParsedRow { line, inputs, step_positions } = parsed;
    let inputs: Vec<_> = inputs.into_iter().map(convert::items).collect();
    let items = inputs.iter().map(ExactSizeIterator::len).sum::<usize>();
    let mut line = Some((line, items.max(1)));
    let none = (items == 0).then(|| WorkItem::none(line.take()));
    let item = move |item| WorkItem::new(line.take(), v1::Item { step_positions: step_positions.clone(), ..item });
    none.into_iter().chain(inputs.into_iter().flatten().map(item))
}

/// Runs an iterator on a thread of its own. Nothing waits for the thread, because after an error it may still block on
/// a pipe.
pub(crate) fn read_ahead<T: Send + 'static>(
    mut work: impl Iterator<Item = WorkItem<T>> + Send + 'static,
) -> Result<ReceiverStream<WorkItem<T>>> {
    let (sender, inbox) = mpsc::channel(LINES_AHEAD);
    let read = AssertUnwindSafe(move || work.try_for_each(|work| sender.blocking_send(work)));
    let read = move || {
        // exit, because the rows read so far would look like the complete input
        if catch_unwind(read).is_err() {
            std::process::exit(crate::WRONG_CALL.into());
        }
    };
    std::thread::Builder::new().name("reader".to_owned()).spawn(read).context("cannot start the reader's thread")?;
    Ok(ReceiverStream::new(inbox))
}

/// A running `assay score`.
struct ScoreRun {
    scores: Scores<RowToken>,
    answers: ResultWriter<files::ScoreWriter>,
    /// Name of the output in errors.
    output: String,
    collector: RowCollector,
    /// The hint for a conversation that is too long.
    longer: &'static str,
    fingerprints: BTreeSet<String>,
    stats: ScoreStats,
    progress: Progress,
    reading: Arc<ReadProgress>,
    /// Number of rows that have been written.
    rows: usize,
}

/// Puts the results of a row's items together.
#[derive(Default)]
pub(crate) struct RowCollector(Option<PartialRow>);

/// A row with incomplete results.
struct PartialRow {
    line: InputRow,
    /// Number of items without a response.
    items: usize,
    results: Vec<Result<Score, ScoreFailure>>,
}

/// Returns an outcome for each conversation of a row. `longer` is the hint for one that is too long.
pub(crate) fn outcomes(
    line: &mut InputRow,
    results: Vec<Result<Score, ScoreFailure>>,
    longer: &str,
) -> Vec<Result<Score, ItemFailure>> {
    let mut results = results.into_iter();
    let outcome = |item| match item {
        Ok(()) => match results.next() {
            Some(result) => result.map_err(|failure| convert::failure(failure, longer)),
            None => Err(ItemFailure::new("the group has no responses")),
        },
        Err(failure) => Err(failure),
    };
    mem::take(&mut line.items).into_iter().map(outcome).collect()
}

// === impl RowCollector ===

impl RowCollector {
    /// Adds the answer of the next item. Returns the row if it is complete.
    pub(crate) fn add(&mut self, answer: ItemAnswer<RowToken>) -> Option<(InputRow, Vec<Result<Score, ScoreFailure>>)> {
        if let Some((line, items)) = answer.token {
            self.0 = Some(PartialRow { line, items, results: Vec::new() });
        }
        let open = self.0.as_mut()?;
        open.results.extend(answer.results);
        open.items -= 1;
        let PartialRow { line, results, .. } = self.0.take_if(|open| open.items == 0)?;
        Some((line, results))
    }
}

// === impl ScoreRun ===

impl ScoreRun {
    /// Writes rows until all are done. `stopped` describes the error if the client fails.
    async fn all(&mut self, stopped: impl Fn() -> String) -> Result<()> {
        loop {
            let answer = match self.scores.ready() {
                Some(answer) => answer,
                None => {
                    // flush before waiting, because someone may read the output as it grows
                    self.answers.flush().with_context(|| self.unwritten())?;
                    match self.scores.next().await {
                        Some(answer) => answer.map_err(explained).with_context(&stopped)?,
                        None => return Ok(()),
                    }
                }
            };
            if let Some((line, results)) = self.collector.add(answer) {
                self.write(line, results)?;
            }
        }
    }

    fn write(&mut self, mut line: InputRow, results: Vec<Result<Score, ScoreFailure>>) -> Result<()> {
        let outcomes = outcomes(&mut line, results, self.longer);
        self.count(&outcomes);
        self.rows += 1;
        self.progress.show(self.reading.position(line.position), &self.stats);
        self.answers.write(line, &outcomes).with_context(|| self.unwritten())
    }

    /// Describes a failure to write.
    fn unwritten(&self) -> String {
        format!("cannot write {}", self.output)
    }

    fn count(&mut self, outcomes: &[Result<Score, ItemFailure>]) {
        if let Some(resent) = &mut self.stats.resent {
            *resent = self.scores.resent();
        }
        for outcome in outcomes {
            self.stats.count(outcome);
            if let Ok(score) = outcome {
                self.computed_by(&score.fingerprint);
            }
        }
    }

    /// Records the fingerprint of a score and warns if it is a new one. Scores with different fingerprints are not
    /// comparable bit by bit.
    fn computed_by(&mut self, fingerprint: &str) {
        if self.fingerprints.contains(fingerprint) || self.fingerprints.len() >= MOST_FINGERPRINTS {
            return;
        }
        self.fingerprints.insert(fingerprint.to_owned());
        if self.fingerprints.len() > 1 {
            tracing::warn!(fingerprint, "the gateway has started serving another version of the model");
        }
        self.stats.fingerprint = self.fingerprints.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    }
}

/// Converts a client error, and adds a hint for the command line.
pub(crate) fn explained(error: Error) -> anyhow::Error {
    let hint = match &error {
        Error::Model { .. } => "; --model names it".to_owned(),
        Error::Length { .. } => "; lower --max-length".to_owned(),
        Error::Unreachable { endpoint, .. } => {
            format!(": {} --retry-for tries longer", connection::unreachable_hint(endpoint))
        }
        Error::NoReplica { endpoints, .. } => {
            format!(
                ": run `assay status --endpoint {}` for the cause, or raise --retry-for to wait longer",
                endpoints.join(",")
            )
        }
        Error::Output { .. } => "; set --output-kind to the output that is served".to_owned(),
        Error::Version { .. } => {
            ": score the rest separately, score everything again, or pass --mixed-versions to continue".to_owned()
        }
        Error::Unsupported { option, .. } => format!(": leave out --{}", option.replace('_', "-")),
        Error::NoEndpoint | Error::Refused { .. } => String::new(),
    };
    anyhow::anyhow!("{error}{hint}")
}
