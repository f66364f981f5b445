//! Processes files of rows on all cores. Rows keep their order, and memory does not depend on their number.

use std::path::{Path, PathBuf};
use std::{iter, mem};

use anyhow::{Result, bail};
use indicatif::{ProgressBar, ProgressStyle};
use rayon::iter::{IntoParallelIterator as _, ParallelIterator as _};
use records::{Rows, Unparsed};

/// Bytes of rows that are processed together.
const BATCH: usize = 4 << 20;
/// Memory of a row in addition to its bytes.
const ROW: usize = 64;

/// Calls `work` for each row of a file, on all cores, and passes the results to `take` in order. `worker` creates the
/// state of a thread.
pub(crate) fn each<W, T: Send>(
    path: &Path,
    worker: impl Fn() -> W + Sync,
    work: impl Fn(&mut W, Unparsed) -> T + Sync,
    mut take: impl FnMut(T) -> Result<()> + Send,
) -> Result<()> {
    let bar = progress(path);
    let shown = bar.clone();
    // a read error arrives as a row
    let mut rows = Rows::chain_files(iter::once(Rows::open_with_progress(path, move |bytes| shown.inc(bytes))));
    let (mut read, mut done) = (batch(&mut rows), Vec::new());
    while !(read.is_empty() && done.is_empty()) {
        let (now, before) = (mem::take(&mut read), mem::take(&mut done));
        let next = || before.into_iter().try_for_each(&mut take).map(|()| batch(&mut rows));
        let (next, now) = rayon::join(next, || now.into_par_iter().map_init(&worker, &work).collect());
        (read, done) = (next?, now);
    }
    bar.finish_and_clear();
    Ok(())
}

/// Returns the next rows; empty at the end of the file.
fn batch(rows: &mut impl Iterator<Item = Unparsed>) -> Vec<Unparsed> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < BATCH
        && let Some(row) = rows.next()
    {
        bytes += row.bytes() + ROW;
        batch.push(row);
    }
    batch
}

/// Creates a progress bar for reading a file; it is hidden without a terminal.
fn progress(path: &Path) -> ProgressBar {
    let bar = ProgressBar::new(path.metadata().map_or(0, |file| file.len())).with_message(path.display().to_string());
    match ProgressStyle::with_template("{msg} {bar:20} {percent:>3}% {bytes_per_sec} {elapsed}, {eta} to go") {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

/// Refuses an output folder that contains one of the input files, which might be overwritten.
pub(crate) fn check<'a>(mut files: impl Iterator<Item = &'a PathBuf>, output: &Path) -> Result<()> {
    // a folder that does not exist has no files
    let Ok(output) = output.canonicalize() else { return Ok(()) };
    let is_inside = |file: &&PathBuf| file.canonicalize().is_ok_and(|file| file.parent() == Some(output.as_path()));
    match files.find(is_inside) {
        Some(file) => bail!("{} is in the --output folder and might be overwritten", file.display()),
        None => Ok(()),
    }
}
