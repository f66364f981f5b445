//! `assay eval samples`: measures if a reward picks right responses among labelled samples.
//!
//! A model scores the rows as `assay score --with-input` does, so scores of both origins are read in one way.

mod labels;
mod rows;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use client::Client;
use evaluate::{BestOfN, Grid, SAMPLES, SamplesReport};
use job::FinishedFile;
use records::BadRows;
use serde::{Deserialize, Serialize};

use self::rows::Questions;
use super::args::Eval;
use super::output::{EVALUATION_FILE, create_folder, markdown, problems_grid};
use super::results::SCORES_FILE;
use super::{print_grids, warn_of_rows};
use crate::research::{check_inputs_outside, exit_code, write_json, write_text};
use crate::score::{self, ConnectionPlan, JobInput};
use crate::{screen, sources};

/// The rows with their scores, in the output folder.
const SCORED_FILE: &str = "scored.jsonl";

/// The contents of evaluation.json.
#[derive(Serialize, Deserialize)]
struct Evaluation {
    benchmark: String,
    #[serde(flatten)]
    results: BestOfN,
    reward_digest: Option<String>,
    #[serde(rename = "bad", default)]
    left_out: LeftOutRows,
}

/// The rows that could not be used.
#[derive(Default, Serialize, Deserialize)]
struct LeftOutRows {
    count: u64,
    /// The problems of the first ones.
    first: Vec<String>,
}

/// Returns true if a folder has the results of this benchmark.
pub(super) fn has_results(folder: &Path) -> bool {
    Evaluation::of_folder(folder).is_ok()
}

/// Runs the command.
pub(super) fn run(args: &Eval) -> Result<ExitCode> {
    if !args.compare.is_empty() {
        return compare(args);
    }

    let evaluation = match &args.offline_scores {
        Some(file) => Evaluation::read(file, args)?,
        None => score_and_evaluate(args)?,
    };
    let results = std::slice::from_ref(&evaluation.results);
    let grids = [evaluation.results.grid()];
    if let Some(folder) = &args.output {
        let grids = Vec::from_iter(grids.iter().cloned().chain(evaluation.problems()));
        let facts = Vec::from_iter(evaluation.reward_digest.iter().map(|it| ("Digest of the reward", it.clone())));
        write_report(folder, ["table.md", "report.html"], &SamplesReport { results, grids: &grids, facts: &facts })?;
        write_json(&folder.join(EVALUATION_FILE), &evaluation)?;
    }
    print(results, &grids)?;
    Ok(exit_code(evaluation.failures()))
}

/// Scores the files. With `--output`, an interrupted run continues, and a finished one is not repeated.
fn score_and_evaluate(args: &Eval) -> Result<Evaluation> {
    ensure!(!args.scoring.remote.mixed_versions, "--mixed-versions: scores of two versions cannot be compared");
    sources::check_splits(&args.files, &Vec::new)?;
    let files = sources::files(&args.files, &args.scoring.hub.options())?;
    let bad_input = rows::check_rows(&files, args)?;

    let temporary;
    let folder = if let Some(folder) = &args.output {
        check_inputs_outside(&files, folder)?;
        ensure!(
            !folder.join(SCORES_FILE).exists(),
            "{} has another benchmark: choose another --output",
            folder.display()
        );
        create_folder(folder)?;
        folder
    } else {
        temporary = tempfile::tempdir().context("cannot make a temporary folder for the scores: pass --output")?;
        temporary.path()
    };

    let scored = folder.join(SCORED_FILE);
    let scoring = async {
        let plan = ConnectionPlan::new(&args.scoring, &args.scoring.spec())?.with_generation(args.generation)?;
        let plan = plan.for_evaluation().with_long_conversations();
        let input = JobInput::open(files)?.with_columns(args.sample_columns()).with_rubric(args.rubric.clone());
        let check = |client: &Client| labels::check_unread(client.reward_identity().as_ref(), args.label()?);
        score::score_with_input(plan, input, &scored, check).await
    };
    let model = score::write_file(&scored, || score::block_on(scoring))?;
    Evaluation::of_scores(&args.generation.report_name(model), scored, bad_input, args)
}

fn compare(args: &Eval) -> Result<ExitCode> {
    let mut evaluations = args.compare.iter().map(|path| Evaluation::read(path, args)).collect::<Result<Vec<_>>>()?;
    let names = Vec::from_iter(evaluations.iter().map(|evaluation| evaluation.results.model.clone()));
    for (Evaluation { results, .. }, path) in evaluations.iter_mut().zip(&args.compare) {
        if names.iter().filter(|name| **name == results.model).count() > 1 {
            results.model = format!("{} ({})", results.model, path.display());
        }
    }

    // the run that has made a folder has failed already
    let of_files = evaluations.iter().zip(&args.compare).filter(|(_, path)| !path.is_dir());
    let failures = of_files.map(|(evaluation, _)| evaluation.left_out.count).sum();
    let problems = Vec::from_iter(evaluations.iter().filter_map(Evaluation::problems));
    let mut results = Vec::from_iter(evaluations.into_iter().map(|evaluation| evaluation.results));
    results.sort_by(|a, b| b.accuracy().total_cmp(&a.accuracy()));
    let mut grids = Vec::from_iter(results.iter().map(BestOfN::grid));
    if let [best, others @ ..] = &results[..]
        && !others.is_empty()
    {
        let mut differences = Vec::new();
        for other in others {
            let problem = || {
                format!(
                    "{} and {} have other samples: evaluate both with the same rows and labels",
                    best.model, other.model
                )
            };
            differences.push((other.model.as_str(), best.compare(other).with_context(problem)?));
        }
        grids.push(evaluate::differences(&best.model, &differences));
    }
    grids.extend(problems);

    if let Some(folder) = &args.output {
        let report = SamplesReport { results: &results, grids: &grids, facts: &[] };
        write_report(folder, ["comparison.md", "comparison.html"], &report)?;
    }
    print(&results, &grids)?;
    Ok(exit_code(failures))
}

fn write_report(folder: &Path, [table, page]: [&str; 2], report: &SamplesReport<'_>) -> Result<()> {
    create_folder(folder)?;
    write_text(&folder.join(table), &format!("{}\n{}", markdown(report.grids), verdicts(report.results)))?;
    write_text(&folder.join(page), &report.html()?)
}

fn print(results: &[BestOfN], grids: &[Grid]) -> Result<()> {
    print_grids(grids)?;
    screen::print(&format!("\n{}", verdicts(results))).context("standard output")?;
    Ok(())
}

fn verdicts(results: &[BestOfN]) -> String {
    results.iter().map(|result| screen::visible_lines(&result.verdict()) + "\n").collect()
}

// === impl Evaluation ===

impl Evaluation {
    /// Reads an output folder, or evaluates a file of `assay score --with-input`.
    fn read(path: &Path, args: &Eval) -> Result<Self> {
        if path.is_dir() {
            return Self::of_folder(path);
        }
        Self::of_scores(
            &path.file_stem().unwrap_or_default().to_string_lossy(),
            path.to_owned(),
            BadRows::default(),
            args,
        )
    }

    fn of_folder(folder: &Path) -> Result<Self> {
        let json = std::fs::read(folder.join(EVALUATION_FILE)).unwrap_or_default();
        serde_json::from_slice(&json)
            .map_err(|_| anyhow::anyhow!("{} is no --output of `assay eval samples`", folder.display()))
    }

    /// `bad_input` has the problems that were found before the scoring, with their places in the user's files.
    fn of_scores(model: &str, path: PathBuf, bad_input: BadRows, args: &Eval) -> Result<Self> {
        let file = FinishedFile::open(path);
        labels::check_unread(file.manifest.as_ref().and_then(|it| it.header.reward.as_ref()), args.label()?)?;
        let Questions { list, are_relative, bad_rows } = Questions::read(&file, args)?;
        let bad_rows = if bad_input.count() == bad_rows.count() { bad_input } else { bad_rows };
        warn_of_rows(&bad_rows, "could not be used");

        Ok(Self {
            benchmark: SAMPLES.to_owned(),
            results: BestOfN::new(model, &list, are_relative),
            reward_digest: file.reward_digest().map(str::to_owned),
            left_out: LeftOutRows {
                count: bad_rows.count(),
                first: bad_rows.first().iter().map(ToString::to_string).collect(),
            },
        })
    }

    fn problems(&self) -> Option<Grid> {
        problems_grid(&self.results.model, self.left_out.count, self.left_out.first.iter().cloned())
    }

    fn failures(&self) -> u64 {
        self.left_out.count + self.results.unscored as u64
    }
}
