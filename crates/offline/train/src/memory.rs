//! Decides how training uses free memory to save time. No result depends on that.

use architecture::{Config, DeltaRuleSizes};

use crate::parameters::Method;

/// A function that returns the bytes that are free now, or None if the system does not tell.
pub type MemoryGauge = fn() -> Option<usize>;

/// The use of the memory that a run does not need.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpareMemory {
    /// True to keep a second copy of the frozen matrices of trained layers, for the backward pass.
    pub(crate) keeps_transposed: bool,
    /// Number of values that the graphs of one batch may keep until its backward pass.
    pub(crate) graph_values: usize,
    /// Number of batches whose gradients are computed at a time; None for one on each thread.
    pub(crate) parallel_batches: Option<usize>,
    pub(crate) reserve: MemoryReserve,
}

/// Memory that no second copy and no graph may take. Runs that start together plan with the same free memory, so each
/// measures again before it keeps one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryReserve {
    bytes: usize,
    gauge: MemoryGauge,
}

/// The sizes of a run that its memory depends on.
pub(crate) struct RunSize<'a> {
    pub(crate) config: &'a Config,
    pub(crate) method: &'a Method,
    pub(crate) merges_adapter: bool,
    pub(crate) trained_layers: usize,
    /// Number of rows of the largest batch.
    pub(crate) batch_rows: usize,
    /// Number of threads that can have a batch.
    pub(crate) threads: usize,
}

/// Returns the number of values that the graph of a layer keeps for each row.
pub(crate) fn graph_values_per_row(config: &Config) -> usize {
    let Config { hidden, intermediate, heads, kv_heads, head_dim, .. } = *config;
    let delta_rule_values = |sizes: DeltaRuleSizes| 8 * sizes.key_width() + 8 * sizes.value_width();
    let mixer = (2 * (heads + kv_heads) * head_dim).max(config.delta_rule.map_or(0, delta_rule_values));
    9 * hidden + 3 * intermediate + mixer
}

// === impl RunSize ===

impl RunSize<'_> {
    /// Returns an estimate of the bytes without which the run cannot finish.
    pub(crate) fn needed_bytes(&self) -> usize {
        let batches = if *self.method == Method::Full { 1 } else { self.threads };
        (self.model_values() + batches * self.batch_values()) * size_of::<f32>()
    }

    /// Returns the number of values that do not depend on the batches.
    fn model_values(&self) -> usize {
        let copies = match self.method {
            // a merged model is written from a second copy
            Method::LowRank { .. } => 1 + usize::from(self.merges_adapter),
            // weights, two moments, a copy for the model's file, and the gradients of the step
            Method::Full => 5,
        };
        copies * self.config.parameters()
    }

    /// Returns the number of values of a batch: the input of each layer, and one graph with its gradients.
    fn batch_values(&self) -> usize {
        let values_per_row = self.trained_layers * self.config.hidden + 3 * graph_values_per_row(self.config);
        let weight_gradients = if *self.method == Method::Full { self.config.parameters() } else { 0 };
        self.batch_rows * values_per_row + weight_gradients
    }
}

// === impl SpareMemory ===

impl SpareMemory {
    /// Divides the bytes that are free before the weights are read. Half of them are the reserve.
    pub(crate) fn plan(run: &RunSize<'_>, free_bytes: usize, gauge: MemoryGauge) -> Self {
        let free = free_bytes / size_of::<f32>();
        let batches = match run.method {
            Method::LowRank { .. } => run.threads,
            // each batch has a gradient for each weight, so one on each of many cores may not fit
            Method::Full => {
                let for_further_batches = free.saturating_sub(run.model_values() + run.batch_values()) / 2;
                run.threads.min(1 + for_further_batches / run.batch_values())
            }
        };
        // The allocator keeps freed graphs, so a run that once reaches the reserve finds no room for any in later steps.
        // The sizes are estimates, so the plan stays a quarter below it.
        let spare = (free / 2).saturating_sub(run.model_values() + batches * run.batch_values()) / 4 * 3;

        // graphs save more time, so they get at least half
        let transposed = run.config.parameters() / run.config.layers.len() * run.trained_layers;
        let keeps_transposed = *run.method != Method::Full && transposed <= spare / 2;
        let for_graphs = if keeps_transposed { spare - transposed } else { spare };
        Self {
            keeps_transposed,
            graph_values: for_graphs / batches,
            parallel_batches: Some(batches),
            reserve: MemoryReserve { bytes: free_bytes / 2, gauge },
        }
    }
}

// === impl MemoryReserve ===

impl MemoryReserve {
    /// Returns true if more than the reserve is free now.
    pub(crate) fn has_room(self) -> bool {
        (self.gauge)().is_some_and(|free_bytes| free_bytes > self.bytes)
    }
}

impl Default for MemoryReserve {
    fn default() -> Self {
        Self { bytes: 0, gauge: || Some(usize::MAX) }
    }
}
