//! The progress of a rank within its load, or within a step on the CPU. Both may take minutes.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use crate::error::{Error, Result};

/// The progress of a rank. Other threads read it, and cancel the load or steps through it.
#[derive(Debug, Default)]
pub struct StepProgress {
    /// Number of blocks of rows that have passed a layer in the current step, and the number at its end.
    done: AtomicUsize,
    total: AtomicUsize,
    ticks: AtomicUsize,
    read_bytes: AtomicUsize,
    is_cancelled: AtomicBool,
}

impl StepProgress {
    /// Returns the finished part of the current step in percent; None between steps.
    pub fn percent(&self) -> Option<usize> {
        (100 * self.done.load(Relaxed)).checked_div(self.total.load(Relaxed))
    }

    /// Returns a number that grows for as long as the rank computes or reads.
    pub fn ticks(&self) -> usize {
        self.ticks.load(Relaxed)
    }

    /// Returns the number of bytes of weights that the rank has read.
    pub fn read_bytes(&self) -> usize {
        self.read_bytes.load(Relaxed)
    }

    pub(crate) fn count_read(&self, bytes: usize) {
        self.read_bytes.fetch_add(bytes, Relaxed);
    }

    /// Makes the load, the current step and all later ones fail, or permits steps again.
    pub fn set_cancelled(&self, is_cancelled: bool) {
        self.is_cancelled.store(is_cancelled, Relaxed);
    }

    /// Runs a step that calls [`advance`](Self::advance) at most `total` times.
    pub(crate) fn track<T>(&self, total: usize, step: impl FnOnce() -> T) -> T {
        self.done.store(0, Relaxed);
        self.total.store(total, Relaxed);
        let result = step();
        self.total.store(0, Relaxed);
        result
    }

    /// Counts a block of rows that has passed a layer. Fails if the step is cancelled.
    pub(crate) fn advance(&self) -> Result<()> {
        self.done.fetch_add(1, Relaxed);
        self.tick()
    }

    /// Records other work. Fails if the step is cancelled.
    pub(crate) fn tick(&self) -> Result<()> {
        self.ticks.fetch_add(1, Relaxed);
        self.check_cancelled()
    }

    /// Fails if the load or the step is cancelled.
    pub(crate) fn check_cancelled(&self) -> Result<()> {
        if self.is_cancelled.load(Relaxed) { Err(Error::Cancelled) } else { Ok(()) }
    }
}
