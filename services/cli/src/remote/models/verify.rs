//! `assay models verify`: scores the conversations of a file with a loaded version, and compares the scores with expected
//! ones in the file, or with those of the served version.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use checkpoint::HubOptions;
use client::{Client, Score, Scores};
use gateway::ScoreDifferences;
use prompt::ColumnNames;
use proto::v1::{self, ComparedConversation, VersionComparison};
use records::{Rows, Unparsed};

use super::args::{ServedModel, VerifyArgs};
use super::compare;
use crate::score::lines::{InputRow, ItemFailure, ParsedRow};
use crate::score::{RowCollector, RowToken, explained, outcomes, read_ahead, work};
use crate::{connection, screen, sources};

/// The column with expected scores.
const EXPECTED: &str = "scores";

/// The scores of rows, in their order.
struct RowScores {
    scores: Scores<RowToken>,
    collector: RowCollector,
}

/// The scores to compare with.
enum ReferenceScores {
    /// Those in the file.
    Expected(Box<dyn Iterator<Item = Unparsed> + Send>),
    /// Those of the served version.
    Served(Box<RowScores>),
}

/// A row with an outcome for each conversation.
type RowOutcomes = (InputRow, Vec<Result<Score, ItemFailure>>);

/// Checks the scores. The exit status is 1 if a difference is too large, or if a conversation has no score.
pub(super) async fn run(at: &ServedModel, generation: u64, args: &VerifyArgs, json: bool) -> Result<ExitCode> {
    let files = sources::files(std::slice::from_ref(&args.file), &HubOptions::default())?;
    let first = rows(&files).next().with_context(|| format!("{} has no rows", args.file.display()))?;
    let is_expected = first.parse().is_ok_and(|row| row.columns().any(|column| column == EXPECTED));
    let mut tested = RowScores::start(at, generation, &files, args).await?;
    let mut reference = match is_expected {
        true => ReferenceScores::Expected(Box::new(rows(&files))),
        false => ReferenceScores::Served(Box::new(RowScores::start(at, 0, &files, args).await?)),
    };
    let (mut differences, mut failures, mut served) = (ScoreDifferences::default(), Vec::new(), 0);
    while let Some((line, outcomes)) = tested.next().await? {
        let others = reference.next(&mut served).await?;
        ensure!(others.len() == outcomes.len(), "{}: expected {} scores", line.place, outcomes.len());
        let mut group = Vec::with_capacity(outcomes.len());
        for ((conversation, outcome), other) in (0..).zip(outcomes).zip(others) {
            match (outcome, other) {
                (Ok(score), Ok(other)) => group.push(ComparedConversation {
                    request: line.place.to_string(),
                    conversation,
                    tokens: score.tokens,
                    served: other,
                    compared: score.score,
                    ..ComparedConversation::default()
                }),
                (Err(failure), _) => failures.push(format!("{}: {}", line.place, failure.problem)),
                (_, Err(problem)) => failures.push(format!("{}: {problem}", line.place)),
            }
        }
        differences.add(group, true);
    }
    let failed = failures.len() as u64;
    let comparison = VersionComparison { generation, served, failed, ..differences.comparison() };
    screen::print(&if json { serde_json::to_string_pretty(&comparison)? + "\n" } else { compare::text(&comparison) })?;
    if let Some(first) = failures.first() {
        tracing::error!("{failed} conversations have no score to compare, the first is {first}");
    }
    let is_close = comparison.greatest <= args.tolerance;
    if !is_close {
        tracing::error!("a score differs by {}, which exceeds --tolerance {}", comparison.greatest, args.tolerance);
    }
    Ok(if is_close && failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(crate::SOME_FAILED) })
}

fn rows(files: &[PathBuf]) -> impl Iterator<Item = Unparsed> + Send + use<> {
    let files = files.to_vec();
    Rows::chain_files(files.into_iter().map(|file| Rows::open(&file)))
}

// === impl RowScores ===

impl RowScores {
    /// Starts to score the rows with a generation; with the served one if it is 0.
    async fn start(at: &ServedModel, generation: u64, files: &[PathBuf], args: &VerifyArgs) -> Result<Self> {
        let reading = v1::Options { model: at.model.clone(), generation, ..v1::Options::default() };
        let options = client::Options { reading, ..client::Options::default() };
        let client = Client::connect(at.gateways.endpoints()?, options).await.map_err(explained)?;
        let names = ColumnNames(args.columns.clone());
        let work = rows(files).flat_map(move |row| work(ParsedRow::read(row, &names, 0)));
        Ok(Self { scores: client.score(read_ahead(work)?), collector: RowCollector::default() })
    }

    async fn next(&mut self) -> Result<Option<RowOutcomes>> {
        while let Some(answer) = self.scores.next().await {
            if let Some((mut line, results)) = self.collector.add(answer.map_err(explained)?) {
                let outcomes = outcomes(&mut line, results, connection::TOO_LONG_HINT);
                return Ok(Some((line, outcomes)));
            }
        }
        Ok(None)
    }
}

// === impl ReferenceScores ===

impl ReferenceScores {
    /// Returns the scores of the next row, or the reasons why there are none. Sets the generation that has computed them.
    async fn next(&mut self, served: &mut u64) -> Result<Vec<Result<f32, String>>> {
        match self {
            Self::Expected(rows) => {
                let row = rows.next().context("the file has changed")?;
                let scores: Vec<Option<f32>> = row.parse().and_then(|row| row.need(EXPECTED))?;
                Ok(scores
                    .into_iter()
                    .map(|score| score.ok_or_else(|| "its expected score is null".to_owned()))
                    .collect())
            }
            Self::Served(scores) => {
                let (_, outcomes) = scores.next().await?.context("the file has changed")?;
                let generation = outcomes.iter().flatten().map(|score| score.generation).max();
                *served = generation.unwrap_or(*served);
                let score = |outcome: Result<Score, ItemFailure>| match outcome {
                    Ok(score) => Ok(score.score),
                    Err(failure) => Err(failure.problem),
                };
                Ok(outcomes.into_iter().map(score).collect())
            }
        }
    }
}
