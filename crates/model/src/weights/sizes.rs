//! The memory that the weights of models take together on CPUs, for each [`Residency`].

use std::collections::HashMap;
use std::ops::Range;

use architecture::{Config, Dtype, MatrixSlice, ModelShard};

use super::memory::kept_adapter_bytes;
use super::shared::MatrixKey;
use super::{Weights, adapter_bytes, vocab_blocks};
use crate::compute::{Arithmetic, Compute};
use crate::error::Result;
use crate::residency::Residency;
use crate::weight_files::WeightFiles;

/// The memory of weights in a process. Matrices that several models share count once.
#[derive(Debug, Clone, Default)]
pub struct WeightsUsage {
    shared: HashMap<MatrixKey, usize>,
    unshared_bytes: usize,
    /// Size of the weights that are in memory only during a step.
    pub transient_bytes: usize,
}

/// The sizes of a model's weights, for all its ranks in a process.
#[derive(Debug, Default)]
pub struct WeightSizes {
    /// The projections of each layer. Empty for an encoder model, which is in memory as a whole.
    layers: Vec<WeightsUsage>,
    embedding: WeightsUsage,
    language_head: WeightsUsage,
    /// Size of the part of a language head that is read at a time.
    head_block_bytes: usize,
    /// Size of the matrices that wait to be rounded to integers while a layer is loaded.
    rounding_bytes: usize,
    /// Size of all that is always in memory: norms, reward heads, and adapters beside the model.
    fixed_bytes: usize,
    /// Size of the adapters' updates, which are kept if layers are loaded for each step.
    update_bytes: usize,
}

// === impl WeightsUsage ===

impl WeightsUsage {
    /// Adds other weights. Models take turns, so their transient weights are never in memory together.
    pub fn add(&mut self, other: &Self) {
        self.shared.extend(other.shared.clone());
        self.unshared_bytes += other.unshared_bytes;
        self.transient_bytes = self.transient_bytes.max(other.transient_bytes);
    }

    /// Returns the size of the weights that stay in memory between steps.
    pub fn resident_bytes(&self) -> usize {
        self.shared.values().sum::<usize>() + self.unshared_bytes
    }

    /// Returns the size during a step.
    pub fn peak_bytes(&self) -> usize {
        self.resident_bytes() + self.transient_bytes
    }

    fn of_matrix(key: Option<MatrixKey>, bytes: usize) -> Self {
        match key {
            Some(key) => Self { shared: HashMap::from([(key, bytes)]), ..Self::default() },
            None => Self { unshared_bytes: bytes, ..Self::default() },
        }
    }
}

// === impl WeightSizes ===

impl WeightSizes {
    /// Reads the sizes from the headers of the files.
    ///
    /// # Errors
    /// If a file cannot be read, or a matrix is missing.
    pub fn read(
        config: &Config,
        files: &WeightFiles,
        compute: &Compute,
        ranks: Range<usize>,
        world_size: usize,
    ) -> Result<Self> {
        if config.backbone.is_encoder() {
            return Self::estimate(config, Dtype::F32, compute.arithmetic, ranks, world_size);
        }

        let all_adapters = files.adapters.iter().map(adapter_bytes).sum::<Result<usize>>()?;
        let mut sizes = Self {
            fixed_bytes: kept_adapter_bytes(files, compute.arithmetic)?,
            // each rank has the whole updates, partly in f64
            update_bytes: 2 * all_adapters * ranks.len(),
            ..Self::default()
        };
        let weights = Weights::open_model(&ModelShard::new(config, 0, 1)?, &files.base, files.merged())?;
        let weights = weights.with_arithmetic(&ModelShard::new(config, 0, world_size)?, compute.arithmetic);
        for rank in ranks {
            let shard = ModelShard::new(config, rank, world_size)?;
            sizes.rounding_bytes += weights.rounding_bytes(&shard)?;
            sizes.add_rank(&shard, |slice| {
                Ok(WeightsUsage::of_matrix(Some(weights.key(slice)?), weights.matrix_bytes(slice)?))
            })?;
        }
        Ok(sizes)
    }

    /// Estimates the sizes without the files, for matrices that are stored in `dtype`.
    ///
    /// # Errors
    /// If the model cannot be split into ranks.
    pub fn estimate(
        config: &Config,
        dtype: Dtype,
        arithmetic: Arithmetic,
        ranks: Range<usize>,
        world_size: usize,
    ) -> Result<Self> {
        if config.backbone.is_encoder() {
            return Ok(Self { fixed_bytes: config.parameters() * dtype.size(), ..Self::default() });
        }

        let mut sizes = Self::default();
        for rank in ranks {
            // all ranks share one embedding
            sizes.embedding = WeightsUsage::default();
            let shard = ModelShard::new(config, rank, world_size)?;
            let weights = Weights::default().with_arithmetic(&shard, arithmetic);
            sizes.add_rank(&shard, |slice| {
                let bytes = weights.rounded_bytes(slice).unwrap_or(slice.elements() * dtype.size());
                Ok(WeightsUsage::of_matrix(None, bytes))
            })?;
        }
        Ok(sizes)
    }

    fn add_rank(&mut self, shard: &ModelShard, measure: impl Fn(&MatrixSlice) -> Result<WeightsUsage>) -> Result<()> {
        let mut matrix_elements = shard.embedding().elements();
        self.embedding.add(&measure(&shard.embedding())?);

        self.layers.resize_with(shard.config.layers.len(), WeightsUsage::default);
        for (index, layer) in self.layers.iter_mut().enumerate() {
            for slice in shard.layer(index).matrices() {
                layer.add(&measure(slice)?);
                matrix_elements += slice.elements();
            }
        }

        let mut largest_block = 0;
        for block in vocab_blocks(shard) {
            let usage = measure(&block.slice)?;
            largest_block = largest_block.max(usage.resident_bytes());
            self.language_head.add(&usage);
            matrix_elements += block.slice.elements();
        }

        self.head_block_bytes += largest_block;
        self.fixed_bytes += (shard.parameters() - matrix_elements) * size_of::<f32>();
        Ok(())
    }

    /// Returns the residency that needs the least memory.
    pub fn smallest_residency(&self) -> Residency {
        if self.layers.is_empty() { Residency::Whole } else { Residency::Partial { layers: 0, reads_ahead: false } }
    }

    /// Lists the residencies that the model can have, the fastest first.
    pub fn residencies(&self) -> Vec<Residency> {
        let mut residencies = vec![Residency::Whole];
        if !self.layers.is_empty() {
            residencies
                .extend((0..=self.layers.len()).rev().map(|layers| Residency::Partial { layers, reads_ahead: true }));
            residencies.push(self.smallest_residency());
        }
        residencies
    }

    /// Returns the memory of one replica.
    pub fn usage(&self, residency: Residency) -> WeightsUsage {
        let mut usage = WeightsUsage { unshared_bytes: self.fixed_bytes, ..WeightsUsage::default() };
        match residency {
            Residency::Whole => {
                self.layers.iter().chain([&self.embedding, &self.language_head]).for_each(|part| usage.add(part));
            }
            Residency::Partial { layers, reads_ahead } => {
                let (in_memory, on_disk) = self.layers.split_at(layers);
                in_memory.iter().for_each(|layer| usage.add(layer));

                let largest = on_disk.iter().map(WeightsUsage::resident_bytes).max().unwrap_or_default();
                let at_once = on_disk.len().min(if reads_ahead { 2 } else { 1 });
                usage.transient_bytes = self.head_block_bytes.max(at_once * largest + self.rounding_bytes);
                usage.unshared_bytes += self.update_bytes;
            }
        }
        usage
    }

    /// Returns the size of the matrices that each step loads.
    pub fn step_bytes(&self, residency: Residency) -> usize {
        let Residency::Partial { layers, .. } = residency else { return 0 };
        self.layers[layers..].iter().chain([&self.language_head]).map(WeightsUsage::resident_bytes).sum()
    }
}
