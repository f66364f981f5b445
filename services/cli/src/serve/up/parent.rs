//! Support for a program that starts `assay up`: the file that tells it the address, and the end with that program.

use std::path::{Path, PathBuf};
use std::{fs, io, process, thread};

use anyhow::{Context as _, Result, ensure};
use runtime::Shutdown;

/// The file of `--ready-file`. It exists only while the server serves.
pub(super) struct ReadyFile {
    path: PathBuf,
    /// The file beside it that is written first.
    temporary: PathBuf,
}

/// Begins the shutdown when standard input is closed.
pub(super) fn shut_down_with_stdin(shutdown: Shutdown) -> Result<()> {
    let watch = move || {
        // An input that cannot be read counts as closed.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        tracing::info!("standard input is closed, shutting down");
        shutdown.begin();
    };

    thread::Builder::new().name("stdin".to_owned()).spawn(watch).context("cannot watch standard input")?;
    Ok(())
}

// === impl ReadyFile ===

impl ReadyFile {
    /// Removes the file of an earlier server, and checks that a new one can be written.
    pub(super) fn prepare(path: &Path) -> Result<Self> {
        let is_replaceable = path.symlink_metadata().map_or(true, |metadata| metadata.is_file());
        ensure!(is_replaceable, "--ready-file {} is not a regular file: choose another path", path.display());

        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!(".{}.tmp", process::id()));
        let file = Self { path: path.to_owned(), temporary: temporary.into() };

        file.write_temporary("").and_then(|()| fs::remove_file(&file.temporary)).with_context(|| file.failure())?;
        if path.exists() {
            fs::remove_file(path).with_context(|| file.failure())?;
        }
        Ok(file)
    }

    /// Writes the URL. A reader sees all of it, or no file.
    pub(super) fn write(&self, url: &str) -> Result<()> {
        let written = self.write_temporary(&format!("{url}\n"));
        written.and_then(|()| fs::rename(&self.temporary, &self.path)).with_context(|| self.failure())
    }

    fn write_temporary(&self, text: &str) -> io::Result<()> {
        // In a shared folder, an existing file may be someone else's link.
        io::Write::write_all(&mut fs::File::create_new(&self.temporary)?, text.as_bytes())
    }

    fn failure(&self) -> String {
        format!("cannot write --ready-file {}", self.path.display())
    }
}

impl Drop for ReadyFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
