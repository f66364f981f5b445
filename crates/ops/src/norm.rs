//! RMS norm, alone and fused with the residual add.

use collective::Activations;
use rayon::prelude::*;

use super::{PackedRows, task_rows, vectorised};

/// The weights of an RMS norm. Gemma-2 multiplies with 1 + w. The 1 is added when the weights are loaded, in f32 as
/// Hugging Face does at each call.
#[derive(Debug, Clone)]
pub struct Norm {
    /// One factor per column.
    pub weight: Vec<f32>,
    /// Epsilon, added to the mean square.
    pub eps: f32,
}

/// Number of partial sums, the same on every processor.
const PARTIAL_SUMS: usize = 16;

/// Writes the RMS norm of `row` to `to`: the row divided by its root mean square, times the weights.
pub fn rms_norm(row: &[f32], norm: &Norm, to: &mut [f32]) {
    vectorised!({
        let scale = inverse_rms(row, norm);
        for ((to, &x), &w) in to.iter_mut().zip(row).zip(&norm.weight) {
            *to = x * scale * w;
        }
    });
}

/// Applies the RMS norm in place to each run of as many elements as there are weights: whole rows, or heads.
pub fn norm_runs(x: &mut Activations, norm: &Norm) {
    let task_len = task_rows(norm.weight.len()) * norm.weight.len();
    x.values_mut().par_chunks_mut(task_len).for_each(|x| norm_each(x, norm));
}

fn norm_each(runs: &mut [f32], norm: &Norm) {
    vectorised!({
        for run in runs.chunks_exact_mut(norm.weight.len()) {
            norm_row(run, norm);
        }
    });
}

/// Adds the output of attention or MLP to the residual stream: `h + branch`, or `h + norm(branch)` with a `branch_norm`
/// (Gemma-2). Overwrites `branch`.
pub fn add_residual(h: &mut Activations, branch: &mut Activations, branch_norm: Option<&Norm>) {
    let hidden = h.columns();
    let task_len = task_rows(hidden) * hidden;

    let tasks = h.values_mut().par_chunks_mut(task_len).zip(branch.values_mut().par_chunks_mut(task_len));
    tasks.for_each(|(h, branch)| {
        vectorised!({
            for (h, branch) in h.chunks_exact_mut(hidden).zip(branch.chunks_exact_mut(hidden)) {
                add_row(h, branch, branch_norm);
            }
        });
    });
}

/// Does the same, and packs the `norm` of each new row of `h` while the row is in the L1 cache.
pub fn add_residual_and_norm(
    h: &mut Activations,
    branch: &mut Activations,
    branch_norm: Option<&Norm>,
    norm: &Norm,
    to: &mut PackedRows,
) {
    let hidden = h.columns();
    let task_len = to.group_len(hidden);
    let groups = to.groups(h.rows(), hidden);

    let tasks = h.values_mut().par_chunks_mut(task_len).zip(branch.values_mut().par_chunks_mut(task_len));
    groups.zip(tasks).for_each_init(Activations::default, |buffer, (group, (h, branch))| {
        let rows = h.chunks_exact_mut(hidden).zip(branch.chunks_exact_mut(hidden));
        group.fill(rows, hidden, buffer, |(h, branch), normed| {
            vectorised!(add_row(h, branch, branch_norm));
            rms_norm(h, norm, normed);
        });
    });
}

#[inline(always)]
fn add_row(h: &mut [f32], branch: &mut [f32], branch_norm: Option<&Norm>) {
    if let Some(norm) = branch_norm {
        norm_row(branch, norm);
    }
    for (h, branch) in h.iter_mut().zip(branch) {
        *h += *branch;
    }
}

#[inline(always)]
pub(super) fn norm_row(row: &mut [f32], norm: &Norm) {
    let scale = inverse_rms(row, norm);
    for (x, &w) in row.iter_mut().zip(&norm.weight) {
        *x = *x * scale * w;
    }
}

#[inline(always)]
fn inverse_rms(row: &[f32], norm: &Norm) -> f32 {
    1.0 / (sum_of_squares(row) / row.len() as f32 + norm.eps).sqrt()
}

#[inline(always)]
fn sum_of_squares(row: &[f32]) -> f32 {
    let (chunks, rest) = row.as_chunks::<PARTIAL_SUMS>();
    let mut sums = [0.0f32; PARTIAL_SUMS];

    for chunk in chunks {
        for (sum, x) in sums.iter_mut().zip(chunk) {
            *sum = x.mul_add(*x, *sum);
        }
    }
    for (sum, x) in sums.iter_mut().zip(rest) {
        *sum = x.mul_add(*x, *sum);
    }
    super::math::sum_lanes(sums)
}
