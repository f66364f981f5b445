//! The interface of the forward passes, and the pending result of a step.

use batch::PackedBatch;
use protocol::Partials;

use crate::error::{Error, Result};
use crate::pool_size::PoolSize;

/// A forward pass of one rank. Each kind of device implements it.
pub(crate) trait Forward: Send + Sync {
    /// Submits a step, which runs after those submitted before. The batch must have been checked.
    ///
    /// At most two steps are in flight. If there are two already, this blocks until the older one is computed, even if
    /// nobody waits for its result.
    ///
    /// # Errors
    /// If the device fails, or another rank has left.
    fn submit(&self, batch: &PackedBatch) -> Result<Pending>;

    /// Submits a step of [`Pass::LoadCheck`](crate::Pass::LoadCheck) in the same way.
    ///
    /// # Errors
    /// Those of [`submit`](Self::submit). The CPU is the reference of the check, and refuses it.
    fn submit_load_check(&self, _batch: &PackedBatch) -> Result<Pending> {
        Err(Error::Device("only GPUs have a check at load".to_owned()))
    }

    /// Frees the pool of the prefix cache after the steps in flight, and allocates an empty one.
    ///
    /// # Errors
    /// If the memory is not free, or this forward pass has no prefix cache. It then has no pool.
    fn resize_pool(&self, size: PoolSize) -> Result<()> {
        if size == PoolSize::NONE { Ok(()) } else { Err(Error::Device("this model has no prefix cache".to_owned())) }
    }
}

/// The pending partial results of a submitted step.
#[must_use = "call `wait` to get the partial logits"]
pub struct Pending(PendingState);

enum PendingState {
    Ready(Partials),
    Running(Box<dyn FnOnce() -> Result<Partials> + Send>),
}

// === impl Pending ===

impl Pending {
    /// Creates the result of a step that is already computed.
    pub fn ready(partials: Partials) -> Self {
        Self(PendingState::Ready(partials))
    }

    /// Creates the result of a step that is still running. `wait` blocks until it is computed.
    pub fn later(wait: impl FnOnce() -> Result<Partials> + Send + 'static) -> Self {
        Self(PendingState::Running(Box::new(wait)))
    }

    /// Applies a function to the results.
    pub(crate) fn map(self, convert: impl FnOnce(Partials) -> Partials + Send + 'static) -> Self {
        match self.0 {
            PendingState::Ready(partials) => Self::ready(convert(partials)),
            PendingState::Running(wait) => Self::later(|| wait().map(convert)),
        }
    }

    /// Joins the results of several steps, in their order.
    #[cfg(any(feature = "cuda", feature = "host-kernels"))]
    pub(crate) fn concat(steps: Vec<Self>) -> Self {
        Self::later(|| {
            let results = steps.into_iter().map(Self::wait).collect::<Result<Vec<_>>>()?;
            let mut joined = Partials::empty(results.first().map_or(0, Partials::outputs));
            results.iter().flat_map(Partials::iter).for_each(|partial| joined.push(partial));
            Ok(joined)
        })
    }

    /// Blocks until the step is computed. May be called on any thread. Returns the rank's partial results, one for each
    /// sequence of the batch, in the order in which they were pushed.
    ///
    /// # Errors
    /// If the device failed, or another rank has left.
    pub fn wait(self) -> Result<Partials> {
        match self.0 {
            PendingState::Ready(partials) => Ok(partials),
            PendingState::Running(wait) => wait(),
        }
    }
}
