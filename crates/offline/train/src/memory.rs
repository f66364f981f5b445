//! Decides how training uses free memory to save time. No result depends on that.

use architecture::{Config, DeltaRuleSizes};

use crate::parameters::Method;

/// The use of the memory that a run does not need.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpareMemory {
    /// True to keep a second copy of the frozen matrices of trained layers, for the backward pass.
    pub(crate) keeps_transposed: bool,
    /// Number of values that the graphs of one batch may keep until its backward pass.
    pub(crate) graph_values: usize,
    /// Number of batches whose gradients are computed at a time; None for one on each thread.
    pub(crate) parallel_batches: Option<usize>,
}

/// The sizes of a run that its memory depends on.
pub(crate) struct RunSize<'a> {
    pub(crate) config: &'a Config,
    pub(crate) method: &'a Method,
    pub(crate) trained_layers: usize,
    /// Number of rows of the largest batch.
    pub(crate) batch_rows: usize,
    pub(crate) threads: usize,
}

/// Returns the number of values that the graph of a layer keeps for each row.
pub(crate) fn graph_values_per_row(config: &Config) -> usize {
    let Config { hidden, intermediate, heads, kv_heads, head_dim, .. } = *config;
    let delta_rule_values = |sizes: DeltaRuleSizes| 8 * sizes.key_width() + 8 * sizes.value_width();
    let mixer = (2 * (heads + kv_heads) * head_dim).max(config.delta_rule.map_or(0, delta_rule_values));
    9 * hidden + 3 * intermediate + mixer
}

impl SpareMemory {
    /// Divides the bytes that are free before the weights are read. Half of what the run does not need stays free, because
    /// its need is an estimate, and other programs may start.
    pub(crate) fn plan(run: &RunSize<'_>, free_bytes: usize) -> Self {
        let RunSize { config, method, trained_layers, batch_rows, threads } = *run;
        let weights = config.parameters();
        let free = free_bytes / size_of::<f32>();
        // the input of each layer, and one graph with its gradients
        let batch_values = batch_rows * (trained_layers * config.hidden + 3 * graph_values_per_row(config));

        let (batches, needed) = match method {
            // a merged model is written from a second copy
            Method::LowRank { .. } => (threads, 2 * weights + threads * batch_values),
            Method::Full => {
                // weights, two moments, a copy for the model's file, and the gradients of the step
                let run_values = 5 * weights;
                // each batch has a gradient for each weight, so one on each of many cores may not fit
                let values_per_batch = weights + batch_values;
                let for_further_batches = free.saturating_sub(run_values + values_per_batch) / 2;
                let batches = threads.min(1 + for_further_batches / values_per_batch);
                (batches, run_values + batches * values_per_batch)
            }
        };
        let spare = free.saturating_sub(needed) / 2;

        // graphs save more time, so they get at least half
        let transposed = weights / config.layers.len() * trained_layers;
        let keeps_transposed = *method != Method::Full && transposed <= spare / 2;
        let for_graphs = if keeps_transposed { spare - transposed } else { spare };
        Self { keeps_transposed, graph_values: for_graphs / batches, parallel_batches: Some(batches) }
    }
}
