//! The queue of tokenizer jobs. It limits the number of running jobs to the number of threads, and their memory.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dispatch::{FairQueue, QueueKey};

use super::JobCost;
use crate::metrics;

/// Queued jobs, and the threads and memory in use.
pub(super) struct JobQueue {
    threads: usize,
    room: usize,
    state: Mutex<State>,
}

struct State {
    waiting: FairQueue<u64>,
    jobs: HashMap<u64, Queued>,
    next: u64,
    running: usize,
    /// Bytes of memory used by running jobs.
    memory: usize,
}

struct Queued {
    share: QueueKey,
    bytes: usize,
    job: Job,
}

/// A job that may start.
pub(super) struct Job {
    pub(super) memory: usize,
    pub(super) work: Box<dyn FnOnce() + Send>,
}

/// Bytes of text per turn, after which a lane lets the tenant's other lanes go first. Larger texts are finished one
/// after another.
const TURN: u64 = 64 << 10;

// === impl JobQueue ===

impl JobQueue {
    pub(super) fn new(threads: usize, room: usize) -> Self {
        let (jobs, next, running, memory) = Default::default();
        let state = State { waiting: FairQueue::new(TURN), jobs, next, running, memory };
        Self { threads, room, state: Mutex::new(state) }
    }

    /// Appends a job to its lane. Returns the number by which it can be removed.
    pub(super) fn push(&self, load: JobCost, work: Box<dyn FnOnce() + Send>) -> u64 {
        let JobCost { share, bytes, memory } = load;
        let mut state = self.lock();
        let number = state.next;
        state.next += 1;
        state.waiting.push(&[(number, bytes.max(1) as u64)], &share);
        state.jobs.insert(number, Queued { share, bytes, job: Job { memory, work } });
        state.report();
        number
    }

    /// Removes a job that has not started.
    pub(super) fn take_back(&self, number: u64) {
        let mut state = self.lock();
        if let Some(Queued { share, .. }) = state.jobs.remove(&number) {
            state.waiting.remove(number, &share);
            state.report();
        }
    }

    /// Returns the next job, if there are a thread and memory for it.
    pub(super) fn begin(&self) -> Option<Job> {
        let mut state = self.lock();
        if state.running >= self.threads {
            return None;
        }
        let job = state.pop(self.room, usize::MAX)?;
        state.running += 1;
        Some(job)
    }

    /// Returns the next job, if it has at most `most` bytes and there is memory for it.
    pub(super) fn small(&self, most: usize) -> Option<Job> {
        self.lock().pop(self.room, most)
    }

    /// Frees the thread of a finished job.
    pub(super) fn end(&self) {
        self.lock().running -= 1;
    }

    /// Releases memory.
    pub(super) fn give_back(&self, memory: usize) {
        let mut state = self.lock();
        state.memory -= memory;
        state.report();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === impl State ===

impl State {
    fn pop(&mut self, room: usize, most: usize) -> Option<Job> {
        let first = self.waiting.first()?;
        let waiting = self.jobs.get(&first)?;
        if waiting.bytes > most || self.memory + waiting.job.memory > room {
            return None;
        }
        self.waiting.pop();
        let job = self.jobs.remove(&first)?.job;
        self.memory += job.memory;
        self.report();
        Some(job)
    }

    fn report(&self) {
        metrics::tokenizers(self.waiting.pieces(), self.waiting.tokens(), self.memory);
    }
}
