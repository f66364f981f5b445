//! Watches the progress of ranks within a step, for the time limits and for the log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use model::StepProgress;

/// The progress of the ranks at the last look.
pub(super) struct ProgressWatch {
    progress: Arc<StepProgress>,
    ticks: usize,
    percent: Option<usize>,
    /// The start of the step, or its last line in the log.
    silent_since: Instant,
}

/// Interval at which the progress of a long step is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

impl ProgressWatch {
    pub(super) fn new(progress: Arc<StepProgress>) -> Self {
        Self { ticks: progress.ticks(), progress, percent: None, silent_since: Instant::now() }
    }

    /// Returns true if the ranks have computed or read something since the last call.
    pub(super) fn has_advanced(&mut self) -> bool {
        self.log_long_step();
        let ticks = self.progress.ticks();
        std::mem::replace(&mut self.ticks, ticks) != ticks
    }

    fn log_long_step(&mut self) {
        let before = std::mem::replace(&mut self.percent, self.progress.percent());
        if let Some(percent) = self.percent
            && before.is_some_and(|before| before <= percent)
        {
            if self.silent_since.elapsed() < LOG_INTERVAL {
                return;
            }
            tracing::info!(percent, "computing a long step");
        }
        self.silent_since = Instant::now();
    }
}
