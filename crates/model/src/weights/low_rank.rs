//! The update of a matrix by a LoRA adapter: scale x B x A. For a merged adapter it is added while the matrix is read.
//! For adapters that share a base, and in bf16 on a CPU, it is computed beside the matrix.
//! Source: PEFT, `get_delta_weight`.

use std::ops::Range;
use std::sync::OnceLock;

use architecture::MatrixSlice;
use blake3::{Hash, Hasher};
use ops::{Arithmetic, LowRankWeights};
use pulp::bytemuck::cast_slice;
use rayon::prelude::*;

/// The update of one matrix.
pub(super) struct LowRank {
    /// A, [rank, in].
    pub(super) a: Vec<f32>,
    /// B times the scale, [out, rank].
    pub(super) b: Vec<f64>,
    pub(super) rank: usize,
    hash: OnceLock<Hash>,
}

// === impl LowRank ===

impl LowRank {
    pub(super) fn new(a: Vec<f32>, b: Vec<f64>, rank: usize) -> Self {
        Self { a, b, rank, hash: OnceLock::new() }
    }

    /// Returns the hash of the numbers, which tells the updates of one matrix apart.
    pub(super) fn hash(&self) -> Hash {
        *self.hash.get_or_init(|| Hasher::new().update(cast_slice(&self.a)).update(cast_slice(&self.b)).finalize())
    }

    /// Returns the part of the update for a slice of the matrix, to be computed beside it.
    pub(super) fn for_slice(&self, slice: &MatrixSlice, leaves: usize, arithmetic: Arithmetic) -> LowRankWeights {
        let rank = self.rank;
        let inputs = self.a.len() / self.rank;

        // both matrices are transposed for the matmul
        let a = slice.columns.clone().flat_map(|k| (0..rank).map(move |r| self.a[r * inputs + k]));
        let rows: Vec<usize> = slice.rows.pieces(usize::MAX).flat_map(|(rows, _)| rows).collect();
        let b = (0..rank).flat_map(|r| rows.iter().map(move |row| self.b[row * rank + r] as f32));

        LowRankWeights::new(&a.collect::<Vec<_>>(), b.collect(), rank, leaves, arithmetic)
    }

    /// Adds the update to `values`, which are these rows and columns of the matrix. It is summed up in f64 and rounded
    /// once.
    pub(super) fn add_to(&self, rows: &Range<usize>, columns: &Range<usize>, values: &mut [f32]) {
        let inputs = self.a.len() / self.rank;
        values.par_chunks_exact_mut(columns.len()).zip(rows.clone()).for_each(|(row, row_index)| {
            let factors = &self.b[row_index * self.rank..][..self.rank];
            let mut sums: Vec<f64> = row.iter().map(|value| f64::from(*value)).collect();
            for (factor, a) in factors.iter().zip(self.a.chunks_exact(inputs)) {
                sums.iter_mut().zip(&a[columns.clone()]).for_each(|(sum, a)| *sum += factor * f64::from(*a));
            }
            row.iter_mut().zip(sums).for_each(|(value, sum)| *value = sum as f32);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_is_added_to_a_part_of_a_matrix() {
        let update = LowRank::new(vec![1.0, 2.0, 3.0, 10.0, 20.0, 30.0], vec![0.0, 0.0, 1.0, 0.5, 2.0, 1.0], 2);
        let mut values = [100.0; 4];
        update.add_to(&(1..3), &(1..3), &mut values);
        assert_eq!(values, [112.0, 118.0, 124.0, 136.0]);
    }
}
