//! The groups that wait for the models of a reward's checks. Their memory is bounded, and no call waits for room.
//!
//! Each check has its own share of the memory and its own order, so one that hangs does not stop the others.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use tokio::sync::{Mutex, MutexGuard, OwnedSemaphorePermit, Semaphore, mpsc};

use super::answer::RawAnswers;
use super::caller::Caller;
use super::input::ScoreInput;
use super::options::CallOptions;
use crate::metrics::Owner;

/// The queue of one reward.
pub(super) struct CheckQueue {
    sender: mpsc::UnboundedSender<CheckJob>,
    receiver: Mutex<mpsc::UnboundedReceiver<CheckJob>>,
    /// One for each check with a model.
    lines: Vec<CheckLine>,
    random: RandomState,
}

struct CheckLine {
    memory: Arc<Semaphore>,
    /// Held while the check scores a group. Groups get it in the order of their arrival.
    turn: Mutex<()>,
}

/// The place of a group in the line of a check.
pub(super) struct CheckTicket {
    /// The index of the check.
    pub(super) check: usize,
    _memory: OwnedSemaphorePermit,
}

/// The responses to one prompt, with their rewards.
pub(super) struct CheckJob {
    pub(super) caller: Caller,
    pub(super) options: CallOptions,
    pub(super) inputs: Vec<ScoreInput>,
    pub(super) raw: RawAnswers,
    pub(super) run: Owner,
    /// The time of the rewards, in seconds since 1970.
    pub(super) time: f64,
    /// The checks that score the group.
    pub(super) tickets: Vec<CheckTicket>,
}

const MEMORY_BYTES: usize = 64 << 20;
/// Memory of a job and of the future that waits for its turn, without the inputs.
const JOB_BYTES: usize = size_of::<CheckJob>() + 2048;
/// Time within which the responses to a prompt get the same draw, also if they come in several calls.
const DRAW_SECONDS: f64 = 60.0;

impl CheckQueue {
    pub(super) fn new(checks: usize) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let line = |_| CheckLine { memory: Semaphore::new(MEMORY_BYTES / checks).into(), turn: Mutex::default() };
        Self { sender, receiver: receiver.into(), lines: (0..checks).map(line).collect(), random: RandomState::new() }
    }

    /// Returns a number from 0 to below 1. The checks with a greater share score the group. A single response has the
    /// hash of its prompt.
    pub(super) fn draw(&self, single_prompt: Option<u64>, time: f64) -> f64 {
        let bits = match single_prompt {
            Some(hash) => self.random.hash_one((hash, (time / DRAW_SECONDS) as u64)),
            None => fastrand::u64(..),
        };
        f64::from(bits as u32) / (f64::from(u32::MAX) + 1.0)
    }

    /// Reserves room for a group of this size in the line of a check; None if there is none.
    pub(super) fn reserve(&self, check: usize, bytes: usize) -> Option<CheckTicket> {
        let bytes = u32::try_from(bytes + JOB_BYTES).ok()?;
        let memory = Arc::clone(&self.lines[check].memory).try_acquire_many_owned(bytes).ok()?;
        Some(CheckTicket { check, _memory: memory })
    }

    pub(super) fn push(&self, job: CheckJob) {
        // the queue holds its own receiver
        let _ = self.sender.send(job);
    }

    pub(super) async fn pop(&self) -> Option<CheckJob> {
        self.receiver.lock().await.recv().await
    }

    /// Waits until a check has finished its earlier groups.
    pub(super) async fn take_turn(&self, check: usize) -> MutexGuard<'_, ()> {
        self.lines[check].turn.lock().await
    }
}
