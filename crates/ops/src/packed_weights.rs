//! The weights of a matmul, and the choice of its kernel.

use std::ops::Range;

use architecture::Activation;
use collective::Activations;
use rayon::prelude::*;

use crate::activation::activate;
use crate::matmul::{self, StripWeights};
use crate::tile::STRIP_ROWS;
use crate::{PackedRows, task_rows};

/// Weights `[depth, width]`, in the layout of their kernel.
#[derive(Debug)]
pub enum PackedWeights {
    /// For products in f32 or int16.
    Strips(StripWeights),
}

impl PackedWeights {
    /// Packs a matrix `[depth, width]` for products in f32.
    pub fn from_f32(values: &[f32], depth: usize, width: usize) -> Self {
        Self::Strips(StripWeights::from_f32(values, depth, width))
    }

    fn width(&self) -> usize {
        match self {
            Self::Strips(weights) => weights.width,
        }
    }

    /// Multiplies `x` [rows, depth] with the weights: [rows, width].
    ///
    /// # Panics
    /// If `x` has another depth.
    pub fn multiply(&self, x: &PackedRows, to: &mut Activations) {
        self.multiply_groups(x, 0..x.rows(), to.reshape(x.rows(), self.width()));
    }

    /// Multiplies a range of rows of `x`, `[rows, depth]`, with the weights: [rows, width].
    pub(crate) fn multiply_rows(&self, x: &PackedRows, rows: &Range<usize>) -> Vec<f32> {
        // rows that are packed together cannot be split
        let first = rows.start / STRIP_ROWS * STRIP_ROWS;
        let groups = first..rows.end.next_multiple_of(STRIP_ROWS).min(x.rows());

        let mut product = vec![0.0; groups.len() * self.width()];
        self.multiply_groups(x, groups, &mut product);

        product.truncate((rows.end - first) * self.width());
        product.drain(..(rows.start - first) * self.width());
        product
    }

    fn multiply_groups(&self, x: &PackedRows, rows: Range<usize>, to: &mut [f32]) {
        match self {
            Self::Strips(weights) => {
                let x = &x.values_checked(weights.depth)[rows.start * weights.depth..rows.end * weights.depth];
                matmul::multiply(&[weights], x, None, to);
            }
        }
    }
}

/// Computes `activation(x times gate) * (x times up)` and packs the result for the next matmul.
///
/// # Panics
/// If `x` has another depth.
pub fn gated_matmul(gate_up: [&PackedWeights; 2], activation: Activation, x: &PackedRows, to: &mut PackedRows) {
    let [PackedWeights::Strips(gate), PackedWeights::Strips(up)] = gate_up;
    let to = to.strips.reshape(x.rows(), gate.width);
    matmul::multiply(&[gate, up], x.values_checked(gate.depth), Some(activation), to);
}

/// Computes `activation(gate) * up` and packs the result, like [`gated_matmul`]. Overwrites `gate`.
pub fn gate_and_pack(activation: Activation, gate: &mut Activations, up: &Activations, to: &mut PackedRows) {
    let task_len = task_rows(up.columns()) * up.columns();
    gate.values_mut().par_chunks_mut(task_len).zip(up.values().par_chunks(task_len)).for_each(|(gate, up)| {
        activate(activation, gate, up);
    });
    to.pack(gate);
}
