//! The audit log: a line of JSON for each request, with its key, tenant and weights, and for each change of a model's
//! versions. It never contains the conversations.
//!
//! - A thread writes the lines, so no request waits for a disk. Lines that do not fit into its queue are dropped and
//!   counted.
//! - The file is opened again for each batch of lines, so it can be moved away at any time.
//! - If the file ends with half a record, after a full disk or a crash, the next record starts on a new line.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use serde::Serialize;

use super::moment::Moment;
use crate::metrics;

/// The queue and thread that write the log. Empty after [`Audit::close`].
pub(super) struct Audit(Mutex<Option<AuditWriter>>);

struct AuditWriter {
    lines: SyncSender<String>,
    thread: JoinHandle<()>,
}

/// A request, or the part of it that was scored by the same weights.
#[derive(Debug, Clone, Serialize)]
pub(super) struct AuditRecord<'a> {
    pub(super) time: Moment,
    /// Id of the key.
    pub(super) key: Option<&'a str>,
    pub(super) tenant: &'a str,
    pub(super) model: &'a str,
    pub(super) generation: Option<u64>,
    /// `None` for conversations without a score.
    pub(super) fingerprint: Option<&'a str>,
    pub(super) conversations: u64,
    pub(super) tokens: u64,
}

/// A change of a model's versions.
#[derive(Debug, Clone, Serialize)]
pub(super) struct ChangeRecord<'a> {
    pub(super) time: Moment,
    /// Id of the key.
    pub(super) key: Option<&'a str>,
    pub(super) tenant: &'a str,
    pub(super) model: &'a str,
    /// The change, such as `promote 2`.
    pub(super) change: &'a str,
}

/// Maximum number of lines that wait to be written.
const LINES: usize = 64 << 10;

// === impl Audit ===

impl Audit {
    /// Starts to append to a file.
    ///
    /// # Errors
    /// If the file cannot be opened, or no thread can be started.
    pub(super) fn start(path: &Path) -> io::Result<Self> {
        open(path)?;
        let (lines, waiting) = sync_channel(LINES);
        let path = path.to_owned();
        let thread = thread::Builder::new().name("audit".to_owned()).spawn(move || write(&path, &waiting))?;
        Ok(Self(Mutex::new(Some(AuditWriter { lines, thread }))))
    }

    pub(super) fn add(&self, line: &impl Serialize) {
        let text = serde_json::to_string(line).unwrap_or_default() + "\n";
        if self.lock().as_ref().is_none_or(|writer| writer.lines.try_send(text).is_err()) {
            metrics::unaudited(1);
        }
    }

    /// Waits until all lines are written. Later ones are dropped.
    pub(super) fn close(&self) {
        if let Some(AuditWriter { lines, thread }) = self.lock().take() {
            drop(lines);
            // the thread returns nothing
            let _ = thread.join();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<AuditWriter>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        self.close();
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)
}

/// Returns true if the file ends with an incomplete line.
fn is_cut(path: &Path) -> bool {
    // only regular files can be checked, not pipes
    let length = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file).map_or(0, |file| file.len());
    let mut last = [b'\n'];
    length > 0 && File::open(path).is_ok_and(|file| file.read_exact_at(&mut last, length - 1).is_ok()) && last != *b"\n"
}

/// Writes the lines in batches, until the queue is closed.
fn write(path: &Path, waiting: &Receiver<String>) {
    let mut is_well = true;
    while let Ok(first) = waiting.recv() {
        let lines: Vec<String> = std::iter::once(first).chain(waiting.try_iter().take(LINES)).collect();
        let text = if is_cut(path) { "\n" } else { "" }.to_owned() + &lines.concat();
        let written = open(path).and_then(|mut file| file.write_all(text.as_bytes()));
        if let Err(error) = &written {
            metrics::unaudited(lines.len() as u64);
            if is_well {
                tracing::error!(path = %path.display(), %error, "cannot write the audit log, continuing without it");
            }
        }
        is_well = written.is_ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line() -> AuditRecord<'static> {
        AuditRecord {
            time: Moment::new(0),
            key: None,
            tenant: "lab",
            model: "m",
            generation: Some(1),
            fingerprint: Some("f"),
            conversations: 1,
            tokens: 2,
        }
    }

    #[test]
    fn a_record_after_a_partial_one_starts_on_a_new_line() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("audit");
        let half = r#"{"time":"2026-12-20T23:42"#;
        std::fs::write(&path, half).unwrap();
        for _ in 0..2 {
            let audit = Audit::start(&path).unwrap();
            audit.add(&line());
            audit.close();
        }
        let text = std::fs::read_to_string(&path).unwrap();
        let record = serde_json::to_string(&line()).unwrap();
        assert_eq!(text, format!("{half}\n{record}\n{record}\n"));
    }

    #[test]
    fn the_audit_log_is_flushed_on_close_and_recreated_after_rotation() {
        let folder = tempfile::tempdir().unwrap();
        let (path, moved) = (folder.path().join("audit"), folder.path().join("audit.1"));
        let line = line();
        let audit = Audit::start(&path).unwrap();
        audit.add(&line);
        while std::fs::metadata(&path).unwrap().len() == 0 {
            thread::yield_now();
        }
        std::fs::rename(&path, &moved).unwrap();
        (0..3).for_each(|_| audit.add(&line));
        audit.close();
        let texts = [&moved, &path].map(|path| std::fs::read_to_string(path).unwrap());
        let expected = r#"{"time":"1970-01-01T00:00:00Z","key":null,"tenant":"lab","model":"m","generation":1,"fingerprint":"f","conversations":1,"tokens":2}"#;
        assert_eq!(texts, [1, 3].map(|lines| format!("{expected}\n").repeat(lines)));
        assert!(Audit::start(&folder.path().join("none/audit")).is_err());
    }
}
