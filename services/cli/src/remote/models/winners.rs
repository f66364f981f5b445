//! `assay models compare --input`: scores the groups of a file with a loaded version and with the served one, and shows
//! those in which another response wins. RL moves the policy towards the winners, so these groups show what it would
//! learn differently.

use std::fmt::Write as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use checkpoint::HubOptions;
use gateway::ScoreDifferences;
use job::ScoredRow;
use proto::v1::{self, ComparedConversation, VersionComparison};
use serde::Serialize;

use super::args::{FileComparison, ServedModel};
use super::compare::format_differences;
use super::effects::Trial;
use super::excerpts::RowExcerpts;
use super::groups::Groups;
use super::verify::{connect, read_rows, start_scoring};
use crate::score::{explain_job_error, request_options};
use crate::screen::visible;
use crate::{screen, sources};

/// The result of the command.
#[derive(Serialize)]
struct WinnerReport {
    #[serde(flatten)]
    comparison: VersionComparison,
    changed_groups: u64,
    /// The groups in which the former winner has fallen furthest behind.
    changes: Vec<WinnerChange>,
}

/// A group in which no response is the best for both versions.
#[derive(Serialize)]
struct WinnerChange {
    prompt: String,
    before: ComparedResponse,
    now: ComparedResponse,
}

#[derive(Clone, Serialize)]
struct ComparedResponse {
    #[serde(flatten)]
    scores: ComparedConversation,
    text: String,
}

/// Collects rows into groups.
#[derive(Default)]
struct WinnerTally {
    groups: Groups<ComparedGroup>,
    failed: u64,
    first_failure: Option<String>,
}

#[derive(Default)]
struct ComparedGroup {
    prompt: String,
    responses: Vec<ComparedResponse>,
}

/// Compares the versions on the rows of `input`. The exit status is 1 if no conversation has both scores.
pub(super) async fn run(
    target: &ServedModel,
    generation: u64,
    input: &Path,
    args: &FileComparison,
    json: bool,
) -> Result<ExitCode> {
    let files = sources::files(&[input.to_owned()], &HubOptions::default())?;
    ensure!(read_rows(&files).next().is_some(), "{} has no rows", input.display());

    let trial = Trial::prepare(target, generation).await?;
    let connect = async |generation| {
        connect(target, v1::Options { generation, ..request_options(&trial.scored_as, &args.limits) }).await
    };
    let served = match trial.served {
        Some(served) => served,
        None => connect(0).await?.model().generation,
    };
    ensure!(served != generation, "generation {generation} is served: name another one of `assay models list`");
    let mut served_rows = start_scoring(connect(served).await?, &files, &args.columns)?;
    let mut compared_rows = start_scoring(connect(generation).await?, &files, &args.columns)?;

    let mut tally = WinnerTally::default();
    while let Some(compared_row) = compared_rows.next().await.map_err(explain_job_error)? {
        let served_row = served_rows.next().await.map_err(explain_job_error)?.context("the file has changed")?;
        tally.add_row(served_row, compared_row);
    }

    let mut differences = ScoreDifferences::default();
    let mut changes = Vec::new();
    for ComparedGroup { prompt, responses } in tally.groups.list {
        differences.add_group(&Vec::from_iter(responses.iter().map(|response| response.scores.clone())), true);
        changes.extend(WinnerChange::find(prompt, &responses));
    }
    let changed_groups = changes.len() as u64;
    changes.sort_by(|a, b| b.lead().total_cmp(&a.lead()));
    changes.truncate(args.show);

    let failed = tally.failed;
    let comparison = trial.with_dtypes(VersionComparison { generation, served, failed, ..differences.comparison() });
    let report = WinnerReport { comparison, changed_groups, changes };
    screen::print(&if json { serde_json::to_string_pretty(&report)? + "\n" } else { report.format() })?;

    if let Some(first) = tally.first_failure {
        tracing::warn!("conversations without a score to compare: {failed}; the first is {first}");
    }
    Ok(if report.comparison.conversations > 0 { ExitCode::SUCCESS } else { ExitCode::from(crate::EXIT_SOME_FAILED) })
}

// === impl WinnerTally ===

impl WinnerTally {
    fn add_row(&mut self, served: ScoredRow<RowExcerpts>, compared: ScoredRow<RowExcerpts>) {
        let RowExcerpts { place, group, prompt, responses } = compared.tag;
        let group = self.groups.of_row(group, &compared.outcomes);
        if group.responses.is_empty() {
            group.prompt = prompt;
        }

        let outcomes = served.outcomes.into_iter().zip(compared.outcomes);
        for ((conversation, text), outcomes) in (0..).zip(responses).zip(outcomes) {
            match outcomes {
                (Ok(served), Ok(compared)) => {
                    let scores = ComparedConversation {
                        request: place.clone(),
                        conversation,
                        tokens: compared.tokens,
                        served: served.score,
                        compared: compared.score,
                        ..ComparedConversation::default()
                    };
                    group.responses.push(ComparedResponse { scores, text });
                }
                (Err(failure), _) | (_, Err(failure)) => {
                    self.failed += 1;
                    self.first_failure.get_or_insert_with(|| format!("{place}: {}", failure.message));
                }
            }
        }
    }
}

// === impl WinnerChange ===

impl WinnerChange {
    fn find(prompt: String, responses: &[ComparedResponse]) -> Option<Self> {
        // of tied winners, the one that fares best now counts
        let before = responses.iter().max_by(|a, b| {
            a.scores.served.total_cmp(&b.scores.served).then(a.scores.compared.total_cmp(&b.scores.compared))
        })?;
        let now = responses.iter().max_by(|a, b| a.scores.compared.total_cmp(&b.scores.compared))?;

        let change = Self { prompt, before: before.clone(), now: now.clone() };
        if change.lead() > 0.0 { Some(change) } else { None }
    }

    /// Returns the lead of the new winner over the former one, by the new scores.
    fn lead(&self) -> f32 {
        self.now.scores.compared - self.before.scores.compared
    }
}

// === impl WinnerReport ===

impl WinnerReport {
    fn format(&self) -> String {
        let mut text = format_differences(&self.comparison);
        let Some(groups @ 1..) = self.comparison.groups else { return text };

        let _ = write!(text, "\nanother response wins in {} of {groups} groups", self.changed_groups);
        if (self.changes.len() as u64) < self.changed_groups {
            let _ = write!(text, " (--show {} lists all)", self.changed_groups);
        }
        text.push('\n');

        for WinnerChange { prompt, before, now } in &self.changes {
            let _ = writeln!(text, "\n{}: {}", visible(&before.scores.request), visible(prompt));
            for (label, response) in [("won ", before), ("wins", now)] {
                let ComparedConversation { served, compared, .. } = response.scores;
                let _ = writeln!(text, "  {label} {served:7.3} -> {compared:7.3}  {}", visible(&response.text));
            }
        }
        text
    }
}
