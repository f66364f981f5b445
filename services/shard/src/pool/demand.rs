//! The memory that the ranks of a worker need of the machine or of each GPU, beside their pools.

use std::fmt;

use model::{AdapterRanks, Compute, Config, Device, Footprint, ModelShard};

use super::size::PoolSizer;
use crate::RanksOptions;
use crate::placement::held_weights;

/// A memory that ranks use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryPlace {
    /// The memory of this machine, or of this container.
    Machine,
    /// The memory of the GPU with this ordinal.
    Gpu(usize),
}

/// The memory that the ranks of a worker need in one place.
#[derive(Debug, Clone, Copy)]
pub struct MemoryDemand {
    /// The place.
    pub place: MemoryPlace,
    /// Number of these ranks. Each has a pool.
    pub ranks: usize,
    /// Bytes that must be free for the load. Matrices that the process has already count as nothing.
    pub load_bytes: usize,
    /// Bytes that pools leave free after the load: for the steps of CPUs, and for NCCL and the driver on GPUs.
    pub headroom_bytes: usize,
}

/// Number of matrices of `hidden` columns in f32 that a CPU holds for all rows of a step, rounded up.
const CPU_STEP_MATRICES: usize = 6;

/// Returns the memory that a rank on a CPU needs for the rows of a step.
pub fn cpu_step_bytes(config: &Config, tokens: usize) -> usize {
    tokens.saturating_mul(CPU_STEP_MATRICES * config.hidden * size_of::<f32>())
}

// === impl MemoryPlace ===

impl fmt::Display for MemoryPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Machine => f.write_str("memory"),
            Self::Gpu(ordinal) => write!(f, "the memory of {}", Device::Cuda(ordinal)),
        }
    }
}

// === impl RanksOptions ===

impl RanksOptions {
    /// Returns the sizer for the pools of these ranks.
    pub fn pool_sizer(&self) -> PoolSizer {
        let compute = self.computes.first().copied().unwrap_or_default();
        PoolSizer::new(&self.config, self.world_size, &compute)
    }
}

// === impl MemoryDemand ===

impl MemoryDemand {
    /// Returns one demand for all ranks on CPUs, or one for each GPU.
    ///
    /// # Errors
    /// If the files of the weights cannot be read.
    pub fn of_ranks(options: &RanksOptions) -> Result<Vec<Self>, model::Error> {
        let mut demands: Vec<Self> = Vec::new();
        for (rank, compute) in options.ranks.clone().zip(&options.computes) {
            let Device::Cuda(ordinal) = compute.device else { return Ok(vec![Self::on_cpus(options, compute)?]) };

            let demand = Self::on_gpu(options, rank, compute, ordinal)?;
            match demands.iter_mut().find(|other| other.place == demand.place) {
                Some(other) => {
                    other.ranks += 1;
                    other.load_bytes += demand.load_bytes;
                    other.headroom_bytes += demand.headroom_bytes;
                }
                None => demands.push(demand),
            }
        }
        Ok(demands)
    }

    fn on_cpus(options: &RanksOptions, compute: &Compute) -> Result<Self, model::Error> {
        let RanksOptions { config, weights, ranks, world_size, placement, .. } = options;
        let load_bytes = if placement.reads_from_disk() {
            let mut held = held_weights();
            let held_bytes = held.resident_bytes();
            held.add(&placement.usage);
            held.resident_bytes() - held_bytes
        } else {
            model::bytes_to_load(config, weights, compute, ranks.clone(), *world_size)?
        };

        let step_bytes = cpu_step_bytes(config, compute.step_tokens).saturating_mul(ranks.len());
        Ok(Self {
            place: MemoryPlace::Machine,
            ranks: ranks.len(),
            load_bytes,
            headroom_bytes: step_bytes.saturating_add(placement.usage.transient_bytes),
        })
    }

    fn on_gpu(options: &RanksOptions, rank: usize, compute: &Compute, ordinal: usize) -> Result<Self, model::Error> {
        let RanksOptions { config, weights, world_size, .. } = options;
        let adapters =
            weights.beside_base(compute.arithmetic).map(AdapterRanks::read).collect::<Result<Vec<_>, _>>()?;
        let footprint = Footprint::new(config, *world_size, compute, &adapters)?;
        Ok(Self {
            place: MemoryPlace::Gpu(ordinal),
            ranks: 1,
            load_bytes: footprint.total()
                - compute.loaded_bytes(&ModelShard::new(config, rank, *world_size)?, weights)?,
            headroom_bytes: footprint.nccl + footprint.reserve,
        })
    }
}
