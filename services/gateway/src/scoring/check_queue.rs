//! The groups that wait for the models of a reward's checks. Their memory is bounded, and no call waits for room.
//!
//! Each check has its own share of the memory and its own order, so one that hangs does not stop the others. Each tenant
//! has its own turns, so a large one does not keep a small one waiting.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Weak};

use dispatch::TenantId;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};

use super::answer::RawAnswers;
use super::caller::Caller;
use super::input::ScoreInput;
use super::options::CallOptions;
use crate::runs::RunId;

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
    /// The turns of each tenant that has groups. Groups get them in the order of their arrival.
    turns: Mutex<HashMap<TenantId, Weak<Semaphore>>>,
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
    pub(super) run: RunId,
    /// The time of the rewards, in seconds since 1970.
    pub(super) time: f64,
    /// The checks that score the group.
    pub(super) tickets: Vec<CheckTicket>,
}

const MEMORY_BYTES: usize = 64 << 20;
/// Memory of a job and of the future that waits for its turn, without the inputs.
const JOB_BYTES: usize = size_of::<CheckJob>() + 2048;
/// Maximum number of a tenant's groups that a check scores at a time.
const MAX_TURNS: usize = 1024;
/// Time within which the responses to a prompt get the same draw, also if they come in several calls.
const DRAW_SECONDS: f64 = 60.0;

impl CheckQueue {
    pub(super) fn new(checks: usize) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let line = |_| CheckLine { memory: Semaphore::new(MEMORY_BYTES / checks).into(), turns: Mutex::default() };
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

    /// Waits until a check has room for a group, if it scores `capacity` responses of a tenant at a time.
    pub(super) async fn take_turn(
        &self,
        check: usize,
        job: &CheckJob,
        capacity: usize,
    ) -> Option<OwnedSemaphorePermit> {
        let mut tenants = self.lines[check].turns.lock().await;
        let turns = tenants.get(&job.caller.tenant).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turns = Arc::new(Semaphore::new(MAX_TURNS));
            tenants.retain(|_, turns| turns.strong_count() > 0);
            tenants.insert(job.caller.tenant.clone(), Arc::downgrade(&turns));
            turns
        });
        drop(tenants);

        let responses: usize = job.inputs.iter().map(|input| input.conversations).sum();
        let share = (MAX_TURNS * responses / capacity).clamp(1, MAX_TURNS);
        turns.acquire_many_owned(share as u32).await.ok()
    }
}
