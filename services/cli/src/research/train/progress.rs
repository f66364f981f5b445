//! Shows the progress of a training run: one bar for each phase. Without a terminal the bars are hidden.

use indicatif::{ProgressBar, ProgressStyle};
use train::RunObserver;

/// The progress bar of the current phase.
pub(super) struct TrainingProgress {
    bar: ProgressBar,
}

// === impl TrainingProgress ===

impl TrainingProgress {
    pub(super) fn new() -> Self {
        Self { bar: ProgressBar::hidden() }
    }
}

impl RunObserver for TrainingProgress {
    fn features_started(&mut self, total_pairs: usize) {
        self.bar = new_bar(total_pairs).with_message("features of the pairs");
    }

    fn features_computed(&mut self, pairs: usize) {
        self.bar.inc(pairs as u64);
    }

    fn steps_started(&mut self, done_steps: usize, total_steps: usize) {
        self.bar = new_bar(total_steps).with_position(done_steps as u64);
    }

    fn step_finished(&mut self, loss: f64, held_out_loss: f64) {
        self.bar.set_message(format!("loss {loss:.3}, held out {held_out_loss:.3}"));
        self.bar.inc(1);
    }

    fn phase_finished(&mut self) {
        self.bar.finish_and_clear();
    }
}

fn new_bar(length: usize) -> ProgressBar {
    let bar = ProgressBar::new(length as u64);
    match ProgressStyle::with_template("{bar:20} {pos}/{len} {msg} {elapsed}, {eta} to go") {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}
