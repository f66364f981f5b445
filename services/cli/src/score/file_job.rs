//! Runs a job that writes a score file, with a progress bar and a file of stats. Existing files are changed only after
//! all checks have passed, and existing scores only when there is a new one.

use std::fs::{File, Metadata};
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
#[cfg(feature = "research")]
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use client::Client;
use job::{
    FinishedRun, InputRow, JoinedInput, RowRange, RowSink, ScoreFile, ScoreHeader, ScoreManifest, ScoreSettings,
    ScoreStats, ScoredRow,
};
use proto::v1::Model;

use super::connection::{ConnectionPlan, ScoreConnection};
use super::input::{JobInput, ReadProgress, text_bytes};
use super::progress::Progress;
use super::{STANDARD_STREAM, findings, first_row};
use crate::screen;

/// The files that a job writes.
#[derive(Clone, Copy)]
pub(super) struct JobOutputs<'a> {
    pub(super) scores: &'a Path,
    pub(super) stats: Option<&'a Path>,
    /// True to copy the columns of the input to the scores.
    pub(super) with_input: bool,
    pub(super) manifest: ManifestUse,
}

/// The use of the manifest of a score file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ManifestUse {
    /// The command keeps its own record of the scores.
    None,
    Write,
    /// Also read it first, and keep an output that is finished.
    SkipFinished,
    /// The same, but refuse to replace the finished scores of another model or input.
    #[cfg_attr(not(feature = "research"), expect(dead_code, reason = "only `assay eval` needs it"))]
    KeepFinished,
}

/// A job whose files are open and checked. Nothing has been loaded, connected or overwritten yet.
pub(super) struct FileJob {
    plan: ConnectionPlan,
    files: JobFiles,
}

/// The input and the outputs of a job.
struct JobFiles {
    input: JobInput,
    read_progress: Arc<ReadProgress>,
    scores: ScoreFile,
    stats_file: Option<File>,
    with_input: bool,
    manifest: ManifestUse,
    /// True if the scores go to the terminal, where a progress bar would mix with them.
    writes_to_terminal: bool,
}

/// A score file that moves a progress bar as it grows.
struct SinkWithProgress<'a> {
    scores: &'a mut ScoreFile,
    progress: Progress,
    read_progress: &'a ReadProgress,
    /// Bytes of text in the rows that this run has scored.
    scored_text_bytes: u64,
    /// True if the bar counts rows, and not bytes. Only the rows of a part have been counted.
    counts_rows: bool,
}

/// Scores all rows of `input` with the model of `plan`, and writes the files `scores` and `stats`. If it is interrupted, the next call continues.
#[cfg(feature = "research")]
pub(crate) async fn score_files(
    plan: ConnectionPlan,
    input: Vec<PathBuf>,
    columns: Vec<(String, String)>,
    scores: &Path,
    stats: &Path,
) -> Result<ScoreStats> {
    let outputs = JobOutputs { scores, stats: Some(stats), with_input: false, manifest: ManifestUse::None };
    let (stats, _) = FileJob::open(plan, JobInput::open(input)?.with_columns(columns), outputs)?.run().await?;
    Ok(stats)
}

/// Scores all rows as `assay score --with-input` does, unless that is finished. Returns the name of the model.
#[cfg(feature = "research")]
pub(crate) async fn score_with_input(
    plan: ConnectionPlan,
    input: JobInput,
    scores: &Path,
    check: impl FnOnce(&Client) -> Result<()>,
) -> Result<String> {
    let outputs = JobOutputs { scores, stats: None, with_input: true, manifest: ManifestUse::KeepFinished };
    let (_, model) = FileJob::open(plan, input, outputs)?.run_checked(check).await?;
    Ok(model)
}

// === impl FileJob ===

impl FileJob {
    /// Opens the outputs. Refuses to overwrite the input, and to write scores and stats to the same file.
    pub(super) fn open(plan: ConnectionPlan, input: JobInput, outputs: JobOutputs<'_>) -> Result<Self> {
        let is_stdout = outputs.scores == Path::new(STANDARD_STREAM);
        let JobOutputs { with_input, manifest, .. } = outputs;
        if with_input {
            let has_files = !is_stdout && input.files().is_some();
            ensure!(has_files, "--with-input reads the rows again at the end: --input and --output must be files");
        }

        let mut scores = if is_stdout {
            let stdout = io::stdout().as_fd().try_clone_to_owned().context("standard output")?;
            ScoreFile::from_stream(outputs.scores, stdout.into(), plan.output())
        } else {
            ScoreFile::open(outputs.scores, plan.output(), with_input)?
        };
        scores.escape_on_terminal(screen::visible);
        let stats_file = outputs.stats.map(open_stats).transpose()?;

        let scores_path = (!is_stdout).then_some(outputs.scores);
        check_distinct(&plan, &input, scores_path, outputs.stats)?;

        if manifest == ManifestUse::SkipFinished {
            let has_files = scores.is_resumable() && input.files().is_some();
            ensure!(has_files, "--skip-finished compares with an earlier run: --input and --output must be files");
        }

        input.warn_of_empty_files();

        let writes_to_terminal = is_stdout && io::stdout().is_terminal();
        let read_progress = Arc::default();
        let files = JobFiles { input, read_progress, scores, stats_file, with_input, manifest, writes_to_terminal };
        Ok(Self { plan, files })
    }

    /// Scores the rows that an interrupted run has not. Returns the stats of all rows, and the name of the model.
    pub(super) async fn run(self) -> Result<(ScoreStats, String)> {
        self.run_checked(|_| Ok(())).await
    }

    /// Does the same, unless `check` refuses the connected model.
    async fn run_checked(self, check: impl FnOnce(&Client) -> Result<()>) -> Result<(ScoreStats, String)> {
        let Self { plan, mut files } = self;
        let ConnectionPlan { created: load_start, max_length, .. } = plan;
        let check_columns = plan.check_columns.clone();
        let accepts_mixed_versions = plan.accepts_mixed_versions();
        let (client, mut connection) = files.connect(plan, check).await?;
        let model = client.model().clone();

        let fingerprint = if accepts_mixed_versions { "" } else { &model.fingerprint };
        let identity = if accepts_mixed_versions { None } else { client.reward_identity() };
        let reward_digest = identity.map(|identity| identity.digest().to_owned());
        let header = files.prepare(&client, fingerprint, max_length)?;
        if let Some(finished) = files.finished_manifest(header.as_ref(), &model)? {
            connection.shut_down().await;
            let stats = ScoreStats { reward_digest, readers: client.readers(), ..finished.stats };
            report(&stats, files.stats_file, finished.first_failure.as_deref())?;
            return Ok((stats, model.name));
        }
        files.begin(header.as_ref(), &client)?;
        let load_seconds = load_start.elapsed().as_secs_f64();

        let joined_input =
            if files.with_input { files.input.joined(&client, &check_columns) } else { JoinedInput::default() };
        let stats = ScoreStats { reward_digest, load_seconds, ..files.score(client, &mut connection).await? };
        connection.shut_down().await;
        files.scores.finish(&joined_input)?;
        files.finish(header, &model, &stats)?;
        Ok((stats, model.name))
    }
}

// === impl JobFiles ===

impl JobFiles {
    /// Connects to the model, unless `check` refuses it. Waits for the fingerprint if a later run may need it.
    async fn connect(
        &self,
        plan: ConnectionPlan,
        check: impl FnOnce(&Client) -> Result<()>,
    ) -> Result<(Client, ScoreConnection)> {
        let needs_weights =
            self.scores.is_resumable() && self.input.files().is_some() && !plan.accepts_mixed_versions();
        let second_plan = plan.clone_remote();
        let (client, mut connection) = plan.connect().await?;
        check(&client)?;

        if needs_weights
            && client.model().fingerprint.is_empty()
            && let Some(second_plan) = second_plan
        {
            first_row::wait_for_answer(&self.input, client, &mut connection).await?;
            let (client, connection) = second_plan.connect().await?;

            // the row may have been invalid, or this may be another gateway
            let keeps_finished = matches!(self.manifest, ManifestUse::SkipFinished | ManifestUse::KeepFinished);
            if client.model().fingerprint.is_empty() && keeps_finished && self.scores.is_finished() {
                bail!("the finished output cannot be compared with the weights yet: try again when a replica is ready");
            }
            return Ok((client, connection));
        }
        Ok((client, connection))
    }

    /// Checks the input against the model. Returns the header of the scores, if they can be resumed.
    fn prepare(
        &mut self,
        client: &Client,
        fingerprint: &str,
        max_length: Option<usize>,
    ) -> Result<Option<ScoreHeader>> {
        self.input.rubric.check_model(!client.model().judge.is_empty())?;
        self.scores.findings = findings::for_reward(client);
        self.stats_file.as_ref().map(clear_stats).transpose()?;

        let header =
            if self.scores.is_resumable() { Some(header(&self.input, client, fingerprint, max_length)?) } else { None };
        // after the hash, so that a file which changes in between no longer fits the header
        self.input.count_rows();
        Ok(header)
    }

    /// Returns the manifest of an earlier run, if that has finished and its output is to be kept.
    fn finished_manifest(&self, header: Option<&ScoreHeader>, model: &Model) -> Result<Option<ScoreManifest>> {
        let (Some(header), ManifestUse::SkipFinished | ManifestUse::KeepFinished) = (header, self.manifest) else {
            return Ok(None);
        };
        if self.manifest == ManifestUse::KeepFinished {
            self.scores.check_finished(header)?;
        }
        Ok(self.scores.finished_manifest(header, self.input.rows, model.max_accepted_length)?)
    }

    /// Starts the score file, or continues that of an interrupted run.
    fn begin(&mut self, header: Option<&ScoreHeader>, client: &Client) -> Result<()> {
        if let Some(header) = header {
            // a later run could not read a pipe again
            let header = self.input.files().is_some().then_some(header);
            if let Some(header) = header {
                self.scores.reopen_after_outage(header, self.input.rows, client.model().max_accepted_length)?;
            }
            self.scores.begin(header, &client.model().earlier_fingerprints)?;
        }
        Ok(self.scores.record_readers(&client.readers())?)
    }

    /// Scores the remaining rows with a progress bar.
    async fn score(&mut self, client: Client, connection: &mut ScoreConnection) -> Result<ScoreStats> {
        let Self { input, scores, read_progress, .. } = self;
        let fingerprint = client.model().fingerprint.clone();
        let counts_rows = input.part.is_some();
        let length = input.rows.map(|rows| (rows.end - rows.start) as u64).or(input.size());
        let progress =
            if self.writes_to_terminal { Progress::hidden() } else { Progress::new(length, connection.counters()) };
        let rows = input.read_rows(scores.wanted_rows()?, input.reader(&client), Arc::clone(read_progress))?;

        let mut sink = SinkWithProgress { scores, progress, read_progress, scored_text_bytes: 0, counts_rows };
        let start = Instant::now();
        let result = connection.run(client, rows, &mut sink).await;
        let SinkWithProgress { progress, .. } = sink;
        let summary = result.inspect_err(|_| progress.finish()).map_err(|error| name_input(error, &input.name))?;

        let mut stats = scores.total_stats(start.elapsed());
        if stats.fingerprint.is_empty() {
            stats.fingerprint = fingerprint;
        }
        connection.complete_stats(&mut stats, summary);
        progress.finish_with_summary(scores.rows(), &stats);
        Ok(stats)
    }

    /// Writes the manifest and the stats of complete scores, and warns of what the run has found.
    fn finish(self, header: Option<ScoreHeader>, model: &Model, stats: &ScoreStats) -> Result<()> {
        let Self { input, scores, stats_file, manifest, read_progress, .. } = self;
        let changed_file = header.as_ref().and_then(|header| input.changed_file(&header.input_hashes));
        let run = FinishedRun {
            rows: input.rows.map(|rows| RowRange { end: rows.start + scores.rows(), ..rows }),
            // a judge's verdicts tell this for each row
            has_relative_scores: model.compares_responses && model.judge.is_empty(),
            has_unranked_rows: read_progress.has_unranked_rows(),
        };
        // the scores are complete, also in a folder that takes no further file
        if manifest != ManifestUse::None
            && let Some(header) = header
            && let Err(error) = scores.write_manifest(header, run, stats.clone(), model.max_accepted_length)
        {
            tracing::warn!("the fingerprint is not recorded: {:#}", anyhow::Error::from(error));
        }

        report(stats, stats_file, scores.first_failure())?;
        findings::report(&scores.findings, stats.conversations + stats.failed);
        read_progress.empty_responses.lock().warn();
        check_input(&input, scores.rows(), changed_file)
    }
}

/// Reports a pipe without rows, and a file that has changed during the run. A part then does not fit the others.
fn check_input(input: &JobInput, scored_rows: usize, changed_file: Option<&Path>) -> Result<()> {
    if scored_rows == 0 && input.files().is_none() {
        tracing::warn!("the input has no rows");
    }
    if let Some(file) = changed_file {
        let problem = format!("{} has changed while it was scored", file.display());
        ensure!(input.part.is_none(), "{problem}: score all parts again");
        tracing::warn!("{problem}: unless it has only grown, score it again");
    }
    Ok(())
}

fn open_stats(path: &Path) -> Result<File> {
    ensure!(path != Path::new(STANDARD_STREAM), "--stats needs a file: only --input and --output accept -");

    let file = File::options().write(true).create(true).truncate(false).open(path);
    file.with_context(|| format!("cannot write {}", path.display()))
}

/// Removes the stats of an earlier run. A pipe or a device cannot be truncated.
fn clear_stats(file: &File) -> io::Result<()> {
    if file.metadata().is_ok_and(|metadata| metadata.is_file()) {
        file.set_len(0)?;
    }
    Ok(())
}

/// Checks that the input, the reward's files, the scores and the stats are different files.
fn check_distinct(plan: &ConnectionPlan, input: &JobInput, scores: Option<&Path>, stats: Option<&Path>) -> Result<()> {
    let scores = scores.and_then(|path| path.metadata().ok());
    let stats = stats.and_then(|path| path.metadata().ok());

    for (flag, output) in [("--output", &scores), ("--stats", &stats)] {
        let Some(output) = output else { continue };
        let is_input = input.metadata.iter().any(|input| is_same_file(output, input));
        ensure!(!is_input, "{flag} is the input file: it would be overwritten");
        let defines_reward = plan.reward_files.iter().any(|file| is_same_file(output, file));
        ensure!(
            !defines_reward,
            "{flag} is the file of the judge, the reward or its known answers: it would be overwritten"
        );
    }
    if let (Some(scores), Some(stats)) = (&scores, &stats) {
        ensure!(!is_same_file(scores, stats), "--output and --stats are the same file");
    }
    Ok(())
}

/// Returns true if both are the same regular file. Terminals and /dev/null may be used twice.
fn is_same_file(a: &Metadata, b: &Metadata) -> bool {
    a.is_file() && a.dev() == b.dev() && a.ino() == b.ino()
}

/// Returns the header of the score file. The client completes the settings with the defaults of its gateway.
fn header(input: &JobInput, client: &Client, fingerprint: &str, max_length: Option<usize>) -> Result<ScoreHeader> {
    let files = input.files().unwrap_or_default();

    Ok(ScoreHeader {
        input_hashes: files.iter().map(|file| records::sha256(file)).collect::<Result<_, _>>()?,
        part: input.part,
        columns: input.columns.clone(),
        judge: client.model().judge.clone(),
        rubric: input.rubric.json(),
        fingerprint: fingerprint.to_owned(),
        settings: ScoreSettings::new(client.reward_options(), max_length),
        readers: client.readers(),
        reward: client.reward_identity(),
    })
}

/// Adds the name of the input to an error of the gateway or the model. Errors of the job itself name their own file.
fn name_input(error: anyhow::Error, input_name: &Path) -> anyhow::Error {
    if error.is::<job::Error>() { error } else { error.context(format!("{}: stopped", input_name.display())) }
}

/// Writes the stats, and logs how many conversations have no score.
fn report(stats: &ScoreStats, stats_file: Option<File>, first_failure: Option<&str>) -> Result<()> {
    if let Some(mut file) = stats_file {
        let json = serde_json::to_string_pretty(stats)? + "\n";
        file.write_all(json.as_bytes()).context("cannot write the stats")?;
    }

    if let Some(first) = first_failure {
        let ScoreStats { conversations, failed, .. } = stats;
        tracing::warn!("{failed} of {} conversations have no score; the first: {first}", conversations + failed);
    }
    Ok(())
}

// === impl SinkWithProgress ===

impl RowSink for SinkWithProgress<'_> {
    type Tag = InputRow;

    fn record_readers(&mut self, readers: &reward::Readers) -> job::Result<()> {
        self.scores.record_readers(readers)
    }

    fn accept(&mut self, row: ScoredRow<InputRow>) -> job::Result<()> {
        self.scored_text_bytes += text_bytes(row.tag.bytes);
        self.scores.accept(row)?;

        let position = if self.counts_rows {
            self.scores.rows() as u64
        } else {
            self.read_progress.file_position(self.scored_text_bytes)
        };
        self.progress.update(position, self.scores.stats());
        Ok(())
    }

    fn flush(&mut self) -> job::Result<()> {
        self.scores.flush()
    }
}
