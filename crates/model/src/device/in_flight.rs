//! Steps in flight on a device. There are at most two, each with its own slot. A step is completed by its caller, or by
//! another caller that needs its slot.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use architecture::{Dtype, ModelShard};
use collective::Activations;
use protocol::Partials;

use super::plan::DevicePlan;
use super::{Device, Slot, SlotSizes};
use crate::batch::path_checksums;
use crate::error::{Error, Result};
use crate::footprint::MAX_STEPS_IN_FLIGHT;
use crate::layers::{ScoreHead, ScoreHeads};
use crate::numbers::from_bytes;
use crate::pass::Pass;

/// The slots of a device and its steps in flight.
pub(super) struct StepsInFlight {
    queue: Mutex<StepQueue>,
    /// The heads, which compute the scores from the pooled rows.
    heads: ScoreHeads,
    /// Takes their place in the check at load.
    features: ScoreHead,
    /// Width of a pooled row.
    hidden: usize,
    dtype: Dtype,
}

/// Free slots, and steps that are not completed.
struct StepQueue {
    free_slots: Vec<Box<dyn Slot>>,
    /// Oldest first.
    running: VecDeque<Arc<StepInFlight>>,
}

/// A submitted step and its result.
pub(super) struct StepInFlight(Mutex<State>);

enum State {
    Running { slot: Box<dyn Slot>, plan: Box<DevicePlan> },
    Completed(Result<Partials>),
    Taken,
}

// === impl StepsInFlight ===

impl StepsInFlight {
    /// Allocates the slots.
    pub(super) fn new(device: &dyn Device, step_tokens: usize, shard: &ModelShard, heads: ScoreHeads) -> Result<Self> {
        let hidden = shard.config.hidden;
        let features = ScoreHead::features(hidden, shard.rank_range(hidden));

        let dtype = device.dtype();
        let sizes = SlotSizes::new(step_tokens, hidden * dtype.size());
        let free_slots = (0..MAX_STEPS_IN_FLIGHT).map(|_| device.allocate_slot(sizes)).collect::<Result<_>>()?;
        let queue = Mutex::new(StepQueue { free_slots, running: VecDeque::new() });
        Ok(Self { queue, heads, features, hidden, dtype })
    }

    fn queue(&self) -> MutexGuard<'_, StepQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a step. `enqueue` receives a free slot, or the slot of the oldest step after it is completed.
    pub(super) fn start(
        &self,
        plan: DevicePlan,
        enqueue: impl FnOnce(&DevicePlan, &mut dyn Slot) -> Result<()>,
    ) -> Result<Arc<StepInFlight>> {
        let mut slot = self.acquire_slot()?;
        if let Err(error) = enqueue(&plan, &mut *slot) {
            // kernels that are already enqueued may still read the slot; their result does not matter
            let _ = slot.receive(0).and_then(|()| slot.wait().map(drop));
            self.queue().free_slots.push(slot);
            return Err(error);
        }

        let step = Arc::new(StepInFlight(Mutex::new(State::Running { slot, plan: Box::new(plan) })));
        self.queue().running.push_back(Arc::clone(&step));
        Ok(step)
    }

    /// Waits for a step and returns its result.
    pub(super) fn finish(&self, step: &Arc<StepInFlight>) -> Result<Partials> {
        self.complete(step);
        self.queue().running.retain(|other| !Arc::ptr_eq(other, step));
        step.take_result()
    }

    /// Waits for all steps, because the device must not write to memory that has been freed.
    pub(super) fn finish_all(&self) {
        loop {
            let oldest = self.queue().running.pop_front();
            let Some(step) = oldest else { return };
            self.complete(&step);
        }
    }

    /// Waits for a step, stores its result and frees its slot. Does nothing if this has already happened.
    fn complete(&self, step: &StepInFlight) {
        let mut state = step.state();
        let State::Running { slot, plan } = &mut *state else { return };

        let result = slot.wait().and_then(|results| self.read_partials(results, plan));
        if let State::Running { slot, .. } = std::mem::replace(&mut *state, State::Completed(result)) {
            self.queue().free_slots.push(slot);
        }
    }

    /// Computes the heads for the pooled rows, and returns the results of the sequences.
    fn read_partials(&self, results: &[u8], plan: &DevicePlan) -> Result<Partials> {
        let (pooled, checksums) = results.split_at(plan.pooled_bytes(self.hidden * self.dtype.size()));
        let pooled = Activations::new(from_bytes(self.dtype, pooled), self.hidden);

        let partials = self.compute_heads(&pooled, plan)?.select(&plan.pooled_index);

        let checksums: Vec<u64> = checksums.as_chunks().0.iter().map(|bytes| u64::from_ne_bytes(*bytes)).collect();
        Ok(partials.with_path_checksums(&path_checksums(&plan.segments, &plan.ends, &checksums)))
    }

    fn compute_heads(&self, pooled: &Activations, plan: &DevicePlan) -> Result<Partials> {
        if plan.pass == Pass::LoadCheck {
            let mut features = Partials::empty(self.hidden);
            self.features.forward(pooled, &mut features)?;
            return Ok(features);
        }

        let mut partials = self.heads.empty_partials();
        self.heads.forward(pooled, &plan.pooled_adapters, &mut partials)?;
        Ok(partials)
    }

    /// Returns a free slot. Waits for the oldest step if there is none.
    fn acquire_slot(&self) -> Result<Box<dyn Slot>> {
        loop {
            let oldest = {
                let mut queue = self.queue();
                if let Some(slot) = queue.free_slots.pop() {
                    return Ok(slot);
                }
                queue.running.pop_front()
            };
            let oldest =
                oldest.ok_or_else(|| Error::Device("more steps in flight than the device has slots".into()))?;
            self.complete(&oldest);
        }
    }
}

// === impl StepInFlight ===

impl StepInFlight {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_result(&self) -> Result<Partials> {
        match std::mem::replace(&mut *self.state(), State::Taken) {
            State::Completed(result) => result,
            State::Running { .. } | State::Taken => Err(Error::Device("a step's results were taken twice".into())),
        }
    }
}
