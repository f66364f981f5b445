//! The scoring job. A thread reads rows and splits them into items, the client sends those, and the answers are put
//! together into rows again.

#![expect(clippy::result_large_err, reason = "a failure is smaller than the score that it replaces")]

use std::thread::{self, JoinHandle};

use client::{Client, ItemAnswer, Score, ScoreFailure, Scores, WorkItem};
use conversation::{Guess, GuessLog, ItemErrorKind, Named, TextKind, Unread};
use proto::v1;
use reward::{Readers, RewardOptions};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::columns::ItemColumns;
use crate::error::{Error, Result};
use crate::items::{to_items, to_row_failure};
use crate::lowest::SplitGroup;
use crate::row::{JobRow, ScoreOutcome, ScoredRow};
use crate::sample::warn_of_other_options;

/// Maximum number of items that are read ahead of the client. It is small, because rows may be large.
const MAX_READ_AHEAD: usize = 8;

/// A job that scores rows with a connected client.
pub struct ScoringJob {
    client: Client,
    too_long_hint: &'static str,
}

/// The receiver of a job's results.
pub trait RowSink {
    /// The tag of the rows.
    type Tag;

    /// Takes the readers of the job so far, before any row that a new one has read.
    ///
    /// # Errors
    /// If they cannot be stored. This ends the job.
    fn record_readers(&mut self, _readers: &Readers) -> Result<()> {
        Ok(())
    }

    /// Takes the next row, in the order of the input.
    ///
    /// # Errors
    /// If the row cannot be stored. This ends the job.
    fn accept(&mut self, row: ScoredRow<Self::Tag>) -> Result<()>;

    /// Writes buffered rows. The job calls it before each wait, and before it ends.
    ///
    /// # Errors
    /// If the rows cannot be stored. This ends the job.
    fn flush(&mut self) -> Result<()>;
}

/// The facts of a finished job that its rows do not show.
#[derive(Debug, Clone, Copy)]
pub struct JobSummary {
    /// Number of items that were sent to a gateway again.
    pub resent: u64,
}

/// The results of a running job, in the order of its rows.
pub struct ScoredRows<T> {
    /// The answers to the items. The first item of a row carries the row as its token.
    answers: Scores<Option<PendingRow<T>>>,
    /// The row whose items are being answered.
    current: Option<PendingRow<T>>,
    reader: Option<JoinHandle<()>>,
    guess_log: GuessLog,
    /// The fingerprint at the start of the job; empty if no replica was ready.
    fingerprint: String,
    too_long_hint: &'static str,
}

/// A row with unanswered items.
struct PendingRow<T> {
    tag: T,
    conversations: Vec<Result<(), ScoreFailure>>,
    /// True if the row has several items, or invalid conversations that are not sent.
    is_split: bool,
    /// True if the model is known to compare the responses. For a row with a rubric, only the verdicts tell.
    is_compared: bool,
    group: Option<SplitGroup>,
    unanswered_items: usize,
    /// The results of the valid conversations so far.
    results: Vec<Result<Score, ScoreFailure>>,
}

// === impl ScoringJob ===

impl ScoringJob {
    /// Creates a job. `too_long_hint` is added to the failure of each conversation that is too long.
    pub fn new(client: Client, too_long_hint: &'static str) -> Self {
        let is_fixed = client.model().fixed_options.contains_key("max_length");
        let too_long_hint = if is_fixed { "the reward's file sets this max_length" } else { too_long_hint };
        Self { client, too_long_hint }
    }

    /// Scores all rows, and passes their results to `sink`.
    ///
    /// # Errors
    /// If the client or the sink fails.
    pub async fn run<T: Send + 'static>(
        self,
        rows: impl Iterator<Item = JobRow<T>> + Send + 'static,
        sink: &mut impl RowSink<Tag = T>,
    ) -> Result<JobSummary> {
        let mut scored_rows = self.start(rows)?;

        loop {
            while let Some(row) = scored_rows.try_next()? {
                sink.accept(row)?;
            }

            // someone may read the output as it grows, and wait for it before they send more rows
            sink.flush()?;
            let Some(row) = scored_rows.next().await? else {
                return Ok(JobSummary { resent: scored_rows.answers.resent() });
            };
            // the client changes its gateway only during that wait
            sink.record_readers(scored_rows.answers.readers())?;
            sink.accept(row)?;
        }
    }

    /// Starts to score rows, for a caller that pulls the results itself.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn start<T: Send + 'static>(
        self,
        rows: impl Iterator<Item = JobRow<T>> + Send + 'static,
    ) -> Result<ScoredRows<T>> {
        let (sender, receiver) = mpsc::channel(MAX_READ_AHEAD);
        let model = self.client.model().clone();
        let options = self.client.reward_options().clone();
        let read_rows = move || {
            for row in rows {
                if let Some(source) = &row.source {
                    warn_of_other_options(source, &options);
                }
                for work in to_work(row, &model, &options) {
                    if sender.blocking_send(work).is_err() {
                        return;
                    }
                }
            }
        };
        let reader = thread::Builder::new().name("reader".to_owned()).spawn(read_rows).map_err(Error::StartReader)?;

        Ok(ScoredRows {
            fingerprint: self.client.model().fingerprint.clone(),
            answers: self.client.score(ReceiverStream::new(receiver)),
            current: None,
            reader: Some(reader),
            guess_log: GuessLog::default(),
            too_long_hint: self.too_long_hint,
        })
    }
}

/// Splits a row into work for the client.
fn to_work<T>(
    row: JobRow<T>,
    model: &v1::Model,
    options: &RewardOptions,
) -> impl Iterator<Item = WorkItem<Option<PendingRow<T>>>> + use<T> {
    let JobRow { tag, conversations, inputs, step_positions, rubric, unread, source } = row;
    let is_sent: Vec<_> = conversations.iter().map(Result::is_ok).collect();
    let mut columns = ItemColumns::new(source.as_ref(), &rubric, model, &is_sent);
    drop(source);

    let group = SplitGroup::new(&inputs, &is_sent, options);
    let items_by_input: Vec<_> = inputs.into_iter().map(to_items).collect();
    let item_count: usize = items_by_input.iter().map(ExactSizeIterator::len).sum();
    let mut token = Some(PendingRow {
        tag,
        is_split: item_count > 1 || conversations.iter().any(Result::is_err),
        is_compared: model.compares_responses && rubric.is_empty(),
        conversations,
        group,
        unanswered_items: item_count.max(1),
        results: Vec::new(),
    });

    // a row without valid conversations still goes through the client, which keeps its place in the order
    let placeholder = (item_count == 0).then(|| WorkItem::none(token.take()));
    let work = items_by_input.into_iter().flatten().map(move |item| {
        let item = v1::Item {
            step_positions: step_positions.clone(),
            rubric: rubric.clone(),
            columns: columns.take(&item),
            unread: unread.to_string(),
            ..item
        };
        WorkItem::new(token.take(), item)
    });

    placeholder.into_iter().chain(work)
}

// === impl ScoredRows ===

impl<T> ScoredRows<T> {
    /// Waits for the next row. Returns `None` after the last one.
    ///
    /// # Errors
    /// If the client fails, or the rows cannot be read to their end.
    pub async fn next(&mut self) -> Result<Option<ScoredRow<T>>> {
        while let Some(answer) = self.answers.next().await {
            // after an error the reader may still block on a pipe, so it must never be joined
            let answer = answer.inspect_err(|_| self.reader = None)?;
            if let Some(row) = self.add_answer(answer)? {
                return Ok(Some(row));
            }
        }

        // a panic closes the channel too, and would make the rows so far look like the whole input
        if let Some(reader) = self.reader.take() {
            reader.join().map_err(|_| Error::ReaderPanicked)?;
        }
        Ok(None)
    }

    /// Returns the next row if all its answers have arrived.
    fn try_next(&mut self) -> Result<Option<ScoredRow<T>>> {
        while let Some(answer) = self.answers.ready() {
            if let Some(row) = self.add_answer(answer)? {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Adds the answer to the next item. Returns its row if that is now complete.
    fn add_answer(&mut self, answer: ItemAnswer<Option<PendingRow<T>>>) -> Result<Option<ScoredRow<T>>> {
        let mut failures = answer.results.iter().filter_map(|result| result.as_ref().err());
        if let Some(failure) = failures.find(|failure| failure.code == v1::ProblemCode::NoEncoderInput) {
            self.reader = None;
            return Err(Error::Unreadable(failure.message.clone()));
        }
        if answer.token.is_some() {
            self.current = answer.token;
        }

        let unread_names = answer.results.iter().flatten().flat_map(|score| &score.unread);
        unread_names.filter_map(|name| TextKind::from_name(name)).collect::<Unread>().warn_once();
        let guess_names = answer.results.iter().flatten().flat_map(|score| &score.guesses);
        self.guess_log.warn(guess_names.filter_map(|name| Guess::from_name(name)).collect());

        let Some(row) = self.current.as_mut() else { return Ok(None) };
        row.results.extend(answer.results);
        row.unanswered_items -= 1;

        let Some(complete) = self.current.take_if(|row| row.unanswered_items == 0) else { return Ok(None) };
        let mut row = complete.finish(self.too_long_hint);
        score_by_fallback(&mut row.outcomes, &self.fingerprint);
        Ok(Some(row))
    }
}

// === impl PendingRow ===

impl<T> PendingRow<T> {
    /// Puts the results of the valid conversations between the failures of the invalid ones.
    fn finish(self, too_long_hint: &str) -> ScoredRow<T> {
        // scores against some of the other responses would look like scores against all
        let is_incomplete = self.is_split && (self.is_compared || self.results.iter().any(has_pair_verdict));

        let mut results = self.results.into_iter();
        let outcomes = self.conversations.into_iter().map(|validity| {
            validity?;
            if is_incomplete {
                let problem = format!("{}, and together they may have at most 4 MB", ItemErrorKind::IncompleteGroup);
                return Err(ScoreFailure::invalid(problem));
            }
            let result = results.next().ok_or_else(|| ScoreFailure::invalid("the group has no responses"))?;
            result.map_err(|failure| to_row_failure(failure, too_long_hint))
        });

        let mut outcomes = Vec::from_iter(outcomes);
        if let Some(group) = &self.group {
            group.substitute(&mut outcomes);
        }
        ScoredRow { tag: self.tag, outcomes }
    }
}

/// Gives responses without an answer their fallback reward as a score. They are failures so far if only another item of
/// their split group has a score.
fn score_by_fallback(outcomes: &mut [ScoreOutcome], known_fingerprint: &str) {
    let fingerprint = outcomes.iter().flatten().next().map_or(known_fingerprint, |score| &score.fingerprint).to_owned();
    for outcome in outcomes {
        if let Err(failure) = outcome
            && let (Some(score), v1::ProblemCode::NoAnswer) = (failure.substitute, failure.code)
            && !fingerprint.is_empty()
        {
            let ScoreFailure { tokens, criteria, generated_tokens, critiques, part_scores, guesses, .. } =
                failure.clone();
            let facts =
                Score { tokens, criteria, generated_tokens, critiques, part_scores, guesses, ..Score::default() };
            *outcome = Ok(Score { score, is_fallback: true, fingerprint: fingerprint.clone(), ..facts });
        }
    }
}

/// Returns true if a judge has compared the response with others.
fn has_pair_verdict(result: &Result<Score, ScoreFailure>) -> bool {
    let verdicts = result.as_ref().map_or_else(|failure| &failure.criteria, |score| &score.criteria);
    verdicts.iter().any(|verdict| verdict.disagreement.is_some())
}
