//! Opens the input and output files of `assay score`. Existing files are changed only after all checks have passed.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::iter;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result, bail, ensure};
use proto::v1::Model;
use records::{Rows, Unparsed, Writer};

use super::args::Score;
use super::output::{Ending, PreviousRun, RunSettings};
use crate::sources;

/// The opened files of a run.
pub(crate) struct Files {
    input: RowSource,
    /// Size of the input, if it is known.
    pub(crate) bytes: Option<u64>,
    /// The file to write scores to, and the way to complete it.
    output: Option<(File, Ending)>,
    stats: Option<File>,
}

enum RowSource {
    /// A stream that can be read only once, and its name in errors.
    Pipe(File, String),
    Files(Vec<PathBuf>),
}

/// A run that is ready to start.
pub(crate) struct ReadyRun {
    /// The rows without those that are done, each with the number of input bytes read so far.
    pub(crate) rows: Box<dyn Iterator<Item = (Unparsed, u64)> + Send>,
    pub(crate) output: ScoreWriter,
    pub(crate) stats: Option<File>,
    /// The results of an interrupted run.
    pub(crate) done: PreviousRun,
    pub(crate) ending: Option<Ending>,
}

/// A buffered writer for the output.
pub(crate) type ScoreWriter = BufWriter<Box<dyn Write>>;

// === impl Files ===

impl Files {
    /// Opens all files. Refuses to overwrite the input, and to write output and stats to the same file.
    pub(crate) fn open(args: &Score) -> Result<Self> {
        let (input, read) = open_input(args)?;
        let bytes = matches!(input, RowSource::Files(_)).then(|| read.iter().map(Metadata::len).sum());
        let output = match args.output == Path::new("-") {
            true => None,
            false => Some(open_output(args, &input)?),
        };
        ensure!(
            !args.with_input || output.is_some() && matches!(input, RowSource::Files(_)),
            "--with-input reads the rows again at the end: --input and --output must be files"
        );
        let stats = args.stats.as_deref().map(open_stats).transpose()?;
        let written: Vec<(&str, Metadata)> = [("--output", written_to(args)), ("--stats", args.stats.as_deref())]
            .into_iter()
            .filter_map(|(flag, path)| Some((flag, path?.metadata().ok()?)))
            .collect();
        for (flag, metadata) in &written {
            ensure!(
                !read.iter().any(|read| same_file(metadata, read)),
                "{flag} is the input file: it would be overwritten"
            );
        }
        if let [(_, output), (_, stats)] = written.as_slice() {
            ensure!(!same_file(output, stats), "--output and --stats are the same file");
        }
        Ok(Self { input, bytes, output, stats })
    }

    /// Truncates the output files, but keeps the scores of an interrupted run with the same settings.
    pub(crate) fn begin(self, args: &Score, model: &Model) -> Result<ReadyRun> {
        let Self { input, output, stats, .. } = self;
        if let Some(stats) = stats.as_ref().filter(|stats| stats.metadata().is_ok_and(|it| it.is_file())) {
            stats.set_len(0)?;
        }
        let mut done = PreviousRun::default();
        let (output, ending): (Box<dyn Write>, _) = match output {
            None => (Box::new(io::stdout()), None),
            Some((file, ending)) => {
                if file.metadata()?.is_file() {
                    let purpose = match &input {
                        RowSource::Files(files) => Some(RunSettings::new(args, files, &model.fingerprint)?),
                        RowSource::Pipe(..) => None,
                    };
                    done = ending.resume(&file, purpose.as_ref(), &model.earlier_fingerprints)?;
                }
                (Box::new(file), Some(ending))
            }
        };
        let rows: Box<dyn Iterator<Item = _> + Send> = match input {
            // open the pipe in the reader's thread, because the writer may be slow
            RowSource::Pipe(pipe, name) => {
                let open = move || {
                    let rows = Rows::of_file(&name, pipe, |_| ())?.with_blank_lines();
                    if rows.is_table() {
                        sources::tell_of_table(&name);
                    }
                    Ok(rows)
                };
                Box::new(Rows::chain_files(iter::once_with(open)).map(|row| (row, 0)))
            }
            RowSource::Files(files) => Box::new(open_with_progress(files).skip(done.rows)),
        };
        Ok(ReadyRun { rows, output: BufWriter::new(output), stats, done, ending })
    }
}

/// Returns the rows of files, each with the number of bytes read so far.
fn open_with_progress(files: Vec<PathBuf>) -> impl Iterator<Item = (Unparsed, u64)> + Send {
    let read = Arc::new(AtomicU64::new(0));
    let so_far = Arc::clone(&read);
    let open = move |file: PathBuf| {
        let read = Arc::clone(&read);
        let rows = Rows::open_with_progress(&file, move |bytes| {
            read.fetch_add(bytes, Ordering::Relaxed);
        });
        rows.map(Rows::with_blank_lines)
    };
    Rows::chain_files(files.into_iter().map(open)).map(move |row| (row, so_far.load(Ordering::Relaxed)))
}

/// True if both are the same regular file. Terminals and /dev/null may be used twice.
fn same_file(a: &Metadata, b: &Metadata) -> bool {
    a.is_file() && (a.dev(), a.ino()) == (b.dev(), b.ino())
}

/// Opens the input and returns the metadata of each file.
fn open_input(args: &Score) -> Result<(RowSource, Vec<Metadata>)> {
    if args.input == [Path::new("-")] {
        let stdin = io::stdin();
        if stdin.is_terminal() {
            tracing::warn!(
                "reading conversations from the terminal, one JSON object per line; use --input to read a file"
            );
        }
        let file = File::from(stdin.as_fd().try_clone_to_owned().context("standard input")?);
        let metadata = file.metadata()?;
        return Ok((RowSource::Pipe(file, "-".to_owned()), vec![metadata]));
    }
    let files = sources::files(&args.input, &args.scorer.hub.options())?;
    let mut read = Vec::new();
    for file in &files {
        let name = file.display();
        // check the permission to read before the run starts
        let opened = File::open(file).with_context(|| format!("cannot open {name}"))?;
        read.push(opened.metadata()?);
        if !read.iter().all(Metadata::is_file) {
            ensure!(files.len() == 1, "{name} is not a regular file: it must be the only --input");
            return Ok((RowSource::Pipe(opened, name.to_string()), read));
        }
    }
    Ok((RowSource::Files(files), read))
}

fn written_to(args: &Score) -> Option<&Path> {
    Some(args.output.as_path()).filter(|output| *output != Path::new("-"))
}

/// Opens the file for scores: the output itself if lines can be written directly, otherwise a temporary file beside it.
fn open_output(args: &Score, input: &RowSource) -> Result<(File, Ending)> {
    let special = fs::metadata(&args.output).is_ok_and(|output| !output.is_file());
    let is_plain = special || Writer::is_plain(&args.output) && !args.with_input;
    let beside = match input {
        RowSource::Files(files) if args.with_input => files.clone(),
        _ => Vec::new(),
    };
    let ending = Ending::new(&args.output, is_plain, beside);
    Ok((open_for_writing(ending.answers())?, ending))
}

fn open_for_writing(path: &Path) -> Result<File> {
    let open = OpenOptions::new().write(true).create(true).truncate(false).open(path);
    open.with_context(|| format!("cannot write {}", path.display()))
}

fn open_stats(path: &Path) -> Result<File> {
    if path == Path::new("-") {
        bail!("--stats needs a file: only --input and --output accept -");
    }
    open_for_writing(path)
}
