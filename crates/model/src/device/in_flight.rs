//! Steps in flight on a device. There are at most two, each with its own slot. A step is completed by its caller, or by
//! another caller that needs its slot or waits for a later step. Steps are completed in order, because the checksums of
//! one continue those of the pages that earlier ones have written.

use std::collections::VecDeque;
use std::sync::Arc;

use architecture::{Dtype, ModelShard};
use batch::PackedBatch;
use collective::Activations;
use parking_lot::Mutex;
use protocol::{LABEL_OUTPUTS, Partial, Partials};

use super::labels::LabelHead;
use super::layers::DeviceHead;
use super::plan::DevicePlan;
use super::{Device, Slot, SlotSizes};
use crate::cache::PageChecksums;
use crate::compute::Compute;
use crate::error::{Error, Result};
use crate::footprint::MAX_STEPS_IN_FLIGHT;
use crate::layers::{ScoreHead, checksum};
use crate::numbers::from_bytes;
use crate::pass::{Pass, side_by_side};
use crate::pool_size::PoolSize;

/// The slots of a device and its steps in flight.
pub(super) struct StepsInFlight {
    queue: Mutex<StepQueue>,
    page_checksums: Mutex<PageChecksums>,
    /// Maximum number of tokens in a step.
    step_tokens: usize,
    /// Sizes of a slot for steps without a pool.
    step_sizes: SlotSizes,
    head: DeviceHead,
    /// Returns the pooled rows in the check at load.
    features: ScoreHead,
    /// Width of a pooled row.
    hidden: usize,
    dtype: Dtype,
}

/// Free slots, and steps that are not completed.
struct StepQueue {
    free_slots: Vec<Box<dyn Slot>>,
    /// Sizes that all slots have at least.
    slot_sizes: SlotSizes,
    /// Oldest first. A step stays here while it is being completed.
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
    pub(super) fn new(device: &dyn Device, compute: &Compute, shard: &ModelShard, head: DeviceHead) -> Result<Self> {
        let hidden = shard.config.hidden;
        let features = ScoreHead::features(hidden, shard.rank_range(hidden));

        let dtype = device.dtype();
        let sizes = SlotSizes::new(&shard.config, dtype, compute.step_rows());
        let free_slots = (0..MAX_STEPS_IN_FLIGHT).map(|_| device.allocate_slot(sizes)).collect::<Result<_>>()?;
        let queue = Mutex::new(StepQueue { free_slots, slot_sizes: sizes, running: VecDeque::new() });
        Ok(Self {
            queue,
            page_checksums: Mutex::default(),
            step_tokens: compute.step_tokens,
            step_sizes: sizes,
            head,
            features,
            hidden,
            dtype,
        })
    }

    /// Makes room for the checksums of a pool, and for plans that list its slots. No step may be in flight.
    pub(super) fn prepare_for_pool(&self, device: &dyn Device, pool: PoolSize) -> Result<()> {
        *self.page_checksums.lock() = PageChecksums::new(pool.pages);

        // slots only grow, so that giving up a pool needs no memory
        let sizes = self.step_sizes.with_pool(pool, self.step_tokens);
        let mut queue = self.queue.lock();
        if sizes.upload > queue.slot_sizes.upload {
            for slot in &mut queue.free_slots {
                *slot = device.allocate_slot(sizes)?;
            }
            queue.slot_sizes = sizes;
        }
        Ok(())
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
            self.queue.lock().free_slots.push(slot);
            return Err(error);
        }

        let step = Arc::new(StepInFlight(Mutex::new(State::Running { slot, plan: Box::new(plan) })));
        self.queue.lock().running.push_back(Arc::clone(&step));
        Ok(step)
    }

    /// Waits for a step and returns its result.
    pub(super) fn finish(&self, step: &Arc<StepInFlight>) -> Result<Partials> {
        loop {
            let oldest = self.queue.lock().oldest_up_to(step);
            let Some(oldest) = oldest else { return step.take_result() };
            self.complete(&oldest);
        }
    }

    /// Waits for all steps, because the device must not write to memory that has been freed.
    pub(super) fn finish_all(&self) {
        loop {
            let oldest = self.queue.lock().running.front().cloned();
            let Some(step) = oldest else { return };
            self.complete(&step);
        }
    }

    /// Waits for the oldest step, stores its result and frees its slot. Does nothing if this has already happened.
    fn complete(&self, step: &StepInFlight) {
        let mut state = step.0.lock();
        let State::Running { slot, plan } = &mut *state else { return };

        let result = slot.wait().and_then(|results| self.read_partials(results, plan));
        if let State::Running { slot, .. } = std::mem::replace(&mut *state, State::Completed(result)) {
            let mut queue = self.queue.lock();
            queue.running.pop_front();
            queue.free_slots.push(slot);
        }
    }

    /// Computes the heads for the pooled rows, and returns the results of the sequences.
    fn read_partials(&self, results: &[u8], plan: &DevicePlan) -> Result<Partials> {
        let row_bytes = self.hidden * self.dtype.size();
        let (results, head_results) = results.split_at(plan.result_bytes(row_bytes));
        let (pooled, checksums) = results.split_at(plan.pooled_bytes(row_bytes));

        let checksums: Vec<u64> = checksums.as_chunks().0.iter().map(|bytes| u64::from_ne_bytes(*bytes)).collect();
        let PackedBatch { segments, ends, cache, .. } = &plan.batch;
        let path_checksums = self.page_checksums.lock().fold_step(segments, ends, cache, &checksums);

        let pooled = Activations::new(from_bytes(self.dtype, pooled), self.hidden);
        let partials = match (&self.head, plan.pass) {
            (DeviceHead::Scores(heads), Pass::Model) => {
                let mut partials = heads.empty_partials();
                heads.forward(&pooled, &plan.pooled_adapters, &mut partials)?;
                partials.select(&plan.pooled_index)
            }
            (DeviceHead::Scores(_), Pass::LoadCheck) => self.read_features(&pooled, plan)?,
            (DeviceHead::Labels(head), Pass::Model) => read_labels(head, head_results, &pooled, plan),
            (DeviceHead::Labels(head), Pass::LoadCheck) => {
                side_by_side(&self.read_features(&pooled, plan)?, &read_labels(head, head_results, &pooled, plan))
            }
        };
        Ok(partials.with_path_checksums(&path_checksums))
    }

    /// Returns this rank's columns of the pooled row of each sequence.
    fn read_features(&self, pooled: &Activations, plan: &DevicePlan) -> Result<Partials> {
        let mut features = Partials::empty(self.hidden);
        self.features.forward(pooled, &mut features)?;
        Ok(features.select(&plan.pooled_index))
    }

    /// Returns a free slot. Waits for the oldest step if there is none.
    fn acquire_slot(&self) -> Result<Box<dyn Slot>> {
        loop {
            let oldest = {
                let mut queue = self.queue.lock();
                if let Some(slot) = queue.free_slots.pop() {
                    return Ok(slot);
                }
                queue.running.front().cloned()
            };
            let oldest =
                oldest.ok_or_else(|| Error::Device("more steps in flight than the device has slots".into()))?;
            self.complete(&oldest);
        }
    }
}

/// Returns the outputs of each sequence from the results of a language model's head.
fn read_labels(head: &LabelHead, results: &[u8], pooled: &Activations, plan: &DevicePlan) -> Partials {
    let results = from_bytes(Dtype::F32, results);
    let checksums: Vec<u64> = pooled.values().chunks_exact(pooled.columns()).map(checksum).collect();

    let mut partials = Partials::empty(LABEL_OUTPUTS);
    for (sequence, &row) in plan.pooled_index.iter().enumerate() {
        let tokens = plan.batch.labels.get(sequence).map_or(&[][..], |tokens| tokens);
        partials.push(Partial { values: &head.outputs(&results, &plan.labels, row, tokens), checksum: checksums[row] });
    }
    partials
}

// === impl StepQueue ===

impl StepQueue {
    /// Returns the oldest step, unless `step` has been completed.
    fn oldest_up_to(&self, step: &Arc<StepInFlight>) -> Option<Arc<StepInFlight>> {
        let is_running = self.running.iter().any(|other| Arc::ptr_eq(other, step));
        self.running.front().filter(|_| is_running).cloned()
    }
}

// === impl StepInFlight ===

impl StepInFlight {
    fn take_result(&self) -> Result<Partials> {
        match std::mem::replace(&mut *self.0.lock(), State::Taken) {
            State::Completed(result) => result,
            State::Running { .. } | State::Taken => Err(Error::Device("a step's results were taken twice".into())),
        }
    }
}
