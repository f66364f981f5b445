//! Turns on the GPUs of this process, which keep loading and unloading apart from steps of several ranks.
//!
//! The driver may wait for a GPU when it loads kernels, allocates or frees memory, and may block launches meanwhile.
//! NCCL's kernel on that GPU waits for the launch of another rank, so the two can deadlock (NVIDIA/nccl#48).
//! A new version's matrices are allocated in one turn and filled without any, so a replica serves while it loads.
//!
//! Turns are granted in the order of their requests, so a saturated replica does not starve a load. Only turns for
//! pinned memory pass the steps that wait, because those may wait for a turn that the same thread holds.

use std::collections::BTreeMap;
use std::thread::{self, ThreadId};

use parking_lot::{Condvar, Mutex};

/// A turn on some GPUs. It ends when it is dropped.
#[derive(Debug)]
#[must_use = "the turn ends when it is dropped"]
pub struct GpuTurn {
    /// The key of its request. None within another turn of the same thread.
    key: Option<u64>,
}

struct Request {
    gpus: Vec<usize>,
    purpose: Purpose,
    is_granted: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Step,
    Loading(ThreadId),
    /// Pinned memory is mapped into the contexts of all GPUs.
    PinnedMemory,
}

/// The turns that are held or wanted, oldest first.
static REQUESTS: Mutex<BTreeMap<u64, Request>> = Mutex::new(BTreeMap::new());
static TURN_ENDED: Condvar = Condvar::new();

// === impl GpuTurn ===

impl GpuTurn {
    /// Waits until nothing is loaded or unloaded on these GPUs.
    ///
    /// All ranks of a step in this process must share one turn. With one each, a load could come between them, and
    /// wait for the first rank while that waits for the second.
    pub fn for_step(gpus: &[usize]) -> Self {
        Self::wait(gpus, Purpose::Step)
    }

    /// Waits until no step uses these GPUs, to load or unload on this thread. Calls for the same GPUs may be nested.
    pub fn for_loading(gpus: &[usize]) -> Self {
        let purpose = Purpose::Loading(thread::current().id());
        if REQUESTS.lock().values().any(|request| request.purpose == purpose) {
            return Self { key: None };
        }
        Self::wait(gpus, purpose)
    }

    /// Waits until no step uses any GPU, to allocate or free pinned memory. The thread may have a turn for loading.
    pub fn for_pinned_memory() -> Self {
        Self::wait(&[], Purpose::PinnedMemory)
    }

    fn wait(gpus: &[usize], purpose: Purpose) -> Self {
        let mut requests = REQUESTS.lock();
        let key = requests.last_key_value().map_or(0, |(last, _)| last + 1);
        requests.insert(key, Request { gpus: gpus.to_vec(), purpose, is_granted: false });

        while requests.iter().any(|(&other_key, other)| requests[&key].waits_for(other, other_key < key)) {
            TURN_ENDED.wait(&mut requests);
        }
        requests.entry(key).and_modify(|request| request.is_granted = true);
        Self { key: Some(key) }
    }
}

impl Drop for GpuTurn {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            REQUESTS.lock().remove(&key);
            TURN_ENDED.notify_all();
        }
    }
}

// === impl Request ===

impl Request {
    fn waits_for(&self, other: &Self, is_other_earlier: bool) -> bool {
        match (self.purpose, other.purpose) {
            (Purpose::Step, Purpose::Loading(_)) | (Purpose::Loading(_), Purpose::Step) => {
                is_other_earlier && self.gpus.iter().any(|gpu| other.gpus.contains(gpu))
            }
            // the step of a single rank names no GPU
            (Purpose::Step, Purpose::PinnedMemory) => !self.gpus.is_empty(),
            (Purpose::PinnedMemory, Purpose::Step) => other.is_granted && !other.gpus.is_empty(),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests;
