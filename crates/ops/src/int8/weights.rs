//! The weights of a matmul: balanced, rotated, and rounded to 8-bit integers.

use std::ops::Range;

use collective::LINE_BYTES;
use rayon::prelude::*;

use super::kernel::Kernel;
use super::rotation::{blocks, input_factors, rotate_columns, weight_factors};
use super::{MAX_INTEGER, ROW_OFFSET};
use crate::int16::{Scaling, pair};
use crate::tile::UNROLL;
use crate::{WeightValues, vectorised};

/// Each task of the rounding clears a buffer of its own, so there are few.
const TASKS_PER_THREAD: usize = 4;

/// Weights in strips of columns.
#[derive(Debug)]
pub(crate) struct Int8Weights {
    /// `[strip][chunk of the depth][column]`. The low bytes of both halves of a chunk are its first pair of weights,
    /// and the high bytes its second pair.
    pub(super) chunks: Vec<i32>,
    /// The index of the first chunk, which begins a cache line.
    pub(super) start: usize,
    /// `[strip][column]`.
    pub(super) scales: Vec<f32>,
    /// The number that the tile subtracts from each sum of a column.
    #[cfg_attr(not(target_arch = "x86_64"), expect(dead_code, reason = "only the tiles of x86 have own terms"))]
    pub(super) own_terms: Vec<i32>,
    /// See [`input_factors`].
    pub(super) input_factors: Vec<f32>,
    pub(super) depth: usize,
    pub(super) strip_columns: usize,
}

impl Int8Weights {
    /// Rounds a range of `values`, which holds `[strip][depth][strip_columns]`.
    pub(crate) fn round(values: &WeightValues, range: Range<usize>, strip_columns: usize, balance: &[f32]) -> Self {
        let depth = balance.len();
        let strip_values = depth * strip_columns;
        let strip_chunks = depth.div_ceil(UNROLL) * strip_columns;
        let strips = range.len() / strip_values;
        let mut chunks = vec![0; strips * strip_chunks + LINE_BYTES / size_of::<i32>()];
        // a vector that crosses a cache line takes two loads
        let start = chunks.as_ptr().align_offset(LINE_BYTES).min(LINE_BYTES / size_of::<i32>());
        let mut scales = vec![0.0; strips * strip_columns];
        let mut own_terms = vec![0; strips * strip_columns];

        let factors = weight_factors(balance);
        let columns = scales.par_chunks_mut(strip_columns).zip(own_terms.par_chunks_mut(strip_columns));
        let strips_per_task = strips.div_ceil(TASKS_PER_THREAD * rayon::current_num_threads());
        let strips = chunks[start..].par_chunks_exact_mut(strip_chunks).zip(columns).with_min_len(strips_per_task);
        let new_buffer = || vec![0.0; strip_chunks * UNROLL];
        strips.enumerate().for_each_init(new_buffer, |buffer, (strip, (chunks, (scales, own_terms)))| {
            let first = range.start + strip * strip_values;
            vectorised!({
                values.widen_into(first, &mut buffer[..strip_values]);
                buffer[strip_values..].fill(0.0);
                match strip_columns {
                    8 => round_strip::<8>(buffer, &factors, chunks, scales),
                    16 => round_strip::<16>(buffer, &factors, chunks, scales),
                    _ => round_strip::<32>(buffer, &factors, chunks, scales),
                }
            });
            add_own_terms(chunks, own_terms);
        });

        Self { chunks, start, scales, own_terms, input_factors: input_factors(balance), depth, strip_columns }
    }
}

/// Rounds a strip `[depth][COLUMNS]`, which is padded with zeros to whole chunks. Overwrites it.
#[inline(always)]
fn round_strip<const COLUMNS: usize>(strip: &mut [f32], factors: &[f32], to: &mut [i32], scales: &mut [f32]) {
    let (strip, _) = strip.as_chunks_mut::<COLUMNS>();
    for range in blocks(factors.len()) {
        let block = &mut strip[range.clone()];
        for (weights, factor) in block.iter_mut().zip(&factors[range]) {
            weights.iter_mut().for_each(|weight| *weight *= factor);
        }
        rotate_columns(block);
    }

    let scaling = Scaling::up_to::<1>(strip, MAX_INTEGER);
    scales.copy_from_slice(&scaling.scales);
    for (to, chunk) in to.as_chunks_mut::<COLUMNS>().0.iter_mut().zip(strip.as_chunks::<UNROLL>().0) {
        for column in 0..COLUMNS {
            let integer = |place: usize| scaling.round(column, chunk[place][column]);
            to[column] = pair((integer(0) & 0xff) | (integer(2) << 8), (integer(1) & 0xff) | (integer(3) << 8));
        }
    }
}

fn add_own_terms(strip: &[i32], sums: &mut [i32]) {
    let reads_bytes = Kernel::current().reads_bytes();
    vectorised!(for chunks in strip.chunks_exact(sums.len()) {
        for (sum, chunk) in sums.iter_mut().zip(chunks) {
            let weight = |byte: u32| chunk << (24 - 8 * byte) >> 24;
            let of_offset = ROW_OFFSET * (weight(0) + weight(1) + weight(2) + weight(3));
            let of_winograd = weight(0) * weight(1) + weight(2) * weight(3);
            *sum = i32::wrapping_add(*sum, if reads_bytes { of_offset } else { of_winograd });
        }
    });
}

/// Returns the number of bytes of weights `[depth, width]` with their factors, scales and own terms.
pub fn int8_bytes(depth: usize, width: usize) -> usize {
    depth * width + (depth + 2 * width) * size_of::<f32>()
}
