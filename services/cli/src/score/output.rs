//! The output file of `assay score`, while it grows and when it is complete. Until then a note beside it records the
//! settings of the run. The same command continues an interrupted run after the last complete line.

use std::fs::{self, File, TryLockError};
use std::io::{Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use proto::v1::Status;
use records::{Row, Rows, Writer};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::args::Score;
use super::report::ScoreStats;
use crate::resume::{difference, renew, whole_lines};

/// The settings of a run that determine its scores.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct RunSettings {
    /// SHA-256 of each input file.
    input: Vec<String>,
    columns: Vec<(String, String)>,
    fingerprint: String,
    max_length: Option<usize>,
    truncate: String,
    strict_special_tokens: bool,
    #[serde(default)]
    normalize: bool,
    #[serde(default)]
    step_token: Option<String>,
}

/// The results of an interrupted run.
#[derive(Default)]
pub(crate) struct PreviousRun {
    pub(crate) rows: usize,
    pub(crate) stats: ScoreStats,
    pub(crate) first_failure: Option<String>,
}

/// The steps that complete the output.
pub(crate) struct Ending {
    answers: PathBuf,
    /// The final output, if it is not the file that scores are written to.
    output: Option<PathBuf>,
    /// The input files to merge into the output.
    beside: Vec<PathBuf>,
}

/// The fields of an output line that are needed to continue a run.
#[derive(Deserialize)]
struct Answered {
    status: Vec<String>,
    tokens: Vec<u32>,
    #[serde(default)]
    errors: Vec<Option<String>>,
}

// === impl RunSettings ===

impl RunSettings {
    pub(super) fn new(args: &Score, files: &[PathBuf], fingerprint: &str) -> Result<Self> {
        let limits = &args.scorer.limits;
        Ok(Self {
            input: files.iter().map(|file| records::sha256(file)).collect::<Result<_, _>>()?,
            columns: args.columns.clone(),
            fingerprint: if args.scorer.remote.mixed_versions { String::new() } else { fingerprint.to_owned() },
            max_length: limits.max_length.map(usize::from),
            truncate: limits.truncation(),
            strict_special_tokens: limits.strict_special_tokens,
            normalize: args.normalize,
            step_token: args.step_token.clone(),
        })
    }
}

// === impl Ending ===

impl Ending {
    /// Chooses the file for scores: the output itself if `as_they_come`, otherwise a temporary file beside it, from
    /// which the output is made at the end.
    pub(super) fn new(output: &Path, as_they_come: bool, beside: Vec<PathBuf>) -> Self {
        match as_they_come {
            true => Self { answers: output.to_owned(), output: None, beside },
            false => Self { answers: output.with_added_extension("answers"), output: Some(output.to_owned()), beside },
        }
    }

    /// Returns the file that scores are written to.
    pub(super) fn answers(&self) -> &Path {
        &self.answers
    }

    fn note(&self) -> PathBuf {
        self.answers.with_added_extension("run")
    }

    /// Continues an interrupted run: keeps its complete lines and moves to their end. Truncates the file if there is no
    /// such run. Without a purpose, the run cannot be continued later. `earlier` has the fingerprints that earlier kernels
    /// gave to the same weights.
    pub(super) fn resume(&self, file: &File, purpose: Option<&RunSettings>, earlier: &[String]) -> Result<PreviousRun> {
        let name = self.answers.display();
        ensure!(!matches!(file.try_lock(), Err(TryLockError::WouldBlock)), "another run is writing {name}");
        let note = fs::read(self.note()).ok().and_then(|note| serde_json::from_slice::<RunSettings>(&note).ok());
        if let (Some(purpose), Some(mut note)) = (purpose, note)
            && file.metadata()?.len() > 0
        {
            renew(&mut note.fingerprint, &purpose.fingerprint, earlier);
            if let Some((other, ..)) = difference(purpose, &note)? {
                let other = other.replace('_', " ");
                bail!("{name} has results of an interrupted run with a different {other}: remove it to start over");
            }
            let (done, length) = self.done().with_context(|| format!("{name}: remove it to start over"))?;
            file.set_len(length)?;
            (&*file).seek(SeekFrom::Start(length))?;
            tracing::warn!("{name} has the results of {} rows: resuming after them", done.rows);
            return Ok(done);
        }
        file.set_len(0)?;
        match purpose {
            Some(purpose) => {
                let note = self.note();
                fs::write(&note, serde_json::to_vec(purpose)?)
                    .with_context(|| format!("cannot write {}", note.display()))?;
            }
            // otherwise a later run could continue these scores by mistake
            None => drop(fs::remove_file(self.note())),
        }
        Ok(PreviousRun::default())
    }

    /// Reads the existing scores. Returns their totals and the length of the complete lines.
    fn done(&self) -> Result<(PreviousRun, u64)> {
        let (mut done, mut length) = (PreviousRun::default(), 0);
        let scored = [Status::Ok, Status::Truncated].map(Status::word);
        for line in whole_lines(File::open(&self.answers)?) {
            let line = line?;
            let answer: Answered = serde_json::from_slice(&line).with_context(|| format!("line {}", done.rows + 1))?;
            for (status, tokens) in answer.status.iter().zip(answer.tokens) {
                if scored.contains(status) {
                    done.stats.conversations += 1;
                    done.stats.input_tokens += u64::from(tokens);
                } else {
                    done.stats.failed += 1;
                }
            }
            done.first_failure = done.first_failure.or_else(|| answer.errors.into_iter().flatten().next());
            done.rows += 1;
            length += line.len() as u64;
        }
        Ok((done, length))
    }

    /// Creates the final output, once all scores are written.
    pub(crate) fn finish(self) -> Result<()> {
        if let Some(output) = &self.output {
            let mut rows =
                Rows::chain_files(self.beside.iter().map(|file| Rows::open(file).map(Rows::with_blank_lines)));
            let mut writer = Writer::create(output)?;
            for answer in Rows::open(&self.answers)? {
                let answer = answer??;
                match self.beside.is_empty() {
                    true => writer.line(answer.text())?,
                    false => {
                        let row = rows.next().context("--input has fewer rows than when it was scored")?;
                        // for an unreadable row, keep only the line with its error
                        let row =
                            row.parse().map_or_else(|_| Ok(answer.text().to_owned()), |row| joined(&row, &answer));
                        writer.line(&row?)?;
                    }
                }
            }
            writer.finish()?;
            fs::remove_file(&self.answers).with_context(|| format!("cannot remove {}", self.answers.display()))?;
        }
        // runs on a pipe have no note
        drop(fs::remove_file(self.note()));
        Ok(())
    }
}

/// Adds the results to the columns of the input row.
fn joined(row: &Row, answer: &Row) -> Result<String> {
    let columns = answer.columns().filter(|column| *column != "id" || row.columns().all(|known| known != "id"));
    let added = columns.map(|column| Ok((column, answer.get::<Value>(column)?.unwrap_or_default())));
    Ok(row.with(&added.collect::<Result<Vec<_>>>()?))
}
