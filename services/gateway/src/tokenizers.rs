//! The thread pool that renders and tokenizes, apart from the threads that serve clients.
//!
//! Waiting jobs are ordered like waiting pieces: fairly by bytes between tenants, and by lanes within a tenant. The
//! memory of running jobs is limited.
//!
//! A job may take seconds. So every few kilobytes it checks if its caller still waits, and lets a small job run in
//! between. Such jobs take at most half of its time.

mod queue;

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dispatch::QueueKey;
use rayon::{ThreadPool, ThreadPoolBuildError, ThreadPoolBuilder};
use runtime::trace::STAGE;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tracing::Span;

use self::queue::{Job, JobQueue};

/// The thread pool and its queue. Clones share them.
#[derive(Clone)]
pub(crate) struct Tokenizers(Arc<TokenizerPool>);

struct TokenizerPool {
    pool: ThreadPool,
    queue: JobQueue,
}

/// Tells a job if its result is still wanted.
pub(crate) trait Cancellation: Sync {
    /// Returns false once the caller has gone and the rest can be skipped. Call it often: it also runs small jobs in
    /// between.
    fn is_wanted(&self) -> bool;
}

/// The cost of a job.
pub(crate) struct JobCost {
    /// The tenant and lane of the job.
    pub(crate) queue_key: QueueKey,
    /// Bytes of text. They determine the job's turn.
    pub(crate) bytes: usize,
    /// Bytes of memory that it uses.
    pub(crate) memory: usize,
}

/// The reason why a job has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobError {
    /// It needs more memory than the limit.
    TooLarge,
    /// It was not done by the deadline.
    TooLate,
    /// It panicked.
    Failed,
}

/// A running job, as seen by [`Cancellation`].
struct RunningJob<'a, T> {
    sender: &'a oneshot::Sender<T>,
    tokenizers: &'a Tokenizers,
    /// True if the job is large enough for small ones to run in between.
    is_large: bool,
    started: Instant,
    /// Microseconds spent on other jobs since then.
    yielded_micros: AtomicU64,
}

/// Removes a queued job when its caller goes away.
struct CancelJobOnDrop<'a> {
    queue: &'a JobQueue,
    id: u64,
}

/// Maximum memory of all running jobs, in bytes. It covers the text (a group's prompt once for each response), the data
/// of each conversation, and the tokenizer's working memory.
pub(crate) const MEMORY_LIMIT: usize = 256 << 20;
/// Maximum size in bytes of a job that runs within another.
const MAX_SMALL_JOB_BYTES: usize = 32 << 10;

thread_local! {
    /// True while this thread runs a job within another.
    static IS_NESTED: Cell<bool> = const { Cell::new(false) };
}

// === impl Tokenizers ===

impl Tokenizers {
    /// Creates a pool with this many threads, but at least one.
    pub(crate) fn new(threads: usize) -> Result<Self, ThreadPoolBuildError> {
        let threads = threads.max(1);
        let pool = ThreadPoolBuilder::new().num_threads(threads).thread_name(|n| format!("tokenizer-{n}")).build()?;
        Ok(Self(Arc::new(TokenizerPool { pool, queue: JobQueue::new(threads, MEMORY_LIMIT) })))
    }

    /// Returns the number of threads.
    pub(crate) fn threads(&self) -> usize {
        self.0.pool.current_num_threads()
    }

    /// Runs a job when it is its turn. Rayon's parallel iterators in the job use this pool.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        cost: JobCost,
        deadline: Instant,
        job: impl FnOnce(&dyn Cancellation) -> T + Send + 'static,
    ) -> Result<T, JobError> {
        if cost.memory > MEMORY_LIMIT {
            return Err(JobError::TooLarge);
        }

        let (sender, receiver) = oneshot::channel();
        let span = Span::current();
        let tokenizers = self.clone();
        let is_large = cost.bytes > MAX_SMALL_JOB_BYTES;
        let work = move || {
            let stage = tracing::debug_span!(target: STAGE, parent: &span, "tokenize");
            let running = RunningJob {
                sender: &sender,
                tokenizers: &tokenizers,
                is_large,
                started: Instant::now(),
                yielded_micros: AtomicU64::default(),
            };
            let result = stage.in_scope(|| job(&running));
            // the receiver is gone if the caller no longer waits
            let _ = sender.send(result);
        };

        let queue = &self.0.queue;
        let _cancel_on_drop = CancelJobOnDrop { id: queue.push(cost, Box::new(work)), queue };
        self.start_jobs();

        // a late job sees that its receiver is gone, and stops
        let result = timeout_at(deadline, receiver).await.map_err(|_| JobError::TooLate)?;
        result.map_err(|_| JobError::Failed)
    }

    /// Starts queued jobs as long as there are threads and memory for them.
    fn start_jobs(&self) {
        while let Some(job) = self.0.queue.start_next() {
            let tokenizers = self.clone();
            self.0.pool.spawn_fifo(move || {
                run_job(job, &tokenizers.0.queue);
                tokenizers.0.queue.release_thread();
                tokenizers.start_jobs();
            });
        }
    }

    /// Runs the next job if it is small, unless this thread runs one within another already.
    fn run_small_job(&self) {
        if IS_NESTED.get() {
            return;
        }
        if let Some(job) = self.0.queue.take_small(MAX_SMALL_JOB_BYTES) {
            IS_NESTED.set(true);
            run_job(job, &self.0.queue);
            IS_NESTED.set(false);
        }
    }
}

/// Runs a job and releases its memory. After a panic there is no result, and the caller gets an error.
fn run_job(job: Job, queue: &JobQueue) {
    let Job { memory, work } = job;
    if catch_unwind(AssertUnwindSafe(work)).is_err() {
        tracing::error!("a tokenizer thread panicked");
    }
    queue.release_memory(memory);
}

impl<T: Send> Cancellation for RunningJob<'_, T> {
    fn is_wanted(&self) -> bool {
        // checked first: for thousands of texts that are skipped, no other job is looked for
        if self.sender.is_closed() {
            return false;
        }

        // small jobs get at most half of the time
        let yielded = Duration::from_micros(self.yielded_micros.load(Ordering::Relaxed));
        if self.is_large && self.started.elapsed() >= 2 * yielded {
            let start = Instant::now();
            self.tokenizers.run_small_job();
            self.yielded_micros.fetch_add(start.elapsed().as_micros() as u64, Ordering::Relaxed);
        }
        true
    }
}

impl Drop for CancelJobOnDrop<'_> {
    fn drop(&mut self) {
        self.queue.remove(self.id);
    }
}

#[cfg(test)]
mod tests;
