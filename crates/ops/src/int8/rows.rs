//! The input of a matmul: balanced, rotated, and rounded to 8-bit integers. Each is held in 16 bits, as the
//! [tiles](super::product) read them.

use std::cell::RefCell;
use std::ops::Range;

use rayon::prelude::*;

use super::MAX_INTEGER;
use super::rotation::{blocks, rotate_between, rotate_within};
use super::weights::Int8Weights;
use crate::int16::{CHUNK_LEN, Int16Rows, RoundedStrip, RowStrips, Scaling, padded};
use crate::tile::{STRIP_ROWS, UNROLL};
use crate::vectorised;

/// Rounded rows, of which the last ones have two terms.
#[derive(Default)]
pub(crate) struct Int8Rows {
    first: TermBuffer,
    /// The rounded remainders of the whole strips that have rows with two terms.
    second: TermBuffer,
    one_term_rows: usize,
}

/// One term of some rows.
#[derive(Default)]
struct TermBuffer {
    integers: Int16Rows,
    /// The sum of `x0·x1` over the chunks of each row, for Winograd's tile.
    own_terms: Vec<[i32; STRIP_ROWS]>,
}

/// One strip of a [`TermBuffer`], for writing.
type TermStrip<'a> = (RoundedStrip<'a>, &'a mut [i32; STRIP_ROWS]);

/// Consecutive strips of [`Int8Rows`].
#[derive(Clone, Copy)]
pub(crate) struct Int8Strips<'a> {
    pub(super) first: Term<'a>,
    /// The second term of the last strips.
    pub(super) second: Term<'a>,
    pub(super) one_term_rows: usize,
}

/// Consecutive strips of a [`TermBuffer`].
#[derive(Clone, Copy)]
pub(super) struct Term<'a> {
    pub(super) strips: RowStrips<'a>,
    #[cfg_attr(not(target_arch = "x86_64"), expect(dead_code, reason = "only AVX2 has Winograd's tile"))]
    pub(super) own_terms: &'a [[i32; STRIP_ROWS]],
}

thread_local! {
    /// A strip after its rotation. Kept between strips, because new memory has to be cleared.
    static ROTATED: RefCell<Vec<[f32; CHUNK_LEN]>> = RefCell::default();
}

// === impl Int8Rows ===

impl Int8Rows {
    /// Replaces the rows by strips of `PackedRows`, which will be multiplied with these weights.
    pub(crate) fn round(&mut self, x: &[f32], weights: &Int8Weights, two_term_rows: usize) {
        let depth = weights.depth;
        let rows = x.len() / depth;
        self.one_term_rows = rows - two_term_rows;

        let second_start = self.second_start(0..rows);
        let no_second = (0..second_start.div_ceil(STRIP_ROWS)).into_par_iter().map(|_| None);
        let second = no_second.chain(self.second.reshape(rows - second_start, depth).map(Some));
        let terms = self.first.reshape(rows, depth).zip(second);

        x.par_chunks(STRIP_ROWS * depth).zip(terms).for_each(|(strip, (mut first, mut second))| {
            let is_whole = strip.len() == first.0.chunks.len() * CHUNK_LEN;
            let strip = if is_whole { strip.as_chunks().0 } else { &padded(strip, depth) };
            ROTATED.with_borrow_mut(|rotated| {
                rotated.resize(rotated.len().max(strip.len()), [0.0; CHUNK_LEN]);
                let rotated = &mut rotated[..strip.len()];
                vectorised!(rotate_strip(strip, &weights.input_factors, rotated));
                vectorised!(round_strip(rotated, &mut first, second.as_mut()));
            });
        });
    }

    /// Returns a range of rows. The first one must begin a strip.
    pub(crate) fn strips(&self, rows: Range<usize>) -> Int8Strips<'_> {
        let second_start = self.second_start(rows.clone());
        let without_second = self.second_start(0..rows.end);
        Int8Strips {
            first: self.first.strips(rows.start, rows.len()),
            second: self.second.strips(second_start - without_second, rows.end - second_start),
            one_term_rows: self.one_term_rows.saturating_sub(rows.start),
        }
    }

    /// Returns the start of the first strip of these rows that has a second term, or else their end.
    fn second_start(&self, rows: Range<usize>) -> usize {
        if self.one_term_rows >= rows.end {
            return rows.end;
        }
        rows.start.max(self.one_term_rows / STRIP_ROWS * STRIP_ROWS)
    }
}

// === impl TermBuffer ===

impl TermBuffer {
    /// Changes the shape, and iterates over the strips.
    fn reshape(&mut self, rows: usize, depth: usize) -> impl IndexedParallelIterator<Item = TermStrip<'_>> {
        self.integers.reshape(rows, depth, 1);
        self.own_terms.resize(rows.div_ceil(STRIP_ROWS), [0; STRIP_ROWS]);
        self.integers.strips_mut().zip(&mut self.own_terms)
    }

    fn strips(&self, first_row: usize, rows: usize) -> Term<'_> {
        let own_terms = self.own_terms.get(first_row / STRIP_ROWS..).unwrap_or_default();
        Term { strips: self.integers.strips(first_row, rows), own_terms }
    }
}

#[inline(always)]
fn rotate_strip(strip: &[[f32; CHUNK_LEN]], factors: &[f32], to: &mut [[f32; CHUNK_LEN]]) {
    for block in blocks(factors.len()) {
        let (factors, _) = factors[block.clone()].as_chunks::<UNROLL>();
        let chunks = block.start / UNROLL..block.end / UNROLL;
        let block = &mut to[chunks.clone()];
        for (to, (&chunk, &factors)) in block.iter_mut().zip(strip[chunks].iter().zip(factors)) {
            for (to, &[a, b, c, d]) in to.as_chunks_mut().0.iter_mut().zip(chunk.as_chunks().0) {
                *to = rotate_within([a * factors[0], b * factors[1], c * factors[2], d * factors[3]]);
            }
        }
        rotate_between(block);
    }
}

#[inline(always)]
fn round_strip(strip: &mut [[f32; CHUNK_LEN]], first: &mut TermStrip<'_>, second: Option<&mut TermStrip<'_>>) {
    let scaling = round_term(strip, first);
    if let Some(second) = second {
        for (chunk, integers) in strip.iter_mut().zip(&*first.0.chunks) {
            for lane in 0..CHUNK_LEN {
                chunk[lane] = f32::from(integers[lane]).mul_add(-scaling.scales[lane], chunk[lane]);
            }
        }
        round_term(strip, second);
    }
}

#[inline(always)]
#[cfg_attr(not(target_arch = "x86_64"), expect(unused_variables, reason = "only AVX2 has Winograd's tile"))]
fn round_term(strip: &[[f32; CHUNK_LEN]], (to, own_terms): &mut TermStrip<'_>) -> Scaling<CHUNK_LEN> {
    let scaling = Scaling::up_to::<UNROLL>(strip, MAX_INTEGER);
    scaling.round_all(strip, to.chunks);
    to.scales[0] = std::array::from_fn(|row| scaling.scales[row * UNROLL]);

    #[cfg(target_arch = "x86_64")]
    if let Some(simd) = super::winograd::detect() {
        **own_terms = super::winograd::row_terms(simd, to.chunks);
    }
    scaling
}
