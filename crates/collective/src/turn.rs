//! Turns on the GPUs of this process, which keep loading and unloading apart from steps of several ranks.
//!
//! The driver may wait for a GPU when it loads kernels, allocates or frees memory, and may block launches meanwhile.
//! NCCL's kernel on that GPU waits for the launch of another rank, so the two can deadlock (NVIDIA/nccl#48).
//!
//! Turns are granted in the order of their requests, so a saturated replica does not starve a load.

use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};

/// A turn on some GPUs. It ends when it is dropped.
#[derive(Debug)]
#[must_use = "the turn ends when it is dropped"]
pub struct GpuTurn {
    /// The key of its request. None within another turn of the same thread.
    key: Option<u64>,
}

#[derive(Clone)]
struct Request {
    gpus: Vec<usize>,
    purpose: Purpose,
}

#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Step,
    Loading(ThreadId),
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
        Self::wait(&Request { gpus: gpus.to_vec(), purpose: Purpose::Step })
    }

    /// Waits until no step uses these GPUs, to load or unload on this thread. Calls for the same GPUs may be nested.
    pub fn for_loading(gpus: &[usize]) -> Self {
        let purpose = Purpose::Loading(thread::current().id());
        if requests().values().any(|request| request.purpose == purpose) {
            return Self { key: None };
        }
        Self::wait(&Request { gpus: gpus.to_vec(), purpose })
    }

    fn wait(request: &Request) -> Self {
        let mut requests = requests();
        let key = requests.last_key_value().map_or(0, |(last, _)| last + 1);
        requests.insert(key, request.clone());

        while requests.range(..key).any(|(_, earlier)| earlier.excludes(request)) {
            requests = TURN_ENDED.wait(requests).unwrap_or_else(PoisonError::into_inner);
        }
        Self { key: Some(key) }
    }
}

impl Drop for GpuTurn {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            requests().remove(&key);
            TURN_ENDED.notify_all();
        }
    }
}

// === impl Request ===

impl Request {
    fn excludes(&self, other: &Self) -> bool {
        let is_only_one_a_step = (self.purpose == Purpose::Step) != (other.purpose == Purpose::Step);
        is_only_one_a_step && self.gpus.iter().any(|gpu| other.gpus.contains(gpu))
    }
}

fn requests() -> MutexGuard<'static, BTreeMap<u64, Request>> {
    REQUESTS.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
