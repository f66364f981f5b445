//! The forward pass on the CPU, in f32. A step passes through the layers in blocks of rows, on the threads of the
//! calling rayon pool. `submit` returns after the step is computed.

use std::sync::{Mutex, MutexGuard, PoisonError};

use architecture::{DeltaRuleSizes, Output, Rope};
use collective::Activations;
use protocol::checksum::embedded_row_checksum;
use protocol::{PAGE_TOKENS, Partials};

use crate::batch::PackedBatch;
use crate::cache::PageChecksums;
use crate::error::Result;
use crate::forward::{Forward, Pending};
use crate::layers::{Block, Embedding, LanguageHead, Loader, ScoreHeads, StepBuffers};
use crate::ops::{self, DeltaRulePool, KvPool, LayerCache, Norm, OutputRows, PackedRows, RopeTable, Slots};
use crate::plan::{RowBlock, StepPlan};
use crate::pool_size::PoolSize;

/// One rank of a model on the CPU.
pub(crate) struct CpuModel {
    embedding: Embedding,
    layers: Vec<Block>,
    final_norm: Norm,
    head: CpuHead,
    ropes: Vec<Rope>,
    head_dim: usize,
    /// Sizes of this rank's gated delta rules, if it has any.
    delta_rule: Option<DeltaRuleSizes>,
    /// Number of this rank's key/value heads.
    kv_heads: usize,
    block_rows: usize,
    cache: Mutex<CachePool>,
}

/// The part of a model that follows the final norm.
enum CpuHead {
    Scores(ScoreHeads),
    Labels(LanguageHead),
}

/// The pool of the prefix cache.
struct CachePool {
    /// The pages or the states of each layer.
    layers: Vec<Slots>,
    checksums: PageChecksums,
}

/// Number of query rows in a tile. Large enough to reuse a block of keys often, small enough to give every core some
/// tiles.
const TILE_ROWS: usize = 64;

// === impl CpuModel ===

impl CpuModel {
    /// Loads the layers with these indices, of the shard of the loader's rank.
    ///
    /// # Errors
    /// If a tensor is missing or invalid.
    pub(crate) fn load(loader: &Loader<'_>, layers: &[usize]) -> Result<Self> {
        let shard = &loader.shard;
        let config = &loader.shard.config;
        Ok(Self {
            embedding: loader.embedding()?,
            layers: layers.iter().map(|&index| Block::load(loader, index)).collect::<Result<_>>()?,
            final_norm: loader.norm(&shard.final_norm())?,
            head: match config.output {
                Output::Score | Output::Features => CpuHead::Scores(loader.heads()?),
                Output::Labels => CpuHead::Labels(LanguageHead::load(shard, loader.weights)?),
            },
            ropes: config.ropes.clone(),
            head_dim: config.head_dim,
            delta_rule: shard.delta_rule,
            kv_heads: shard.kv_heads,
            block_rows: block_rows(shard.intermediate),
            cache: Mutex::new(CachePool {
                layers: layers.iter().map(|_| Slots::default()).collect(),
                checksums: PageChecksums::default(),
            }),
        })
    }

    /// Computes a step.
    pub(crate) fn forward(&self, batch: &PackedBatch) -> Result<Partials> {
        let plan = StepPlan::new(batch, self.block_rows, TILE_ROWS);
        let positions = plan.used_positions();
        let mut step = StepBuffers {
            ropes: self.ropes.iter().map(|rope| RopeTable::new(rope, &positions, self.head_dim)).collect(),
            pool: KvPool::new(batch.tokens.len(), self.kv_heads, self.head_dim, plan.segments.clone()),
            states: self.delta_rule.map_or_else(DeltaRulePool::default, |sizes| DeltaRulePool::new(sizes, batch)),
            x: Activations::default(),
            y: Activations::default(),
            packed: PackedRows::default(),
            activated: PackedRows::default(),
        };

        let tokens = |rows: &RowBlock| &batch.tokens[rows.first_row()..rows.first_row() + rows.positions.len()];
        let mut blocks: Vec<_> = plan.blocks.iter().map(|rows| self.embedding.forward(tokens(rows))).collect();
        let access = &batch.cache;
        let CachePool { layers: slots, checksums } = &mut *self.cache();
        let checksums = checksums.fold_step(&batch.segments, &batch.ends, access, &embedded_checksums(batch, &blocks));

        let mut layers = self.layers.iter().zip(slots.iter_mut().map(|slots| LayerCache { slots, access }));
        let Some((last_layer, mut last_cache)) = layers.next_back() else {
            return self.head.forward(&[], &plan, batch);
        };
        for (layer, mut cache) in layers {
            // queries attend to keys of other blocks, so all keys are computed first
            layer.prepare(blocks.iter().zip(&plan.blocks), &mut step, &mut cache, OutputRows::All)?;
            for (residual, rows) in blocks.iter_mut().zip(&plan.blocks) {
                layer.forward(residual, rows, &mut step, &cache)?;
            }
        }

        last_layer.prepare(blocks.iter().zip(&plan.blocks), &mut step, &mut last_cache, OutputRows::Pooled)?;
        let mut pooled = Vec::with_capacity(plan.pooled.len());
        for rows in &plan.pooled {
            let mut residual = gather_pooled(&blocks, &plan.blocks, rows); // (pooled rows, hidden)
            last_layer.forward(&mut residual, rows, &mut step, &last_cache)?;
            ops::norm_runs(&mut residual, &self.final_norm);
            pooled.push(residual);
        }

        Ok(self.head.forward(&pooled, &plan, batch)?.with_path_checksums(&checksums))
    }

    fn cache(&self) -> MutexGuard<'_, CachePool> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Forward for CpuModel {
    fn submit(&self, batch: &PackedBatch) -> Result<Pending> {
        self.forward(batch).map(Pending::ready)
    }

    fn resize_pool(&self, size: PoolSize) -> Result<()> {
        let mut cache = self.cache();
        cache.checksums = PageChecksums::new(size.pages);

        for (layer, slots) in self.layers.iter().zip(&mut cache.layers) {
            *slots = match self.delta_rule.filter(|_| layer.has_delta_rule()) {
                Some(sizes) => Slots::new(size.states, sizes.key_heads * ops::stored_state_len(&sizes)),
                None => Slots::new(size.pages, 2 * self.kv_heads * PAGE_TOKENS * self.head_dim),
            };
        }
        Ok(())
    }
}

// === impl CpuHead ===

impl CpuHead {
    /// Computes the result of each sequence from the plan's pooled blocks after the final norm.
    fn forward(&self, pooled: &[Activations], plan: &StepPlan, batch: &PackedBatch) -> Result<Partials> {
        match self {
            Self::Scores(heads) => {
                let mut partials = heads.empty_partials();
                for (rows, block) in pooled.iter().zip(&plan.pooled) {
                    heads.forward(rows, &block.adapters, &mut partials)?;
                }
                Ok(partials.select(&plan.pooled_index))
            }
            Self::Labels(head) => Ok(head.forward(pooled, &plan.pooled_index, &batch.labels)),
        }
    }
}

/// Returns the checksum of each token's id and embedding.
fn embedded_checksums(batch: &PackedBatch, blocks: &[Activations]) -> Vec<u64> {
    let rows = blocks.iter().flat_map(|block| block.values().chunks_exact(block.columns()));
    rows.zip(&batch.tokens).map(|(row, &token)| embedded_row_checksum(token, row)).collect()
}

/// Returns the number of rows in a block: few enough that the MLP's activations stay in the cache, many enough that the
/// matmul runs at full speed.
fn block_rows(intermediate: usize) -> usize {
    const MAX_INTERMEDIATE_VALUES: usize = 4 << 20;
    (MAX_INTERMEDIATE_VALUES / (2 * intermediate)).clamp(64, 512)
}

/// Copies the pooled rows out of the residual stream: `[pooled rows, hidden]`.
fn gather_pooled(blocks: &[Activations], plans: &[RowBlock], pooled: &RowBlock) -> Activations {
    let hidden = blocks.first().map_or(0, Activations::columns);

    let row = |&source: &u32| {
        let source = source as usize;
        let block = plans.partition_point(|rows| rows.first_row() <= source) - 1;
        &blocks[block].values()[(source - plans[block].first_row()) * hidden..][..hidden]
    };
    Activations::new(pooled.sources.iter().flat_map(row).copied().collect(), hidden)
}
