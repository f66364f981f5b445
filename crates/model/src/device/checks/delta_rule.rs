//! Compares the kernels for gated delta rules with float64, over a prefix tree: the inputs of the rule, its outputs
//! from the same inputs, and the gate of the outputs. After a state of the prefix cache, they must have the same bits as
//! without.

use architecture::{DeltaRuleSizes, Dtype};
use batch::PackedBatch;

use super::cache::{self, RESUMED_ROWS, SLOTS, UploadedPlan};
use super::{KernelComparison, Sample, TestDevice, rms_norm, sample_tree};
use crate::device::Memory;
use crate::device::kernels::{CacheRows, DeltaInputs, DeltaWalk, GateHeads, SHORT_TILE_ROWS};
use crate::device::pool::LayerPool;
use crate::error::Result;
use crate::footprint::state_slots;

const TAPS: usize = 4;

/// Random inputs of a gated delta rule.
struct DeltaRuleInputs {
    sizes: DeltaRuleSizes,
    batch: PackedBatch,
    /// Queries, keys, values, gates, strengths and decays side by side, `[rows, stride]`.
    x: Sample,
    stride: usize,
    filters: Sample,
    decay_bias: Sample,
    decay_rate: Vec<f32>,
}

/// The results of the kernels for a step.
struct DeltaRuleResults {
    convolved: Vec<f64>,
    rates: Vec<f64>,
    outputs: Memory,
}

// === impl DeltaRuleInputs ===

impl DeltaRuleInputs {
    /// Returns the number of columns of queries, keys and values.
    fn columns(&self) -> usize {
        2 * self.sizes.key_width() + self.sizes.value_width()
    }

    fn row(&self, row: usize) -> &[f64] {
        &self.x.values[row * self.stride..][..self.stride]
    }

    /// Returns the rows of the last tokens up to `row`, itself first.
    fn last_rows(&self, row: usize) -> Vec<usize> {
        let mut segment = self.batch.segments.iter().find(|segment| segment.rows.contains(&row));
        let mut rows = Vec::new();
        let mut last_row = row;

        while let Some(current) = segment {
            rows.extend((current.rows.start..=last_row).rev());
            segment = current.parent.map(|parent| &self.batch.segments[parent]);
            last_row = segment.map_or(0, |segment| segment.rows.end - 1);
        }
        rows.truncate(TAPS);
        rows
    }

    /// Returns the expected queries, keys and values of a row.
    fn convolved(&self, row: usize) -> Vec<f64> {
        let rows = self.last_rows(row);
        let filter = |column: usize, age: usize| self.filters.values[column * TAPS + TAPS - 1 - age];
        let column = |column: usize| {
            let sum: f64 = rows.iter().enumerate().map(|(age, &row)| filter(column, age) * self.row(row)[column]).sum();
            sum / (1.0 + (-sum).exp())
        };

        let mut columns: Vec<f64> = (0..self.columns()).map(column).collect();
        let key_width = self.sizes.key_width();
        let key_dim = self.sizes.key_dim;
        for (head, columns) in columns[..2 * key_width].chunks_exact_mut(key_dim).enumerate() {
            let length = (columns.iter().map(|x| x * x).sum::<f64>() + 1e-6).sqrt();
            let scale = if head < self.sizes.key_heads { (key_dim as f64).sqrt() } else { 1.0 };
            columns.iter_mut().for_each(|x| *x /= length * scale);
        }
        columns
    }

    /// Returns the expected decay factor and strength of each value head.
    fn rates(&self, row: usize) -> Vec<f64> {
        let heads = self.sizes.value_heads;
        let rates = &self.row(row)[self.columns() + self.sizes.value_width()..];
        let head_rates = |head: usize| {
            let softplus = (rates[heads + head] + self.decay_bias.values[head]).exp().ln_1p();
            [(f64::from(self.decay_rate[head]) * softplus).exp(), 1.0 / (1.0 + (-rates[head]).exp())]
        };
        (0..heads).flat_map(head_rates).collect()
    }

    /// Returns the outputs of the recurrence for these inputs and rates of all rows.
    fn outputs(&self, inputs: &[f64], rates: &[f64]) -> Vec<f64> {
        let DeltaRuleSizes { key_heads, value_heads, key_dim, value_dim, .. } = self.sizes;
        let columns = self.columns();
        let key_width = self.sizes.key_width();
        let mut outputs = vec![0.0; self.batch.tokens.len() * self.sizes.value_width()];

        for head in 0..value_heads {
            let first_key = head * key_heads / value_heads * key_dim;
            let mut states: Vec<Vec<f64>> = Vec::new();
            for segment in &self.batch.segments {
                let mut state =
                    segment.parent.map_or_else(|| vec![0.0; key_dim * value_dim], |parent| states[parent].clone());
                for row in segment.rows.clone() {
                    let input = &inputs[row * columns..][..columns];
                    let query = &input[first_key..][..key_dim];
                    let key = &input[key_width + first_key..][..key_dim];
                    let rates = &rates[(row * value_heads + head) * 2..][..2];
                    for (column, state) in state.chunks_exact_mut(key_dim).enumerate() {
                        state.iter_mut().for_each(|x| *x *= rates[0]);
                        let prediction: f64 = state.iter().zip(key).map(|(x, k)| x * k).sum();
                        let update = rates[1] * (input[2 * key_width + head * value_dim + column] - prediction);
                        state.iter_mut().zip(key).for_each(|(x, k)| *x += k * update);
                        outputs[(row * value_heads + head) * value_dim + column] =
                            state.iter().zip(query).map(|(x, q)| x * q).sum();
                    }
                }
                states.push(state);
            }
        }
        outputs
    }
}

impl TestDevice<'_> {
    pub(super) fn check_delta_rule(&self, key_dim: usize, value_dim: usize) -> Result<Vec<KernelComparison>> {
        let inputs = self.delta_rule_inputs(key_dim, value_dim, sample_tree())?;
        let results = self.compute_delta_rule(&inputs, &inputs.batch, 0, LayerPool::default())?;

        let name = format!("of {key_dim} and {value_dim}");
        let mut comparisons = self.compare_delta_rule(&inputs, &name, &results)?;
        comparisons.extend(self.check_gate_heads(&inputs, &results.outputs, format!("{name}, gated"))?);
        Ok(comparisons)
    }

    /// Writes states in one step, and checks that rows after one of them have the same bits in another step.
    pub(super) fn check_cached_states(&self, key_dim: usize, value_dim: usize) -> Result<Vec<KernelComparison>> {
        let inputs = self.delta_rule_inputs(key_dim, value_dim, cache::writing_step())?;
        let width = inputs.sizes.value_width();
        let histories = self.allocate(SLOTS * (TAPS - 1) * inputs.columns())?;
        let states = self.upload_f32(&vec![0.0; SLOTS * width * key_dim])?;
        let pool = LayerPool { rows: histories.address(), states: states.address() };

        let whole = self.compute_delta_rule(&inputs, &inputs.batch, 0, pool)?;
        let resumed = self.compute_delta_rule(&inputs, &cache::reading_step(), RESUMED_ROWS.start, pool)?;

        let expected = self.download(&whole.outputs, RESUMED_ROWS.end * width)?.split_off(RESUMED_ROWS.start * width);
        let is_same = self.download(&resumed.outputs, expected.len())? == expected;
        let name = format!("of {key_dim} and {value_dim}, the same after a cached state");
        Ok(vec![KernelComparison::condition(&name, is_same)])
    }

    fn delta_rule_inputs(&self, key_dim: usize, value_dim: usize, batch: PackedBatch) -> Result<DeltaRuleInputs> {
        let sizes = DeltaRuleSizes { key_heads: 2, value_heads: 4, key_dim, value_dim, kernel: TAPS };
        let heads = sizes.value_heads;
        let columns = 2 * sizes.key_width() + sizes.value_width();
        let stride = columns + sizes.value_width() + 2 * heads;

        Ok(DeltaRuleInputs {
            sizes,
            x: self.random(40, batch.tokens.len() * stride, 2.0)?,
            stride,
            filters: self.random_f32(41, columns * TAPS)?,
            decay_bias: self.random_f32(42, heads)?,
            decay_rate: (1..=heads).map(|head| -0.05 * head as f32).collect(),
            batch,
        })
    }

    /// Computes a step whose rows are those of `inputs` from `first_row` on.
    fn compute_delta_rule(
        &self,
        inputs: &DeltaRuleInputs,
        batch: &PackedBatch,
        first_row: usize,
        pool: LayerPool,
    ) -> Result<DeltaRuleResults> {
        let DeltaRuleSizes { key_heads, value_heads, key_dim, value_dim, .. } = inputs.sizes;
        let rows = batch.tokens.len();
        let UploadedPlan { plan, lists, .. } = &self.upload_plan(batch, SHORT_TILE_ROWS)?;
        let convolved = self.allocate(rows * inputs.columns())?;
        let rates = self.upload_f32(&vec![0.0; rows * value_heads * 2])?;
        let outputs = self.allocate(rows * inputs.sizes.value_width())?;
        let decay_rate = self.upload_f32(&inputs.decay_rate)?;
        let slots = state_slots(rows);
        let states = self.upload_f32(&vec![0.0; plan.walks * slots * inputs.sizes.value_width() * key_dim])?;

        let delta_inputs = DeltaInputs {
            x: inputs.x.address() + first_row * inputs.stride * self.device.dtype().size(),
            stride: inputs.stride,
            previous: lists.previous,
            history: pool.rows,
            filters: inputs.filters.address(),
            taps: TAPS,
            decay_bias: inputs.decay_bias.address(),
            decay_rate: decay_rate.address(),
            out: convolved.address(),
            rates: rates.address(),
            first: 0,
            key_heads,
            key_dim,
            value_heads,
            value_dim,
        };
        let histories = CacheRows {
            x: delta_inputs.x,
            stride: inputs.stride,
            out: pool.rows,
            rows: TAPS - 1,
            width: inputs.columns(),
            writes: lists.state_writes,
            segments: lists.segments,
        };
        let walk = DeltaWalk {
            inputs: convolved.address(),
            rates: rates.address(),
            out: outputs.address(),
            visits: lists.visits,
            walks: lists.walks,
            states: states.address(),
            slots,
            cached_states: pool.states,
            key_heads,
            key_dim,
            value_heads,
            value_dim,
        };
        self.kernels().delta_inputs(&delta_inputs, rows)?;
        self.kernels().cache_rows(&histories, batch.cache.state_writes.len())?;
        self.kernels().delta_rule(&walk, plan.walks)?;

        // the download waits for the kernels, whose other buffers are freed on return
        let convolved = self.download(&convolved, rows * inputs.columns())?;
        let rates = self.download_as(Dtype::F32, rates.address(), rows * value_heads * 2)?;
        Ok(DeltaRuleResults { convolved, rates, outputs })
    }

    /// Compares the inputs, the rates and the outputs of all rows with float64.
    fn compare_delta_rule(
        &self,
        inputs: &DeltaRuleInputs,
        name: &str,
        DeltaRuleResults { convolved, rates, outputs }: &DeltaRuleResults,
    ) -> Result<Vec<KernelComparison>> {
        let rows = inputs.batch.tokens.len();
        let outputs = self.download(outputs, rows * inputs.sizes.value_width())?;

        let expected_inputs = (0..rows).flat_map(|row| inputs.convolved(row)).collect();
        let expected_rates = (0..rows).flat_map(|row| inputs.rates(row)).collect();
        // from the inputs that the kernel has computed, so that their errors do not count twice
        let expected_outputs = inputs.outputs(convolved, rates);
        Ok(vec![
            KernelComparison::new(format!("{name}, inputs"), convolved.clone(), expected_inputs),
            KernelComparison::new(format!("{name}, rates"), rates.clone(), expected_rates),
            KernelComparison::new(format!("{name}, outputs"), outputs, expected_outputs),
        ])
    }

    /// Checks the norm and the gate of the rule's outputs.
    fn check_gate_heads(
        &self,
        inputs: &DeltaRuleInputs,
        outputs: &Memory,
        name: String,
    ) -> Result<Vec<KernelComparison>> {
        let sizes = inputs.sizes;
        let first_gate = inputs.columns();
        let weight = self.random_f32(43, sizes.value_dim)?;
        let width = sizes.value_width();
        let rows = inputs.batch.tokens.len();

        let before = self.download(outputs, rows * width)?;
        let gate = GateHeads {
            x: outputs.address(),
            stride: width,
            gate: inputs.x.address() + first_gate * self.device.dtype().size(),
            gate_stride: inputs.stride,
            weight: weight.address(),
            heads: sizes.value_heads,
            head_dim: sizes.value_dim,
            eps: 1e-6,
            silu: true,
        };
        self.kernels().gate_heads(&gate, rows)?;

        let expected_row = |row: usize| {
            let gates = &inputs.row(row)[first_gate..][..width];
            let heads = before[row * width..][..width].chunks_exact(sizes.value_dim);
            let values = heads.flat_map(|head| rms_norm(head, &weight.values)).collect::<Vec<_>>();
            values.into_iter().zip(gates).map(|(x, gate)| x * gate / (1.0 + (-gate).exp())).collect::<Vec<_>>()
        };
        self.compare(name, outputs, (0..rows).flat_map(expected_row).collect())
    }
}
