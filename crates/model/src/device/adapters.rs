//! LoRA adapters beside a model, in a device's memory. Two kernels compute the updates of a projection by all adapters,
//! each for its own rows (kernels/lora.h).

use architecture::{LayerTensors, MatrixSlice, ModelShard};

#[cfg(feature = "trial")]
use super::kernels::Fill;
use super::kernels::{Expand, Kernels, Shrink};
#[cfg(feature = "trial")]
use super::source::HASH_WIDTH;
use super::source::WeightSource;
use super::{Device, DeviceAddress, Memory};
use crate::error::{Error, Result};
use crate::footprint::{ALIGNMENT, RANK_STEP, adapters_bytes, inner_bytes};
use crate::numbers::to_bytes;
use crate::weights::stored::StoredUpdate;
use crate::weights::{AdapterRanks, Weights};

/// The updates of a layer's projections.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LayerUpdates {
    pub(crate) queries: Updates,
    /// Those of keys, values and gates.
    pub(crate) keys_values: Updates,
    pub(crate) output: Updates,
    pub(crate) gate_up: Updates,
    pub(crate) down: Updates,
}

/// The updates of a projection by all adapters. The projection has several parts if its weights are fused.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Updates {
    /// A record for each adapter and part, as in kernels/args.h.
    table: DeviceAddress,
    parts: usize,
    /// Width of the input.
    inputs: usize,
    /// Width of the widest part.
    columns: usize,
    /// The highest rank; 0 if no adapter changes the projection.
    rank: usize,
    /// Buffer for the products with the matrices A, [rows, parts, rank].
    inner: DeviceAddress,
}

/// Rank of random adapters, on all projections.
#[cfg(feature = "trial")]
const HASH_RANK: usize = 16;

/// Tiles of rows that are computed with adapters: their address and number.
pub(crate) type AdapterTiles = (DeviceAddress, usize);

/// Loads adapters into one range of a device's memory, because each allocation takes at least 2 MiB.
pub(super) struct AdapterLoader<'a> {
    device: &'a dyn Device,
    source: WeightSource<'a>,
    /// Number of adapters.
    count: usize,
    memory: Memory,
    /// Number of bytes that are in use.
    used: usize,
}

// === impl Updates ===

impl Updates {
    /// Adds the updates to `out`, the projection of `x`, for the rows of `tiles`. The addresses are those of the step's
    /// first row. `stride` is the width of a row of `out`.
    pub(crate) fn add(
        &self,
        kernels: Kernels<'_>,
        (tiles, count): AdapterTiles,
        x: DeviceAddress,
        (out, stride): (DeviceAddress, usize),
    ) -> Result<()> {
        let Self { table: updates, parts, inputs, columns, rank, inner } = *self;
        if rank == 0 {
            return Ok(());
        }
        kernels.shrink(&Shrink { x, inner, tiles, updates, parts, rank, inputs }, count)?;
        kernels.expand(&Expand { inner, out, tiles, updates, parts, rank, stride }, (count, columns))
    }
}

// === impl AdapterLoader ===

impl<'a> AdapterLoader<'a> {
    /// Allocates the memory for all adapters. Returns None if there are none.
    pub(super) fn new(
        share: &ModelShard,
        source: WeightSource<'a>,
        device: &'a dyn Device,
        step_tokens: usize,
    ) -> Result<Option<Self>> {
        let (ranks, size) = (ranks(source), device.dtype().size());
        if ranks.is_empty() {
            return Ok(None);
        }
        if !share.query_width.is_multiple_of(8) || !share.key_width.is_multiple_of(8) {
            let problem =
                "adapters beside a model require the width of the attention heads on each rank to be a multiple of 8";
            return Err(Error::Device(problem.to_owned()));
        }
        let memory = device.allocate(adapters_bytes(share, size, step_tokens, &ranks))?;
        let used = inner_bytes(size, step_tokens, &ranks);
        Ok(Some(Self { device, source, count: ranks.len(), memory, used }))
    }

    /// Loads the updates of a layer.
    pub(super) fn layer(&mut self, tensors: &LayerTensors) -> Result<LayerUpdates> {
        self.check_rates(tensors)?;
        let keys_values: Vec<_> = [&tensors.keys, &tensors.values].into_iter().chain(&tensors.output_gate).collect();
        Ok(LayerUpdates {
            queries: self.projection(&[&tensors.queries])?,
            keys_values: self.projection(&keys_values)?,
            output: self.projection(&[&tensors.output])?,
            gate_up: self.projection(&[&tensors.gate, &tensors.up])?,
            down: self.projection(&[&tensors.down])?,
        })
    }

    /// Refuses adapters that change the rates of a gated delta rule, which have too few columns for the kernels.
    fn check_rates(&self, tensors: &LayerTensors) -> Result<()> {
        let adapted = match self.source {
            WeightSource::Files(_, adapted) => adapted,
            #[cfg(feature = "trial")]
            WeightSource::Hash { .. } => &[],
        };
        let rates = tensors.delta_rule.iter().flat_map(|rule| [&rule.strength, &rule.decay]);
        let changed = rates.filter(|slice| adapted.iter().any(|one| one.stored_update(slice, RANK_STEP).is_some()));
        match changed.map(|slice| &slice.name).next() {
            Some(name) => Err(Error::Device(format!(
                "an adapter changes {name}, which GPUs support only in merged models: serve it alone with --adapter"
            ))),
            None => Ok(()),
        }
    }

    /// Loads the updates of matrices whose outputs are side by side.
    fn projection(&mut self, parts: &[&MatrixSlice]) -> Result<Updates> {
        let (mut records, mut highest) = (Vec::new(), 0);
        for adapter in 0..self.count {
            let mut first = 0;
            for part in parts {
                let columns = part.rows.count();
                let (a, b, rank) = self.update(adapter, part)?;
                records.extend([a.0, b.0, rank as u64, first as u64, columns as u64]);
                highest = highest.max(rank);
                first += columns;
            }
        }
        Ok(Updates {
            table: self.put(&records.into_iter().flat_map(u64::to_ne_bytes).collect::<Vec<_>>())?,
            parts: parts.len(),
            inputs: parts.first().map_or(0, |part| part.columns.len()),
            columns: parts.iter().map(|part| part.rows.count()).max().unwrap_or_default(),
            rank: highest,
            inner: self.memory.address(),
        })
    }

    /// Loads the update of a matrix by an adapter. Returns the matrices A and B, and the rank, which is 0 if there is
    /// no update.
    fn update(&mut self, adapter: usize, slice: &MatrixSlice) -> Result<(DeviceAddress, DeviceAddress, usize)> {
        match self.source {
            WeightSource::Files(_, adapted) => match adapted[adapter].stored_update(slice, RANK_STEP) {
                Some(StoredUpdate { a, b, rank }) => Ok((self.numbers(a)?, self.numbers(b)?, rank)),
                None => Ok((DeviceAddress::NONE, DeviceAddress::NONE, 0)),
            },
            #[cfg(feature = "trial")]
            WeightSource::Hash { .. } => {
                let a = self.random(HASH_RANK * slice.columns.len())?;
                Ok((a, self.random(slice.rows.count() * HASH_RANK)?, HASH_RANK))
            }
        }
    }

    /// Fills the next free place with random numbers. Its offset is their seed.
    #[cfg(feature = "trial")]
    fn random(&mut self, count: usize) -> Result<DeviceAddress> {
        let seed = self.used;
        let out = self.place(count * self.device.dtype().size());
        Kernels { device: self.device }.fill(&Fill { out, count, seed, scale: HASH_WIDTH, offset: 0.0 })?;
        Ok(out)
    }

    fn numbers(&mut self, values: Vec<f32>) -> Result<DeviceAddress> {
        self.put(&to_bytes(self.device.dtype(), values))
    }

    /// Copies bytes to the next free place.
    fn put(&mut self, bytes: &[u8]) -> Result<DeviceAddress> {
        let address = self.place(bytes.len());
        self.device.upload(address, bytes)?;
        Ok(address)
    }

    /// Takes the next free place.
    fn place(&mut self, bytes: usize) -> DeviceAddress {
        let address = self.memory.address() + self.used;
        self.used += bytes.next_multiple_of(ALIGNMENT);
        debug_assert!(self.used <= self.memory.bytes(), "adapters exceed their memory");
        address
    }

    /// Returns the memory that holds the adapters.
    pub(super) fn into_memory(self) -> Memory {
        self.memory
    }
}

/// Returns the ranks of each adapter, which determine its memory.
pub(super) fn ranks(source: WeightSource<'_>) -> Vec<AdapterRanks> {
    match source {
        WeightSource::Files(_, adapted) => adapted.iter().map(Weights::adapter_ranks).collect(),
        #[cfg(feature = "trial")]
        WeightSource::Hash { adapters } => vec![AdapterRanks::Same(HASH_RANK); adapters],
    }
}
