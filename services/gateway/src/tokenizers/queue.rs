//! The queue of tokenizer jobs. It limits the number of running jobs to the number of threads, and their memory.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dispatch::{FairQueue, QueueKey};

use super::JobCost;
use crate::metrics;

/// Queued jobs, and the threads and memory in use.
pub(super) struct JobQueue {
    threads: usize,
    max_memory: usize,
    state: Mutex<State>,
}

struct State {
    /// The ids of the queued jobs, in the order in which they start. A job's bytes count as its tokens.
    waiting: FairQueue<u64>,
    jobs: HashMap<u64, QueuedJob>,
    next_id: u64,
    /// Number of threads in use.
    running: usize,
    /// Bytes of memory used by running jobs.
    memory: usize,
}

struct QueuedJob {
    queue_key: QueueKey,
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
const TURN_BYTES: u64 = 64 << 10;

// === impl JobQueue ===

impl JobQueue {
    pub(super) fn new(threads: usize, max_memory: usize) -> Self {
        let state =
            State { waiting: FairQueue::new(TURN_BYTES), jobs: HashMap::new(), next_id: 0, running: 0, memory: 0 };
        Self { threads, max_memory, state: Mutex::new(state) }
    }

    /// Appends a job to its lane. Returns the id by which it can be removed.
    pub(super) fn push(&self, cost: JobCost, work: Box<dyn FnOnce() + Send>) -> u64 {
        let JobCost { queue_key, bytes, memory } = cost;
        let mut state = self.lock();
        let id = state.next_id;
        state.next_id += 1;

        state.waiting.push(&[(id, bytes.max(1) as u64)], &queue_key);
        state.jobs.insert(id, QueuedJob { queue_key, bytes, job: Job { memory, work } });
        state.update_gauges();
        id
    }

    /// Removes a job that has not started.
    pub(super) fn remove(&self, id: u64) {
        let mut state = self.lock();
        if let Some(QueuedJob { queue_key, .. }) = state.jobs.remove(&id) {
            state.waiting.remove(id, &queue_key);
            state.update_gauges();
        }
    }

    /// Returns the next job, if there are a thread and memory for it.
    pub(super) fn start_next(&self) -> Option<Job> {
        let mut state = self.lock();
        if state.running >= self.threads {
            return None;
        }

        let job = state.pop(self.max_memory, usize::MAX)?;
        state.running += 1;
        Some(job)
    }

    /// Returns the next job, if it has at most `max_bytes` bytes and there is memory for it.
    pub(super) fn take_small(&self, max_bytes: usize) -> Option<Job> {
        self.lock().pop(self.max_memory, max_bytes)
    }

    /// Frees the thread of a finished job.
    pub(super) fn release_thread(&self) {
        self.lock().running -= 1;
    }

    /// Releases memory.
    pub(super) fn release_memory(&self, memory: usize) {
        let mut state = self.lock();
        state.memory -= memory;
        state.update_gauges();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === impl State ===

impl State {
    /// Takes the next job if it has at most `max_bytes`, and if its memory fits. No job overtakes it.
    fn pop(&mut self, max_memory: usize, max_bytes: usize) -> Option<Job> {
        let first = self.waiting.first()?;
        let queued = self.jobs.get(&first)?;
        if queued.bytes > max_bytes || self.memory + queued.job.memory > max_memory {
            return None;
        }

        self.waiting.pop();
        let job = self.jobs.remove(&first)?.job;
        self.memory += job.memory;
        self.update_gauges();
        Some(job)
    }

    fn update_gauges(&self) {
        metrics::set_tokenizers(self.waiting.pieces(), self.waiting.tokens(), self.memory);
    }
}
