//! A rank's place in a replaceable collective. When ranks have left, a new collective is formed and the rank keeps its
//! weights.

use std::sync::Arc;

use parking_lot::Mutex;

#[cfg(feature = "cuda")]
use crate::nccl::{CONNECT_TIMEOUT, CommunicatorSlot, Limits, Nccl};
use crate::{Activations, Collective, Error};
#[cfg(feature = "cuda")]
use cuda::driver::CudaStream;

/// A place that is taken in one collective after another. It starts without a collective: operations then return
/// [`Error::RankLeft`] with its own rank.
pub struct Seat {
    rank: usize,
    world_size: usize,
    current: Mutex<Option<Arc<SeatedCollective>>>,
}

/// A collective and its communicator.
struct SeatedCollective {
    collective: Arc<dyn Collective>,
    /// The NCCL communicator of the same ranks, formed at first use.
    #[cfg(feature = "cuda")]
    nccl: CommunicatorSlot,
}

// === impl Seat ===

impl Seat {
    /// Creates the seat of a rank for collectives of `world_size` ranks.
    pub fn new(rank: usize, world_size: usize) -> Self {
        Self { rank, world_size, current: Mutex::new(None) }
    }

    /// Leaves the current collective, and joins another.
    pub fn join(&self, collective: Arc<dyn Collective>) {
        debug_assert_eq!((self.rank, self.world_size), (collective.rank(), collective.world_size()), "another seat");
        // first, so that no new communicator works beside one that is still ending
        self.leave();
        let previous = self.current.lock().replace(Arc::new(SeatedCollective::new(collective)));
        // without holding the lock, because ending a communicator takes time and would block other callers
        if let Some(previous) = previous {
            previous.end();
        }
    }

    /// Leaves the current collective, if any. Does not wait for other ranks, nor for a thread that is forming a
    /// communicator.
    pub fn leave(&self) {
        let previous = self.current.lock().take();
        if let Some(previous) = previous {
            previous.end();
        }
    }

    fn current(&self) -> Result<Arc<SeatedCollective>, Error> {
        self.current.lock().clone().ok_or(Error::RankLeft { rank: self.rank })
    }
}

// === impl SeatedCollective ===

impl SeatedCollective {
    fn new(collective: Arc<dyn Collective>) -> Self {
        Self {
            collective,
            #[cfg(feature = "cuda")]
            nccl: CommunicatorSlot::default(),
        }
    }

    /// Ends the collective first, which immediately releases ranks that wait in it, for example to agree on a
    /// communicator.
    fn end(&self) {
        self.collective.abort();
        #[cfg(feature = "cuda")]
        self.nccl.close();
    }
}

impl Collective for Seat {
    fn rank(&self) -> usize {
        self.rank
    }

    fn world_size(&self) -> usize {
        self.world_size
    }

    fn all_reduce(&self, activations: &mut Activations) -> Result<(), Error> {
        self.current()?.collective.all_reduce(activations)
    }

    fn broadcast(&self, numbers: Option<Vec<f32>>, root: usize) -> Result<Vec<f32>, Error> {
        self.current()?.collective.broadcast(numbers, root)
    }

    fn abort(&self) {
        self.leave();
    }

    #[cfg(feature = "cuda")]
    fn departed_rank(&self) -> Option<usize> {
        self.current().map_or(Some(self.rank), |seated| seated.collective.departed_rank())
    }

    #[cfg(feature = "cuda")]
    fn nccl(&self, stream: &Arc<CudaStream>, max_blocks: Option<usize>) -> Result<Arc<Nccl>, Error> {
        let SeatedCollective { collective, nccl } = &*self.current()?;
        let limits = Limits { timeout: CONNECT_TIMEOUT, max_blocks };
        nccl.get_or_form(self.rank, |cancelled| Nccl::form_cancellable(&**collective, stream, limits, cancelled))
    }
}
