//! The progress of a long phase of a start: a bar on a terminal, and lines in the log.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use indicatif::{DecimalBytes, ProgressBar, ProgressDrawTarget, ProgressStyle};

/// A phase that is reported until it is dropped.
pub struct Phase {
    bar: ProgressBar,
    /// Ends the reporting thread when it is dropped.
    _stop: Sender<()>,
}

const REDRAW_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

impl Phase {
    /// Starts a phase of unknown length. A bar is drawn only if standard error is a terminal.
    pub fn start(activity: String, shows_bar: bool) -> Self {
        Self::new(activity, None, shows_bar)
    }

    /// Starts a phase that handles this many bytes.
    pub(crate) fn with_bytes(activity: String, total_bytes: u64, shows_bar: bool) -> Self {
        Self::new(activity, Some(total_bytes), shows_bar)
    }

    fn new(activity: String, total_bytes: Option<u64>, shows_bar: bool) -> Self {
        let template = match total_bytes {
            Some(_) => "{msg} [{wide_bar}] {bytes}/{total_bytes} {bytes_per_sec} ({eta})",
            None => "{msg}, {elapsed}",
        };
        let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        let target = if shows_bar { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
        let bar = ProgressBar::with_draw_target(total_bytes, target).with_style(style).with_message(activity);

        let (stop, stopped) = channel();
        let phase = Self { bar: bar.clone(), _stop: stop };
        // A thread also reports while the work is stalled. The work goes on if none can be started.
        let _ = thread::Builder::new().name("progress".to_owned()).spawn(move || {
            let mut next_line = LOG_INTERVAL;
            while stopped.recv_timeout(REDRAW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                bar.tick();
                if bar.is_hidden() && bar.elapsed() >= next_line {
                    tracing::info!("{}", describe(&bar));
                    next_line = bar.elapsed() + LOG_INTERVAL;
                }
            }
        });
        phase
    }

    /// Sets the number of bytes that are done.
    pub fn set_bytes(&self, bytes: u64) {
        self.bar.set_position(bytes);
    }

    pub(crate) fn add_bytes(&self, bytes: u64) {
        self.bar.inc(bytes);
    }

    pub(crate) fn remove_bytes(&self, bytes: u64) {
        self.bar.dec(bytes);
    }
}

impl Drop for Phase {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

fn describe(bar: &ProgressBar) -> String {
    let activity = bar.message();
    let seconds = bar.elapsed().as_secs();
    let done = DecimalBytes(bar.position());
    match bar.length() {
        Some(total) => format!("{activity}: {done} of {} after {seconds} s", DecimalBytes(total)),
        None if bar.position() > 0 => format!("{activity}: {done} after {seconds} s"),
        None => format!("{activity}: {seconds} s so far"),
    }
}
