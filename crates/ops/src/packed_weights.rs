//! The weights of a matmul, and the choice of its kernel.

use std::ops::Range;

use architecture::Activation;
use collective::Activations;
use rayon::prelude::*;

use crate::activation::activate;
use crate::bf16::{self, Bf16Weights};
use crate::matmul::{self, StripWeights};
use crate::{PackedRows, RowLayout, task_rows};

/// Weights `[depth, width]`, in the layout of their kernel.
#[derive(Debug)]
pub enum PackedWeights {
    /// For products in f32, int16 or int8.
    Strips(StripWeights),
    /// For products in bf16.
    Bf16(Bf16Weights),
}

impl PackedWeights {
    /// Packs a matrix `[depth, width]` for products in f32.
    pub fn from_f32(values: &[f32], depth: usize, width: usize) -> Self {
        Self::Strips(StripWeights::from_f32(values, depth, width))
    }

    /// Returns the layout that their input must have.
    pub fn row_layout(&self) -> RowLayout {
        match self {
            Self::Strips(_) => RowLayout::Strips,
            Self::Bf16(weights) => RowLayout::Panels { parts: weights.padded_parts() },
        }
    }

    fn width(&self) -> usize {
        match self {
            Self::Strips(weights) => weights.width,
            Self::Bf16(weights) => weights.width,
        }
    }

    /// Multiplies `x` [rows, depth] with the weights: [rows, width].
    ///
    /// # Panics
    /// If `x` has another depth or layout.
    pub fn multiply(&self, x: &PackedRows, to: &mut Activations) {
        self.multiply_groups(x, 0..x.rows(), to.reshape(x.rows(), self.width()));
    }

    /// Multiplies a range of rows of `x`, `[rows, depth]`, with the weights: [rows, width].
    pub(crate) fn multiply_rows(&self, x: &PackedRows, rows: &Range<usize>) -> Vec<f32> {
        // rows that are packed together cannot be split
        let first = rows.start / x.group_rows() * x.group_rows();
        let groups = first..rows.end.next_multiple_of(x.group_rows()).min(x.rows());

        let mut product = vec![0.0; groups.len() * self.width()];
        self.multiply_groups(x, groups, &mut product);

        product.truncate((rows.end - first) * self.width());
        product.drain(..(rows.start - first) * self.width());
        product
    }

    fn multiply_groups(&self, x: &PackedRows, rows: Range<usize>, to: &mut [f32]) {
        match self {
            Self::Strips(weights) => matmul::multiply(&[weights], x, rows, None, to),
            Self::Bf16(weights) => bf16::multiply(weights, x.checked_panels(), rows.start, to),
        }
    }
}

impl StripWeights {
    /// Multiplies `x` [rows, depth] with the weights: [rows, width].
    ///
    /// # Panics
    /// If `x` has another depth or layout.
    pub fn product(&self, x: &PackedRows) -> Vec<f32> {
        let mut product = vec![0.0; x.rows() * self.width];
        matmul::multiply(&[self], x, 0..x.rows(), None, &mut product);
        product
    }
}

/// Computes `activation(x times gate) * (x times up)` and packs the result for the next matmul.
///
/// # Panics
/// If `x` has another depth or layout.
pub fn gated_matmul(gate_up: [&PackedWeights; 2], activation: Activation, x: &PackedRows, to: &mut PackedRows) {
    match (gate_up, to.layout) {
        ([PackedWeights::Strips(gate), PackedWeights::Strips(up)], RowLayout::Strips) => {
            let to = to.new_strips(x.rows(), gate.width);
            matmul::multiply(&[gate, up], x, 0..x.rows(), Some(activation), to);
        }
        ([PackedWeights::Bf16(gate), PackedWeights::Bf16(up)], RowLayout::Panels { parts: 1 }) => {
            bf16::multiply_gated(&[gate, up], activation, x.checked_panels(), &mut to.panels);
        }
        // the kernel cannot write padding within a row, which few models need
        _ => {
            let [mut gate, up] = gate_up.map(|weights| {
                let mut product = Activations::default();
                weights.multiply(x, &mut product);
                product
            });
            gate_and_pack(activation, &mut gate, &up, to);
        }
    }
}

/// Computes `activation(gate) * up` and packs the result, like [`gated_matmul`]. Overwrites `gate`.
pub fn gate_and_pack(activation: Activation, gate: &mut Activations, up: &Activations, to: &mut PackedRows) {
    let task_len = task_rows(up.columns()) * up.columns();
    gate.values_mut().par_chunks_mut(task_len).zip(up.values().par_chunks(task_len)).for_each(|(gate, up)| {
        activate(activation, gate, up);
    });
    to.pack(gate);
}
