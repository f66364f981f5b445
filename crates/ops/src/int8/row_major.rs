//! Rounded rows in plain order, as a GPU multiplies them. They have the integers and the scales of the CPU's own layouts.

use super::MAX_INTEGER;
use super::rows::{Rotation, keep_remainders};
use crate::int16::{CHUNK_LEN, Scaling};
use crate::tile::{STRIP_ROWS, UNROLL};
use crate::{dispatch, vectorised};

/// Rows of inputs or of stored weights that are balanced, rotated and rounded.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Int8Matrix {
    /// `[terms, depth]`: the first terms of all rows, and then the second terms of the last rows.
    pub integers: Vec<i8>,
    /// The factor from integers to numbers, for each term.
    pub scales: Vec<f32>,
}

impl Int8Matrix {
    /// Number of rows that are rounded together. Fewer take as long.
    pub const STRIP_ROWS: usize = STRIP_ROWS;

    /// Rounds `rows` [rows, depth] on this thread. The depth is the number of `factors`, and a multiple of 4.
    pub fn round(rows: &[f32], factors: &[f32], two_term_rows: usize) -> Self {
        let depth = factors.len();
        let mut first = Self::default();
        let mut second = Self::default();

        let mut strip = vec![[0.0; CHUNK_LEN]; depth / UNROLL];
        let mut rotated = strip.clone();
        for rows in rows.chunks(STRIP_ROWS * depth) {
            for (place, row) in rows.chunks_exact(depth).enumerate() {
                for (chunk, numbers) in strip.iter_mut().zip(row.as_chunks::<UNROLL>().0) {
                    chunk.as_chunks_mut().0[place] = *numbers;
                }
            }
            dispatch!(Rotation { strip: &strip, factors, to: &mut rotated });

            let count = rows.len() / depth;
            vectorised!({
                let scaling = first.push_strip(&rotated, count);
                if two_term_rows > 0 {
                    keep_remainders(&mut rotated, &scaling);
                    second.push_strip(&rotated, count);
                }
            });
        }

        let skipped = second.scales.len() - two_term_rows;
        first.integers.extend(&second.integers[skipped * depth..]);
        first.scales.extend(&second.scales[skipped..]);
        first
    }

    /// Rounds a rotated strip, and appends its first `count` rows.
    #[inline(always)]
    fn push_strip(&mut self, strip: &[[f32; CHUNK_LEN]], count: usize) -> Scaling<CHUNK_LEN> {
        let scaling = Scaling::up_to::<UNROLL>(strip, MAX_INTEGER);
        self.scales.extend(scaling.scales.iter().step_by(UNROLL).take(count));

        let mut rounded = vec![[0; CHUNK_LEN]; strip.len()];
        scaling.round_all(strip, &mut rounded);
        for place in 0..count {
            let start = self.integers.len();
            self.integers.resize(start + strip.len() * UNROLL, 0);
            for (to, chunk) in self.integers[start..].as_chunks_mut::<UNROLL>().0.iter_mut().zip(&rounded) {
                *to = chunk.as_chunks().0[place].map(|integer: i16| integer as i8);
            }
        }
        scaling
    }
}
