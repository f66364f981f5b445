//! `assay score`: scores the conversations of files or a pipe. Other commands get their scores from here too.
//!
//! `crates/offline/job` does the work. This module selects the source of scores from flags, opens files, and shows progress.
//!
//! | module | purpose |
//! |---|---|
//! | `connection`, `local_cluster` | the source of scores: remote gateways, or a gateway with replicas in this process |
//! | `input` | the input files or pipe, and how much of them has been read |
//! | `file_job` | runs a job from an input to a score file |
//! | `empty` | notices responses that are always empty |
//! | `progress` | the progress bar |
//! | `hints` | adds advice about flags to errors |

pub(crate) mod args;
mod connection;
mod empty;
mod file_job;
pub(crate) mod findings;
mod first_row;
mod hints;
mod input;
mod local_cluster;
mod progress;

use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;

use self::args::Score as Args;
#[cfg(feature = "research")]
pub(crate) use self::connection::ScoreConnection;
pub(crate) use self::connection::{ConnectionPlan, request_options, row_reader};
use self::file_job::{FileJob, JobOutputs, ManifestUse};
#[cfg(feature = "research")]
pub(crate) use self::file_job::{score_files, score_with_input};
#[cfg(feature = "research")]
pub(crate) use self::hints::ExplainedError;
pub(crate) use self::hints::{explain_client_error, explain_job_error};
pub(crate) use self::input::JobInput;
#[cfg(feature = "research")]
pub(crate) use self::progress::Progress;
pub(crate) use self::progress::show_loading;
use crate::sources;

/// The path that stands for standard input or standard output.
pub(crate) const STANDARD_STREAM: &str = "-";

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<ExitCode> {
    let has_failed = match write_file(&args.output, || block_on(score(args))) {
        Ok(stats) => stats.failed > 0,
        // the reader of the output has left on purpose, as `head` does, and needs no message
        Err(error) if error.downcast_ref().is_some_and(job::Error::is_broken_pipe) => true,
        Err(error) => return Err(error),
    };

    Ok(ExitCode::from(if has_failed { crate::EXIT_SOME_FAILED } else { 0 }))
}

/// Runs a command under the lock of its output file.
pub(crate) fn write_file<T>(output: &Path, command: impl FnOnce() -> Result<T>) -> Result<T> {
    let _lock = if output == Path::new(STANDARD_STREAM) { None } else { job::OutputLock::file(output)? };
    command()
}

async fn score(args: &Args) -> Result<job::ScoreStats> {
    // find all errors of the call before anything is loaded, connected or overwritten
    let scoring = &args.scoring.with_reward(&args.reward)?;
    let output = args.output_kind.for_judge(!scoring.spec().judges.is_empty())?;
    let spec = scoring.spec().with_output(output.into());
    let plan = ConnectionPlan::new(scoring, &spec)?.with_generation(args.generation)?.with_long_conversations();
    let plan = plan.with_options(args.normalize, args.step_token.as_deref());
    args.rubric.check(plan.judge(), scoring.limits.messages.rubric_lines)?;

    let input = if args.input == [Path::new(STANDARD_STREAM)] {
        JobInput::stdin()?
    } else {
        if let Some(model) = args.input.iter().skip(1).find(|path| is_model_folder(path)) {
            anyhow::bail!("{} is a model, but follows --input: put it first, or pass it as --model", model.display());
        }
        let stored_hashes = || job::ScoreFile::interrupted_inputs(&args.output, args.with_input);
        let run = if args.part.is_some() { sources::Run::Part } else { sources::Run::Whole(&stored_hashes) };
        let files = sources::files_of_run(&args.input, &scoring.hub.options(), run)?;
        JobInput::open(files)?.named(&args.input[0])
    };
    let mut input = input.with_columns(args.columns.clone()).with_rubric(args.rubric.clone());
    if let Some(part) = args.part {
        input = input.with_part(part)?;
    }

    // samples have counted in their own run, and would distort the run of this caller
    let has_samples = input.files().and_then(<[_]>::first).is_some_and(|file| job::starts_with_sample(file));
    let plan = if has_samples { plan.for_evaluation() } else { plan };

    let outputs = JobOutputs {
        scores: &args.output,
        stats: args.stats.as_deref(),
        with_input: args.with_input,
        manifest: if args.skip_finished { ManifestUse::SkipFinished } else { ManifestUse::Write },
    };
    let (stats, _) = FileJob::open(plan, input, outputs)?.run().await?;
    Ok(stats)
}

/// Runs a future that scores, and drops its runtime without waiting for tasks that may still block.
pub(crate) fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = crate::connection::runtime()?;
    let result = runtime.block_on(future);
    runtime.shutdown_background();
    result
}

fn is_model_folder(path: &Path) -> bool {
    let mut files = path.read_dir().into_iter().flatten().flatten();
    files.any(|file| checkpoint::file_names::is_weights(&file.file_name().to_string_lossy()))
}
