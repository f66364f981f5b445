//! The input of a matmul: balanced, rotated, and rounded to 8-bit integers. They are stored as the
//! [selected tile](super::kernel) reads them.

use std::cell::RefCell;
use std::ops::Range;

use collective::Activations;
use pulp::{Simd, WithSimd};
use rayon::prelude::*;

use super::kernel::Kernel;
use super::rotation::rotate_rows;
use super::weights::Int8Weights;
use super::{ByteChunk, MAX_INTEGER};
use crate::int16::{CHUNK_LEN, Int16Rows, RoundedStrip, RowStrips, Scaling, padded};
use crate::tile::{STRIP_ROWS, UNROLL};
use crate::{PackedRows, dispatch, vectorised};

/// Rounded rows, of which the last ones have two terms.
#[derive(Default)]
pub(crate) struct Int8Rows {
    first: TermBuffer,
    /// The rounded remainders of the whole strips that have rows with two terms.
    second: TermBuffer,
    one_term_rows: usize,
    /// The revision of the rows that were rounded, and the factors of that rounding.
    source: (u64, Vec<f32>),
}

/// One term of some rows.
#[derive(Default)]
struct TermBuffer {
    integers: Int16Rows,
    /// The sum of `x0·x1` over the chunks of each row, for Winograd's tile.
    own_terms: Vec<[i32; STRIP_ROWS]>,
    /// `[strip][chunk]`, for the tile of VNNI.
    bytes: Vec<ByteChunk>,
    strip_chunks: usize,
}

/// One strip of a [`TermBuffer`], for writing.
type TermStrip<'a> = (RoundedStrip<'a>, &'a mut [i32; STRIP_ROWS], &'a mut [ByteChunk]);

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
    #[cfg_attr(not(target_arch = "x86_64"), expect(dead_code, reason = "only x86 has VNNI"))]
    pub(super) bytes: &'a [ByteChunk],
}

thread_local! {
    /// A strip after its rotation. Kept between strips, because new memory has to be cleared.
    static ROTATED: RefCell<Activations> = RefCell::default();
}

// === impl Int8Rows ===

impl Int8Rows {
    /// Replaces the rows by those that will be multiplied with these weights.
    pub(crate) fn round(&mut self, packed: &PackedRows, weights: &Int8Weights) {
        let depth = weights.depth;
        let x = packed.checked_strips(depth);
        let rows = packed.rows();
        let one_term_rows = rows - packed.two_term_rows;

        // keys, values and queries share their input and its balance
        let (revision, factors) = &mut self.source;
        if *revision == packed.revision && self.one_term_rows == one_term_rows && *factors == weights.input_factors {
            return;
        }
        *revision = packed.revision;
        factors.clone_from(&weights.input_factors);
        self.one_term_rows = one_term_rows;

        let second_start = self.second_start(0..rows);
        let no_second = (0..second_start.div_ceil(STRIP_ROWS)).into_par_iter().map(|_| None);
        let second = no_second.chain(self.second.reshape(rows - second_start, depth).map(Some));
        let terms = self.first.reshape(rows, depth).zip(second);

        x.par_chunks(STRIP_ROWS * depth).zip(terms).for_each(|(strip, (mut first, mut second))| {
            let is_whole = strip.len() == depth.div_ceil(UNROLL) * CHUNK_LEN;
            let strip = if is_whole { strip.as_chunks().0 } else { &padded(strip, depth) };
            ROTATED.with_borrow_mut(|rotated| {
                let (rotated, _) = rotated.reshape(strip.len(), CHUNK_LEN).as_chunks_mut();
                dispatch!(Rotation { strip, factors: &weights.input_factors, to: rotated });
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
        // the format that the tile does not read keeps one chunk for each strip
        let [wide_depth, byte_depth] = if Kernel::current().reads_bytes() { [1, depth] } else { [depth, 1] };
        self.integers.reshape(rows, wide_depth, 1);
        self.own_terms.resize(rows.div_ceil(STRIP_ROWS), [0; STRIP_ROWS]);
        self.strip_chunks = byte_depth.div_ceil(UNROLL);
        self.bytes.resize(self.bytes.len().max(self.own_terms.len() * self.strip_chunks), [0; STRIP_ROWS]);
        (self.integers.strips_mut(), &mut self.own_terms, self.bytes.par_chunks_mut(self.strip_chunks)).into_par_iter()
    }

    fn strips(&self, first_row: usize, rows: usize) -> Term<'_> {
        let own_terms = self.own_terms.get(first_row / STRIP_ROWS..).unwrap_or_default();
        let bytes = self.bytes.get(first_row / STRIP_ROWS * self.strip_chunks..).unwrap_or_default();
        Term { strips: self.integers.strips(first_row, rows), own_terms, bytes }
    }
}

/// The rotation of a strip.
pub(super) struct Rotation<'a> {
    pub(super) strip: &'a [[f32; CHUNK_LEN]],
    pub(super) factors: &'a [f32],
    pub(super) to: &'a mut [[f32; CHUNK_LEN]],
}

impl WithSimd for Rotation<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) {
        rotate_rows(simd, self.strip, self.factors, self.to);
    }
}

#[inline(always)]
fn round_strip(strip: &mut [[f32; CHUNK_LEN]], first: &mut TermStrip<'_>, second: Option<&mut TermStrip<'_>>) {
    let scaling = round_term(strip, first);
    if let Some(second) = second {
        keep_remainders(strip, &scaling);
        round_term(strip, second);
    }
}

/// Replaces each number by the part of it that its rounding has lost.
#[inline(always)]
pub(super) fn keep_remainders(strip: &mut [[f32; CHUNK_LEN]], scaling: &Scaling<CHUNK_LEN>) {
    for chunk in strip {
        for (lane, x) in chunk.iter_mut().enumerate() {
            *x = f32::from(scaling.round(lane, *x)).mul_add(-scaling.scales[lane], *x);
        }
    }
}

#[inline(always)]
#[cfg_attr(not(target_arch = "x86_64"), expect(unused_variables, reason = "only AVX2 has Winograd's tile"))]
fn round_term(strip: &[[f32; CHUNK_LEN]], (to, own_terms, bytes): &mut TermStrip<'_>) -> Scaling<CHUNK_LEN> {
    let scaling = Scaling::up_to::<UNROLL>(strip, MAX_INTEGER);
    to.scales[0] = std::array::from_fn(|row| scaling.scales[row * UNROLL]);

    match Kernel::current() {
        #[cfg(target_arch = "x86_64")]
        Kernel::Vnni(_) => super::vnni::round_to_bytes(strip, &scaling, bytes),
        #[cfg(target_arch = "x86_64")]
        Kernel::Winograd(simd) => {
            scaling.round_all(strip, to.chunks);
            **own_terms = super::winograd::row_terms(simd, to.chunks);
        }
        Kernel::Int16 => scaling.round_all(strip, to.chunks),
    }
    scaling
}
