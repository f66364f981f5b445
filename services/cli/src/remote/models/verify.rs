//! `assay models verify`: scores the conversations of a file with a loaded version, and compares the scores with expected
//! ones in the file, or with those of the served version.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use checkpoint::HubOptions;
use client::Client;
use gateway::ScoreDifferences;
use job::{InputRow, ScoredRow, ScoredRows, ScoringJob};
use proto::v1::{self, ComparedConversation, VersionComparison};
use protocol::ScoreErrors;
use records::{Rows, Unparsed};

use super::args::{ServedModel, VerifyArgs};
use super::compare;
use super::effects::Trial;
use crate::score::{explain_client_error, explain_job_error, row_reader};
use crate::{connection, screen, sources};

/// The column with expected scores.
const EXPECTED_COLUMN: &str = "scores";
/// The generation that stands for the served version in a request.
const SERVED_GENERATION: u64 = 0;

/// The scores to compare with.
enum ReferenceScores {
    /// Those in the file.
    Expected(Box<dyn Iterator<Item = Unparsed> + Send>),
    /// Those of the served version.
    Served {
        rows: Box<ScoredRows<InputRow>>,
        /// The generation that has computed the latest scores.
        generation: u64,
    },
}

/// The score of a conversation to compare with, or the reason why there is none.
type ReferenceScore = Result<f32, String>;

/// Checks the scores. The exit status is 1 if a difference is too large, or if a conversation has no score.
pub(super) async fn run(target: &ServedModel, generation: u64, args: &VerifyArgs, json: bool) -> Result<ExitCode> {
    let files = sources::files(std::slice::from_ref(&args.file), &HubOptions::default())?;
    let first_row = read_rows(&files).next().with_context(|| format!("{} has no rows", args.file.display()))?;
    let has_expected = first_row.parse().is_ok_and(|row| row.columns().any(|column| column == EXPECTED_COLUMN));

    let Trial { scored_as, .. } = Trial::prepare(target, generation).await?;
    let options = |generation| v1::Options { model: scored_as.clone(), generation, ..v1::Options::default() };
    let mut tested = start_scoring(connect(target, options(generation)).await?, &files, args)?;
    let mut reference = if has_expected {
        ReferenceScores::Expected(Box::new(read_rows(&files)))
    } else {
        let rows = Box::new(start_scoring(connect(target, options(SERVED_GENERATION)).await?, &files, args)?);
        ReferenceScores::Served { rows, generation: 0 }
    };

    let mut differences = ScoreDifferences::default();
    let mut errors = ScoreErrors::default();
    let mut failures = Vec::new();
    while let Some(row) = tested.next().await.map_err(explain_job_error)? {
        let group = compare_row(row, reference.next().await?, &mut failures)?;
        group.iter().for_each(|conversation| errors.add(conversation.served, conversation.compared));
        differences.add(group, true);
    }

    let failed = failures.len() as u64;
    let comparison =
        VersionComparison { generation, served: reference.generation(), failed, ..differences.comparison() };
    let text =
        if json { serde_json::to_string_pretty(&comparison)? + "\n" } else { compare::format_comparison(&comparison) };
    screen::print(&text)?;

    if let Some(first) = failures.first() {
        tracing::error!("conversations without a score to compare: {failed}; the first is {first}");
    }
    let is_close = comparison.greatest <= args.tolerance;
    if !is_close {
        let difference = format_difference(comparison.greatest);
        let cause = if errors.is_rounding() { "within" } else { "beyond" };
        tracing::error!(
            "a score differs by {difference}, which exceeds --tolerance {}; the differences are {cause} what known \
             answers allow for the rounding of bf16",
            args.tolerance
        );
    }
    Ok(if is_close && failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(crate::EXIT_SOME_FAILED) })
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

fn start_scoring(client: Client, files: &[PathBuf], args: &VerifyArgs) -> Result<ScoredRows<InputRow>> {
    let reader = row_reader(&client, args.columns.clone());
    let rows = read_rows(files).map(move |row| job::parse_row(row, &reader));
    Ok(ScoringJob::new(client, connection::TOO_LONG_HINT).start(rows)?)
}

/// Pairs the scores of a row with their references. Conversations that lack one of the two are added to `failures`.
fn compare_row(
    row: ScoredRow<InputRow>,
    references: Vec<ReferenceScore>,
    failures: &mut Vec<String>,
) -> Result<Vec<ComparedConversation>> {
    let place = row.tag.place;
    ensure!(references.len() == row.outcomes.len(), "{place}: expected {} scores", row.outcomes.len());

    let mut group = Vec::with_capacity(references.len());
    for ((conversation, outcome), reference) in (0..).zip(row.outcomes).zip(references) {
        match (outcome, reference) {
            (Ok(score), Ok(reference)) => group.push(ComparedConversation {
                request: place.to_string(),
                conversation,
                tokens: score.tokens,
                served: reference,
                compared: score.score,
                ..ComparedConversation::default()
            }),
            (Err(failure), _) => failures.push(format!("{place}: {}", failure.problem)),
            (_, Err(problem)) => failures.push(format!("{place}: {problem}")),
        }
    }
    Ok(group)
}

// === impl ReferenceScores ===

impl ReferenceScores {
    /// Returns the scores of the next row.
    async fn next(&mut self) -> Result<Vec<ReferenceScore>> {
        match self {
            Self::Expected(rows) => {
                let row = rows.next().context("the file has changed")?;
                let scores: Vec<Option<f32>> = row.parse()?.require(EXPECTED_COLUMN)?;

                let or_problem = |score: Option<f32>| score.ok_or_else(|| "its expected score is null".to_owned());
                Ok(scores.into_iter().map(or_problem).collect())
            }
            Self::Served { rows, generation } => {
                let row = rows.next().await.map_err(explain_job_error)?.context("the file has changed")?;
                if let Some(latest) = row.outcomes.iter().flatten().map(|score| score.generation).max() {
                    *generation = latest;
                }

                let scores = row.outcomes.into_iter().map(|outcome| match outcome {
                    Ok(score) => Ok(score.score),
                    Err(failure) => Err(failure.problem),
                });
                Ok(scores.collect())
            }
        }
    }

    /// Returns the generation that has computed the scores; 0 if none has.
    fn generation(&self) -> u64 {
        match self {
            Self::Expected(_) => 0,
            Self::Served { generation, .. } => *generation,
        }
    }
}
