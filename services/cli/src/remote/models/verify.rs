//! `assay models verify`: scores the conversations of a file with a loaded version, and compares the scores with expected
//! ones in the file, or with those of the served version.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow, ensure};
use checkpoint::HubOptions;
use client::{Client, Score, ScoreFailure};
use gateway::ScoreDifferences;
use job::{ScoreOutcome, ScoredRow, ScoredRows, ScoringJob};
use proto::v1::{self, ComparedConversation, VersionComparison};
use protocol::{Precision, ScoreErrors};
use records::{Rows, Unparsed};

use super::args::{ServedModel, VerifyArgs};
use super::compare;
use super::effects::Trial;
use super::excerpts::RowExcerpts;
use super::expected::{ExpectedColumn, ExpectedRow};
use super::groups::Groups;
use crate::score::{explain_client_error, explain_job_error, row_reader};
use crate::{connection, screen, sources};

/// The generation that stands for the served version in a request.
const SERVED_GENERATION: u64 = 0;
/// The end of each error about known answers. A data set may have its solutions under the same name.
const COLUMN_HINT: &str = "; the known answers are the column `expected`: if it has no scores, rename it";

/// The scores to compare with.
enum ReferenceScores {
    /// Those in the file.
    Expected(ExpectedColumn, Box<dyn Iterator<Item = Unparsed> + Send>),
    /// Those of the served version.
    Served { rows: Box<ScoredRows<RowExcerpts>>, generation: u64 },
}

/// The references of a row.
struct ReferenceRow {
    /// The score of each conversation, or the reason why there is none.
    scores: Vec<Result<f32, String>>,
    /// The fallback rewards in a file, which may stand beside scores.
    fallbacks: Vec<Option<f64>>,
    /// None for known answers that are judged together.
    tolerance: Option<f64>,
}

/// The findings so far.
#[derive(Default)]
struct Verification {
    groups: Groups<Vec<ComparedConversation>>,
    all: ScoreErrors,
    without_tolerance: ScoreErrors,
    /// The largest difference that exceeds its tolerance, and a description of it.
    worst_miss: Option<(f64, String)>,
    failed: u64,
    first_failure: Option<String>,
}

/// Checks the scores. The exit status is 1 if a difference is too large, or if a conversation has no reward.
pub(super) async fn run(target: &ServedModel, generation: u64, args: &VerifyArgs, json: bool) -> Result<ExitCode> {
    let files = sources::files(std::slice::from_ref(&args.file), &HubOptions::default())?;
    let first_row = read_rows(&files).next().with_context(|| format!("{} has no rows", args.file.display()))?;
    let trial = Trial::prepare(target, generation).await?;
    let options = |generation| v1::Options { model: trial.scored_as.clone(), generation, ..v1::Options::default() };

    let mut reference = match first_row.parse().ok().and_then(|row| ExpectedColumn::find(&row, &target.model)) {
        Some(column) => ReferenceScores::Expected(column, Box::new(read_rows(&files))),
        None => {
            let client = connect(target, options(trial.served.unwrap_or(SERVED_GENERATION))).await?;
            let served = trial.served.unwrap_or(client.model().generation);
            ensure!(
                ![served, SERVED_GENERATION].contains(&generation),
                "generation {generation} is served, and the first row of {} has neither `expected` nor `scores`, so there \
                 is nothing to compare: name another generation, or a file from `assay score --with-input`",
                args.file.display()
            );
            ReferenceScores::Served { rows: start_scoring(client, &files, &args.columns)?.into(), generation: served }
        }
    };

    let mut tested = start_scoring(connect(target, options(generation)).await?, &files, &args.columns)?;
    let mut verification = Verification::default();
    let hint =
        if matches!(reference, ReferenceScores::Expected(ExpectedColumn::KnownAnswers, _)) { COLUMN_HINT } else { "" };
    while let Some(row) = tested.next().await.map_err(explain_job_error)? {
        let added = reference.next(args).await.and_then(|expected| verification.add_row(row, expected));
        added.map_err(|error| if hint.is_empty() { error } else { anyhow!("{error:#}{hint}") })?;
    }

    let mut differences = ScoreDifferences::default();
    verification.groups.list.iter().for_each(|group| differences.add_group(group, true));
    let failed = verification.failed;
    let comparison = trial.with_dtypes(VersionComparison {
        generation,
        served: reference.generation(),
        failed,
        ..differences.comparison()
    });
    let text =
        if json { serde_json::to_string_pretty(&comparison)? + "\n" } else { compare::format_comparison(&comparison) };
    screen::print(&text)?;

    let problems = verification.problems();
    problems.iter().for_each(|problem| tracing::error!("{problem}{hint}"));
    if problems.is_empty() && !verification.without_tolerance.is_usual(Precision::Bf16) {
        tracing::warn!("the known answers pass, but differ by more than the usual rounding of bf16");
    }
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(crate::EXIT_SOME_FAILED) })
}

/// Returns the score or the fallback reward, or else the reason why there is neither.
fn reward_of(outcome: &ScoreOutcome) -> Result<f32, String> {
    match outcome {
        Ok(score) => Ok(score.score),
        Err(failure) => failure.substitute.ok_or_else(|| failure.message.clone()),
    }
}

/// Rounds a difference as the table does, unless that would hide it.
fn format_difference(difference: f64) -> String {
    if difference < 0.001 { format!("{difference:.2e}") } else { format!("{difference:.4}") }
}

pub(super) fn read_rows(files: &[PathBuf]) -> impl Iterator<Item = Unparsed> + Send + use<> {
    let files = files.to_vec();
    Rows::chain_files(files.into_iter().map(|file| Rows::open(&file)))
}

/// Connects a client whose calls are no part of a run.
pub(super) async fn connect(target: &ServedModel, request_options: v1::Options) -> Result<Client> {
    let options = client::Options { request_options, is_evaluation: true, ..client::Options::default() };
    Client::connect(target.gateways.endpoints()?, options).await.map_err(explain_client_error)
}

/// Scores the rows of the files, each tagged with its group.
pub(super) fn start_scoring(
    client: Client,
    files: &[PathBuf],
    columns: &[(String, String)],
) -> Result<ScoredRows<RowExcerpts>> {
    let reader = row_reader(&client, columns.to_vec());
    // these scores compare a response only with the others of its row
    let is_relative =
        client.model().keeps_groups || (client.model().compares_responses && client.model().judge.is_empty());
    let rows = read_rows(files).map(move |row| {
        let mut row = RowExcerpts::parse_row(row, &reader);
        if is_relative {
            row.tag.group = None;
        }
        row
    });
    Ok(ScoringJob::new(client, connection::TOO_LONG_HINT).start(rows)?)
}

// === impl Verification ===

impl Verification {
    fn add_row(&mut self, row: ScoredRow<RowExcerpts>, reference: ReferenceRow) -> Result<()> {
        let place = row.tag.place;
        let ReferenceRow { mut scores, fallbacks, tolerance } = reference;
        // a table has as many columns as its longest row needs
        while scores.len() > row.outcomes.len() && scores.pop_if(|score| score.is_err()).is_some() {}
        ensure!(scores.len() == row.outcomes.len(), "{place}: expected {} scores", row.outcomes.len());

        let mut group = Vec::with_capacity(scores.len());
        for ((conversation, outcome), reference) in (0_u32..).zip(&row.outcomes).zip(scores) {
            let (Ok(Score { tokens, .. }) | Err(ScoreFailure { tokens, .. })) = *outcome;
            let is_computed = outcome.as_ref().is_ok_and(|score| !score.is_fallback);
            let fallback = fallbacks.get(conversation as usize).copied().flatten().map(|reward| reward as f32);
            match (reward_of(outcome), reference) {
                // equal fallbacks agree, but prove nothing about the weights
                (Ok(reward), Ok(reference)) if !is_computed && reward == fallback.unwrap_or(reference) => {}
                (Ok(reward), Ok(reference)) => group.push(ComparedConversation {
                    request: place.clone(),
                    conversation,
                    tokens,
                    served: reference,
                    compared: reward,
                    ..ComparedConversation::default()
                }),
                (Err(problem), _) | (_, Err(problem)) => {
                    self.failed += 1;
                    self.first_failure.get_or_insert_with(|| format!("{place}: {problem}"));
                }
            }
        }
        group.iter().for_each(|conversation| self.judge(conversation, tolerance));
        self.groups.of_row(row.tag.group, &row.outcomes).extend(group);
        Ok(())
    }

    fn judge(&mut self, conversation: &ComparedConversation, tolerance: Option<f64>) {
        let ComparedConversation { ref request, served, compared, .. } = *conversation;
        self.all.add(served, compared);
        let Some(tolerance) = tolerance else { return self.without_tolerance.add(served, compared) };

        let difference = (f64::from(compared) - f64::from(served)).abs();
        let is_close = difference <= tolerance;
        if !is_close && self.worst_miss.as_ref().is_none_or(|(worst, _)| difference > *worst) {
            let text = format!(
                "{request}: a score differs by {}, which exceeds the tolerance {tolerance}",
                format_difference(difference)
            );
            self.worst_miss = Some((difference, text));
        }
    }

    /// Returns the reasons why it does not pass.
    fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        match &self.first_failure {
            Some(first) => problems
                .push(format!("conversations without a score to compare: {}; the first is {first}", self.failed)),
            None if self.groups.list.iter().all(Vec::is_empty) => {
                problems.push("the file has no conversation to compare".to_owned())
            }
            None => {}
        }
        if let Some((_, miss)) = &self.worst_miss {
            let hint = if self.all.is_rounding() { "; the rounding of bf16 or int8 can explain that much" } else { "" };
            problems.push(format!("{miss} (--tolerance){hint}"));
        }
        if !self.without_tolerance.is_rounding() {
            let difference = format_difference(self.without_tolerance.largest());
            problems.push(format!(
                "the scores miss the known answers by up to {difference}, which rounding does not explain"
            ));
        }
        problems
    }
}

// === impl ReferenceScores ===

impl ReferenceScores {
    async fn next(&mut self, args: &VerifyArgs) -> Result<ReferenceRow> {
        match self {
            Self::Expected(column, rows) => {
                let row = rows.next().context("the file has changed")?;
                let ExpectedRow { scores, fallbacks, tolerance } = column.read(&row.parse()?)?;
                let or_problem = |score: Option<f64>| Ok(score.ok_or("its expected score is null")? as f32);

                let tolerance = match column {
                    _ if args.typed.contains("tolerance") => Some(args.tolerance),
                    ExpectedColumn::KnownAnswers => tolerance,
                    _ => tolerance.or(Some(args.tolerance)),
                };
                Ok(ReferenceRow { scores: scores.into_iter().map(or_problem).collect(), fallbacks, tolerance })
            }
            Self::Served { rows, .. } => {
                let row = rows.next().await.map_err(explain_job_error)?.context("the file has changed")?;
                let scores = row.outcomes.iter().map(reward_of);
                Ok(ReferenceRow { scores: scores.collect(), fallbacks: Vec::new(), tolerance: Some(args.tolerance) })
            }
        }
    }

    /// Returns the generation that has computed the scores; 0 if none has.
    fn generation(&self) -> u64 {
        match self {
            Self::Expected(..) => 0,
            Self::Served { generation, .. } => *generation,
        }
    }
}
