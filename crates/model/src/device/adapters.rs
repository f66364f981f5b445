//! LoRA adapters beside a model, in a device's memory. Two kernels compute the updates of a projection by all adapters,
//! each for its own rows (kernels/lora.h).
//!
//! With cuBLASLt, the number of launches would grow with that of the adapters. For the 27B and rank 16, the roofline
//! gives 92 % of the base's speed. The kernels write eight columns at a time, so `in_proj_a` and `in_proj_b` of
//! Qwen3.5, which have one for each head, are joined into one update.

use architecture::{DeltaRuleTensors, LayerTensors, MatrixSlice, ModelShard};

#[cfg(feature = "trial")]
use super::kernels::Fill;
use super::kernels::{AdapterTiles, Expand, Kernels, Shrink};
#[cfg(feature = "trial")]
use super::source::RANDOM_WEIGHT_RANGE;
use super::source::WeightSource;
use super::{Device, DeviceAddress, MatrixView, Memory};
use crate::error::{Error, Result};
use crate::footprint::{RANK_STEP, adapters_bytes, inner_bytes, rate_columns};
use crate::numbers::to_bytes;
use crate::weights::device_layout::StoredUpdate;
use crate::weights::{AdapterRanks, MATRIX_ALIGNMENT, Weights};

/// The updates of a layer's projections.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LayerUpdates {
    pub(crate) queries: Updates,
    /// The updates of keys, values and gates.
    pub(crate) keys_values: Updates,
    /// The updates of the strengths and decays of a gated delta rule. Columns count from the first one of the queries.
    pub(crate) rates: Updates,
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
    /// Number of the projection's columns before those that the records count from.
    skipped_columns: usize,
    /// The highest rank; 0 if no adapter changes the projection.
    rank: usize,
    /// Buffer for the products with the matrices A, [rows, parts, rank].
    inner: DeviceAddress,
}

/// Rank of random adapters, on all projections.
#[cfg(feature = "trial")]
const RANDOM_RANK: usize = 16;

/// The update of one matrix by one adapter, in a device's memory.
struct DeviceUpdate {
    /// A, [rank, in].
    a: DeviceAddress,
    /// B times the scale, [out, rank].
    b: DeviceAddress,
    /// 0 if the adapter does not change the matrix.
    rank: usize,
}

/// An update and the columns of a projection that it is added to, as in kernels/args.h.
struct Record {
    update: DeviceUpdate,
    first_column: usize,
    columns: usize,
}

/// Loads adapters into one range of a device's memory, because each allocation takes at least 2 MiB.
pub(super) struct AdapterLoader<'a> {
    device: &'a dyn Device,
    source: WeightSource<'a>,
    adapter_count: usize,
    memory: Memory,
    used_bytes: usize,
}

// === impl Updates ===

impl Updates {
    /// Returns the updates for a projection that has `count` other columns before theirs.
    pub(crate) fn after_columns(self, count: usize) -> Self {
        Self { skipped_columns: count, ..self }
    }

    /// Adds the updates to `out`, the projection of `x`, for the rows of `tiles`. Both matrices begin at the step's
    /// first row.
    pub(crate) fn apply(
        &self,
        kernels: Kernels<'_>,
        tiles: AdapterTiles,
        x: DeviceAddress,
        out: MatrixView,
    ) -> Result<()> {
        let Self { table: updates, parts, inputs, columns, skipped_columns, rank, inner } = *self;
        if rank == 0 {
            return Ok(());
        }

        let shrink = Shrink { x, inner, tiles: tiles.address, updates, parts, rank, inputs };
        kernels.shrink(&shrink, tiles.count)?;

        let out = out.skip_columns(skipped_columns);
        let expand = Expand { inner, out: out.address, tiles: tiles.address, updates, parts, rank, stride: out.stride };
        kernels.expand(&expand, tiles.count, columns)
    }
}

// === impl AdapterLoader ===

impl<'a> AdapterLoader<'a> {
    /// Allocates the memory for all adapters. Returns None if there are none.
    pub(super) fn new(
        shard: &ModelShard,
        source: WeightSource<'a>,
        device: &'a dyn Device,
        step_tokens: usize,
    ) -> Result<Option<Self>> {
        let ranks = adapter_ranks(source);
        if ranks.is_empty() {
            return Ok(None);
        }
        if !shard.query_width.is_multiple_of(8) || !shard.key_width.is_multiple_of(8) {
            let problem =
                "adapters beside a model require the width of the attention heads on each rank to be a multiple of 8";
            return Err(Error::Device(problem.to_owned()));
        }

        let element_bytes = device.dtype().size();
        let memory = device.allocate(adapters_bytes(shard, element_bytes, step_tokens, &ranks))?;
        // the memory begins with the buffer for the products with the matrices A
        let used_bytes = inner_bytes(element_bytes, step_tokens, &ranks);
        Ok(Some(Self { device, source, adapter_count: ranks.len(), memory, used_bytes }))
    }

    /// Loads the updates of a layer.
    pub(super) fn load_layer(&mut self, tensors: &LayerTensors) -> Result<LayerUpdates> {
        let keys_values: Vec<_> = [&tensors.keys, &tensors.values].into_iter().chain(&tensors.output_gate).collect();
        let before_rates = keys_values.iter().chain([&&tensors.queries]).map(|part| part.rows.count()).sum();
        let rates = tensors.delta_rule.as_ref().map(|rule| self.load_rates(rule, before_rates)).transpose()?;

        Ok(LayerUpdates {
            queries: self.load_projection(&[&tensors.queries])?,
            keys_values: self.load_projection(&keys_values)?,
            rates: rates.unwrap_or_default(),
            output: self.load_projection(&[&tensors.output])?,
            gate_up: self.load_projection(&[&tensors.gate, &tensors.up])?,
            down: self.load_projection(&[&tensors.down])?,
        })
    }

    /// Loads the updates of matrices whose outputs are side by side.
    fn load_projection(&mut self, parts: &[&MatrixSlice]) -> Result<Updates> {
        let mut records = Vec::new();
        for adapter in 0..self.adapter_count {
            let mut first_column = 0;
            for part in parts {
                let columns = part.rows.count();
                records.push(Record { update: self.load_update(adapter, part)?, first_column, columns });
                first_column += columns;
            }
        }
        self.upload_table(&records, parts.first().map_or(0, |part| part.columns.len()))
    }

    /// Loads the updates of the strengths and decays of a gated delta rule, as one part from `first_column` on.
    fn load_rates(&mut self, rule: &DeltaRuleTensors, first_column: usize) -> Result<Updates> {
        let adapted = match self.source {
            WeightSource::Files { adapted, .. } => adapted,
            #[cfg(feature = "trial")]
            WeightSource::Random { .. } => return Ok(Updates::default()),
        };

        let columns = rate_columns(rule);
        let mut records = Vec::new();
        for weights in adapted {
            let update = weights.joined_update(&[&rule.strength, &rule.decay], RANK_STEP, columns);
            records.push(Record { update: self.upload_update(update)?, first_column, columns });
        }
        self.upload_table(&records, rule.strength.columns.len())
    }

    /// Copies the records of a projection with `inputs` inputs to the device. They are ordered by adapter, then by part.
    fn upload_table(&mut self, records: &[Record], inputs: usize) -> Result<Updates> {
        let words = records.iter().flat_map(|record| {
            let Record { update: DeviceUpdate { a, b, rank }, first_column, columns } = *record;
            [a.0, b.0, rank as u64, first_column as u64, columns as u64]
        });
        let table: Vec<u8> = words.flat_map(u64::to_ne_bytes).collect();

        Ok(Updates {
            table: self.upload_bytes(&table)?,
            parts: records.len() / self.adapter_count,
            inputs,
            columns: records.iter().map(|record| record.columns).max().unwrap_or_default(),
            skipped_columns: 0,
            rank: records.iter().map(|record| record.update.rank).max().unwrap_or_default(),
            inner: self.memory.address(),
        })
    }

    /// Loads the update of a matrix by an adapter.
    fn load_update(&mut self, adapter: usize, slice: &MatrixSlice) -> Result<DeviceUpdate> {
        match self.source {
            WeightSource::Files { adapted, .. } => self.upload_update(adapted[adapter].stored_update(slice, RANK_STEP)),
            #[cfg(feature = "trial")]
            WeightSource::Random { .. } => {
                let a = self.fill_random(RANDOM_RANK * slice.columns.len())?;
                let b = self.fill_random(slice.rows.count() * RANDOM_RANK)?;
                Ok(DeviceUpdate { a, b, rank: RANDOM_RANK })
            }
        }
    }

    /// Fills the next free range with random numbers. Its offset is their seed.
    #[cfg(feature = "trial")]
    fn fill_random(&mut self, count: usize) -> Result<DeviceAddress> {
        let seed = self.used_bytes;
        let out = self.reserve(count * self.device.dtype().size());
        Kernels { device: self.device }.fill(&Fill { out, count, seed, scale: RANDOM_WEIGHT_RANGE, offset: 0.0 })?;
        Ok(out)
    }

    fn upload_update(&mut self, update: Option<StoredUpdate>) -> Result<DeviceUpdate> {
        Ok(match update {
            Some(StoredUpdate { a, b, rank }) => {
                DeviceUpdate { a: self.upload_values(a)?, b: self.upload_values(b)?, rank }
            }
            None => DeviceUpdate { a: DeviceAddress::NONE, b: DeviceAddress::NONE, rank: 0 },
        })
    }

    fn upload_values(&mut self, values: Vec<f32>) -> Result<DeviceAddress> {
        self.upload_bytes(&to_bytes(self.device.dtype(), values))
    }

    /// Copies bytes to the next free range.
    fn upload_bytes(&mut self, bytes: &[u8]) -> Result<DeviceAddress> {
        let address = self.reserve(bytes.len());
        self.device.upload(address, bytes)?;
        Ok(address)
    }

    /// Reserves the next free range of the memory.
    fn reserve(&mut self, bytes: usize) -> DeviceAddress {
        let address = self.memory.address() + self.used_bytes;
        self.used_bytes += bytes.next_multiple_of(MATRIX_ALIGNMENT);
        debug_assert!(self.used_bytes <= self.memory.bytes(), "adapters exceed their memory");
        address
    }

    /// Returns the memory that holds the adapters.
    pub(super) fn into_memory(self) -> Memory {
        self.memory
    }
}

/// Returns the ranks of each adapter, which determine its memory.
pub(super) fn adapter_ranks(source: WeightSource<'_>) -> Vec<AdapterRanks> {
    match source {
        WeightSource::Files { adapted, .. } => adapted.iter().map(Weights::adapter_ranks).collect(),
        #[cfg(feature = "trial")]
        WeightSource::Random { adapters } => vec![AdapterRanks::Uniform(RANDOM_RANK); adapters],
    }
}
