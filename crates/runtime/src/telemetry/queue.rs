//! A log writer that never blocks: lines wait in a bounded queue for a thread that writes them. If stderr is not read,
//! lines are dropped and counted, and the next line that is written is preceded by their number.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread;
use std::time::Duration;

use tracing_subscriber::fmt::MakeWriter;

/// The queue of log lines. Clones share it.
#[derive(Clone)]
pub(super) struct LogQueue {
    lines: SyncSender<LogMessage>,
    dropped: Arc<AtomicU64>,
}

/// Flushes the queue when it is dropped, within a short time limit.
pub(super) struct Flush(SyncSender<LogMessage>);

enum LogMessage {
    Line(Vec<u8>),
    /// A request for an answer once all earlier lines are written.
    Flush(Sender<()>),
}

/// Maximum number of queued lines.
const MAX_QUEUED_LINES: usize = 4096;
/// Time limit for the last flush.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

// === impl LogQueue ===

impl LogQueue {
    /// Starts a thread that writes lines to `out`.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub(super) fn start(out: impl Write + Send + 'static) -> io::Result<(Self, Flush)> {
        let (lines, receiver) = sync_channel(MAX_QUEUED_LINES);
        let dropped = Arc::<AtomicU64>::default();
        let thread_dropped = Arc::clone(&dropped);

        thread::Builder::new().name("log".to_owned()).spawn(move || write_lines(out, &receiver, &thread_dropped))?;
        Ok((Self { lines: lines.clone(), dropped }, Flush(lines)))
    }
}

fn write_lines(mut out: impl Write, receiver: &Receiver<LogMessage>, dropped: &AtomicU64) {
    let mut reported = 0;
    for message in receiver {
        // errors of the log itself cannot be logged
        match message {
            LogMessage::Line(line) => {
                let dropped = dropped.load(Ordering::Relaxed);
                if dropped > reported {
                    let _ = writeln!(
                        out,
                        "{} log lines were dropped: the log was not read fast enough",
                        dropped - reported
                    );
                    reported = dropped;
                }
                let _ = out.write_all(&line);
            }
            LogMessage::Flush(done) => {
                let _ = out.flush();
                let _ = done.send(());
            }
        }
    }
}

impl Write for LogQueue {
    /// Queues a whole line. The log's layer writes one line per call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.lines.try_send(LogMessage::Line(line.to_vec())).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            metrics::counter!("assay_log_lines_dropped_total").increment(1);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'w> MakeWriter<'w> for LogQueue {
    type Writer = Self;

    fn make_writer(&'w self) -> Self {
        self.clone()
    }
}

// === impl Flush ===

impl Drop for Flush {
    fn drop(&mut self) {
        let (done, written) = channel();
        // a full queue means that stderr is not read, so there is no point in waiting
        if self.0.try_send(LogMessage::Flush(done)).is_ok() {
            let _ = written.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

#[cfg(test)]
mod tests;
