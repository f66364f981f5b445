//! The groups that wait for the models of a reward's checks. Their memory is bounded, and no call waits for room.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};

use super::answer::RawAnswers;
use super::caller::Caller;
use super::input::ScoreInput;
use super::options::CallOptions;
use crate::metrics::Owner;

/// The queue of one reward.
pub(super) struct CheckQueue {
    sender: mpsc::UnboundedSender<(CheckJob, OwnedSemaphorePermit)>,
    receiver: Mutex<mpsc::UnboundedReceiver<(CheckJob, OwnedSemaphorePermit)>>,
    memory: Arc<Semaphore>,
    random: RandomState,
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
    /// A number from 0 to below 1. The checks with a greater share score the group.
    pub(super) draw: f64,
}

const MEMORY_BYTES: usize = 64 << 20;
/// Time within which the responses to a prompt get the same draw, also if they come in several calls.
const DRAW_SECONDS: f64 = 60.0;

impl CheckQueue {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self {
            sender,
            receiver: receiver.into(),
            memory: Semaphore::new(MEMORY_BYTES).into(),
            random: RandomState::new(),
        }
    }

    /// Returns the draw of a group. A single response has the hash of its prompt.
    pub(super) fn draw(&self, single_prompt: Option<u64>, time: f64) -> f64 {
        let bits = match single_prompt {
            Some(hash) => self.random.hash_one((hash, (time / DRAW_SECONDS) as u64)),
            None => fastrand::u64(..),
        };
        f64::from(bits as u32) / (f64::from(u32::MAX) + 1.0)
    }

    /// Adds a job of this size. Returns false if there is no room.
    pub(super) fn push(&self, bytes: usize, job: impl FnOnce() -> CheckJob) -> bool {
        let bytes = u32::try_from(bytes + size_of::<CheckJob>()).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.memory).try_acquire_many_owned(bytes);
        permit.is_ok_and(|permit| self.sender.send((job(), permit)).is_ok())
    }

    /// Waits for the next job. Its memory counts until the permit is dropped.
    pub(super) async fn pop(&self) -> Option<(CheckJob, OwnedSemaphorePermit)> {
        self.receiver.lock().await.recv().await
    }
}
