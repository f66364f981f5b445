//! The innermost loops of a matmul: some rows times a strip of columns, over one chain of the depth. The sums of this
//! tile stay in registers. The shape of a tile depends on the instruction set, and changes no bit.

use std::ops::Range;

use collective::LINE_BYTES;
use pulp::bytemuck::cast_slice_mut;
use pulp::{Simd, WithSimd};

use super::lockstep::lockstep;
use super::prefetch::{CacheLines, Prefetcher};

/// Number of rows in a strip. With two vectors of columns each, their sums fill the 16 registers of AVX2.
pub(super) const STRIP_ROWS: usize = 6;
/// Number of vectors in a strip of columns.
pub(super) const STRIP_VECTORS: usize = 2;
/// Unroll factor of the innermost loop. The loop counter is costly where two threads share a core.
pub(super) const UNROLL: usize = 4;
/// Number of f32 lanes in the longest supported vectors, those of AVX-512.
pub(super) const MAX_LANES: usize = 16;

/// The inputs and sums of a tile.
pub(super) struct MatmulTile<'a> {
    /// Strips of packed rows, from the first row of the tile on.
    pub(super) x: &'a [f32],
    /// Number of rows in `x`, which may be more than those of the tile.
    pub(super) rows: usize,
    pub(super) depth: usize,
    /// Range of the depth.
    pub(super) chain: &'a Range<usize>,
    pub(super) sums: SumSlots<'a>,
    /// The weights that this tile prefetches: its part of those that will be multiplied next.
    pub(super) ahead: CacheLines,
}

/// The numbers of one chain in `STRIPS` strips of N rows.
struct ChainRows<'a, const N: usize, const STRIPS: usize> {
    /// One chunk for each turn of the unrolled loop.
    chunks: [&'a [[[f32; UNROLL]; N]]; STRIPS],
    /// The columns after the last chunk.
    rest: [&'a [[f32; N]]; STRIPS],
}

/// The sums of some rows and a strip of columns, to which a chain is added.
pub(super) struct SumSlots<'a> {
    /// The sums in the first slot, `[row][columns]`, and everything behind them.
    pub(super) values: &'a mut [f32],
    /// Distance between two slots.
    pub(super) slot_len: usize,
    /// Number of slots that are added to the chain. The first slot receives the sum, also if this is 0.
    pub(super) added: usize,
}

/// The first tile for weights of 16 bits. Multiplies them and writes the weights in f32 to `widened`. The processor
/// converts the next weights while it multiplies. This is a function of its own, because the loop of the other tiles
/// needs all registers.
pub(super) struct FirstTile<'a, W> {
    pub(super) tile: MatmulTile<'a>,
    /// The bits of the weights.
    pub(super) weights: &'a [u16],
    pub(super) widened: &'a mut [f32],
    /// Converts the bits of weights to f32.
    pub(super) widen: W,
}

/// A tile for weights in f32.
struct FloatTile<'a> {
    tile: MatmulTile<'a>,
    weights: &'a [f32],
}

/// The loop of a tile, which is compiled for each shape.
trait TileLoop: Sized {
    /// Computes `STRIPS` strips with N rows each. Returns the number of rows.
    fn add_strips<S: Simd, const N: usize, const STRIPS: usize>(self, simd: S) -> usize;

    /// Computes the largest tile that has at most this many rows. Returns its number of rows.
    #[inline(always)]
    fn add_largest<S: Simd>(self, simd: S, rows: usize) -> usize {
        match rows {
            1 => self.add_strips::<S, 1, 1>(simd),
            2 => self.add_strips::<S, 2, 1>(simd),
            3 => self.add_strips::<S, 3, 1>(simd),
            4 => self.add_strips::<S, 4, 1>(simd),
            5 => self.add_strips::<S, 5, 1>(simd),
            _ if const { tile_rows(S::F32_LANES) > STRIP_ROWS } && rows >= 2 * STRIP_ROWS => {
                self.add_strips::<S, STRIP_ROWS, 2>(simd)
            }
            _ => self.add_strips::<S, STRIP_ROWS, 1>(simd),
        }
    }
}

/// Returns the number of rows in a full tile. AVX-512 has 32 registers, which hold the sums of two strips.
pub(super) const fn tile_rows(lanes: usize) -> usize {
    if lanes == MAX_LANES { 2 * STRIP_ROWS } else { STRIP_ROWS }
}

// === impl MatmulTile ===

impl<'a> MatmulTile<'a> {
    /// Returns the tile that begins at a row of this one. Each call passes on the next lines to prefetch.
    #[inline(always)]
    pub(super) fn tile_at<S: Simd>(&mut self, row: usize) -> MatmulTile<'_> {
        let ahead = self.ahead;
        self.ahead.start = ahead.start.skip(ahead.count);

        let x = &self.x[row * self.depth..];
        let sums = self.sums.skip(row * STRIP_VECTORS * S::F32_LANES);
        MatmulTile { x, rows: self.rows - row, depth: self.depth, chain: self.chain, sums, ahead }
    }

    /// Adds the products with the weights of the chain to the sums. Returns the number of rows that it has computed.
    #[inline(always)]
    pub(super) fn add<S: Simd>(self, simd: S, weights: &[f32]) -> usize {
        let rows = self.rows;
        FloatTile { tile: self, weights }.add_largest(simd, rows)
    }

    /// Adds the products that follow the last turn, and adds the chains to the sums. Returns the number of rows.
    #[inline(always)]
    fn finish<S: Simd, const N: usize, const STRIPS: usize>(
        mut self,
        simd: S,
        x: [&[[f32; N]]; STRIPS],
        weights: &[[S::f32s; STRIP_VECTORS]],
        mut chains: [[[S::f32s; STRIP_VECTORS]; N]; STRIPS],
    ) -> usize {
        for (k, &weights) in weights.iter().enumerate() {
            add_products(simd, |strip, row| x[strip][k][row], weights, &mut chains);
        }

        for chains in chains {
            self.sums.push(simd, chains);
        }
        STRIPS * N
    }

    /// Returns the chain's part of the tile's rows.
    #[inline(always)]
    fn chain_rows<const N: usize, const STRIPS: usize>(&self, turns: usize) -> ChainRows<'a, N, STRIPS> {
        let mut rows = ChainRows { chunks: [&[]; STRIPS], rest: [&[]; STRIPS] };
        for strip in 0..STRIPS {
            let x = &self.x[strip * N * self.depth..][self.chain.start * N..self.chain.end * N];
            rows.chunks[strip] = &x.as_chunks().0.as_chunks().0[..turns];
            rows.rest[strip] = x[turns * UNROLL * N..].as_chunks().0;
        }
        rows
    }

    /// Returns the prefetcher for a loop, and the number of lines for each of its turns. Prefetches the other lines
    /// now.
    ///
    /// The processor stalls if it gets many lines at once. But with 16 registers all are prefetched now: a prefetch in
    /// the loop makes the compiler reorder the loads and spill sums, which halves the speed.
    #[inline(always)]
    fn start_prefetching<S: Simd>(&self, turns: usize, lines_per_turn: usize) -> (Prefetcher, usize) {
        let lines_per_turn = if S::F32_LANES == MAX_LANES { lines_per_turn } else { 0 };
        let CacheLines { start: mut prefetcher, count } = self.ahead;
        prefetcher.fetch(count.saturating_sub(turns * lines_per_turn));
        (prefetcher, lines_per_turn)
    }
}

// === impl FloatTile ===

impl TileLoop for FloatTile<'_> {
    #[inline(always)]
    fn add_strips<S: Simd, const N: usize, const STRIPS: usize>(self, simd: S) -> usize {
        let Self { tile, weights } = self;
        let (weights, weights_rest) = strips::<S>(weights).as_chunks::<UNROLL>();
        let turns = weights.len();
        let x = tile.chain_rows::<N, STRIPS>(turns);
        let (mut prefetcher, lines) = tile.start_prefetching::<S>(turns, STRIPS);

        let mut chains = [[[simd.splat_f32s(0.0); STRIP_VECTORS]; N]; STRIPS];
        for (weights, x) in weights.iter().zip(lockstep(x.chunks, turns)) {
            prefetcher.fetch(lines);
            for (k, &weights) in weights.iter().enumerate() {
                add_products(simd, |strip, row| x[strip][row][k], weights, &mut chains);
            }
        }
        tile.finish(simd, x.rest, weights_rest, chains)
    }
}

// === impl FirstTile ===

impl<W: Fn(&[u16], &mut [f32])> WithSimd for FirstTile<'_, W> {
    /// The number of rows that it has computed.
    type Output = usize;

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) -> usize {
        let rows = self.tile.rows;
        self.add_largest(simd, rows)
    }
}

impl<W: Fn(&[u16], &mut [f32])> TileLoop for FirstTile<'_, W> {
    #[inline(always)]
    fn add_strips<S: Simd, const N: usize, const STRIPS: usize>(self, simd: S) -> usize {
        let Self { tile, weights, widened, widen } = self;
        let columns = STRIP_VECTORS * S::F32_LANES;
        let turn_len = UNROLL * columns;
        let turns = weights.len() / turn_len;
        let x = tile.chain_rows::<N, STRIPS>(turns);
        let (weights, weights_rest) = weights.split_at(turns * turn_len);
        let (widened, widened_rest) = widened.split_at_mut(weights.len());
        let conversions = weights.chunks_exact(turn_len).zip(widened.chunks_exact_mut(turn_len));

        // as many lines as a turn reads
        let (mut prefetcher, lines) = tile.start_prefetching::<S>(turns, turn_len * size_of::<u16>() / LINE_BYTES);
        let mut chains = [[[simd.splat_f32s(0.0); STRIP_VECTORS]; N]; STRIPS];
        for ((weights, widened), x) in conversions.zip(lockstep(x.chunks, turns)) {
            prefetcher.fetch(lines);
            for k in 0..UNROLL {
                // not read back from `widened`: a load stalls if its vector was stored in two halves
                let mut vectors = [simd.splat_f32s(0.0); STRIP_VECTORS];
                widen(&weights[k * columns..(k + 1) * columns], cast_slice_mut(&mut vectors));
                strips_mut::<S>(widened)[k] = vectors;
                add_products(simd, |strip, row| x[strip][row][k], vectors, &mut chains);
            }
        }

        widen(weights_rest, widened_rest);
        tile.finish(simd, x.rest, strips::<S>(widened_rest), chains)
    }
}

// === impl SumSlots ===

impl SumSlots<'_> {
    /// Returns the sums without the first `count` of each slot.
    #[inline(always)]
    fn skip(&mut self, count: usize) -> SumSlots<'_> {
        SumSlots { values: &mut self.values[count..], slot_len: self.slot_len, added: self.added }
    }

    /// Adds the results of one chain for the next N rows.
    #[inline(always)]
    pub(super) fn push<S: Simd, const N: usize>(&mut self, simd: S, mut chains: [[S::f32s; STRIP_VECTORS]; N]) {
        let tile_len = N * STRIP_VECTORS * S::F32_LANES;
        for slot in (0..self.added).rev() {
            let sums = strips_mut::<S>(&mut self.values[slot * self.slot_len..][..tile_len]);
            for (chains, sums) in chains.iter_mut().zip(sums) {
                chains[0] = simd.add_f32s(sums[0], chains[0]);
                chains[1] = simd.add_f32s(sums[1], chains[1]);
            }
        }

        for (sums, chains) in strips_mut::<S>(take_front(&mut self.values, tile_len)).iter_mut().zip(chains) {
            *sums = chains;
        }
    }
}

/// Removes a number of elements from the start of a slice, and returns them.
#[inline(always)]
pub(super) fn take_front<'a, T>(values: &mut &'a mut [T], count: usize) -> &'a mut [T] {
    let (front, rest) = std::mem::take(values).split_at_mut(count);
    *values = rest;
    front
}

/// Returns numbers as whole strips of columns.
#[inline(always)]
fn strips<S: Simd>(values: &[f32]) -> &[[S::f32s; STRIP_VECTORS]] {
    S::as_simd_f32s(values).0.as_chunks().0
}

/// Like [`strips`], for writing.
#[inline(always)]
pub(super) fn strips_mut<S: Simd>(values: &mut [f32]) -> &mut [[S::f32s; STRIP_VECTORS]] {
    S::as_mut_simd_f32s(values).0.as_chunks_mut().0
}

/// Adds the products of one element of each row with its row of weights. `x` takes a strip, and a row within it.
#[inline(always)]
fn add_products<S: Simd, const N: usize, const STRIPS: usize>(
    simd: S,
    x: impl Fn(usize, usize) -> f32,
    weights: [S::f32s; STRIP_VECTORS],
    chains: &mut [[[S::f32s; STRIP_VECTORS]; N]; STRIPS],
) {
    for (strip, chains) in chains.iter_mut().enumerate() {
        for (row, chains) in chains.iter_mut().enumerate() {
            let x = simd.splat_f32s(x(strip, row));
            chains[0] = simd.mul_add_f32s(x, weights[0], chains[0]);
            chains[1] = simd.mul_add_f32s(x, weights[1], chains[1]);
        }
    }
}

/// Copies `from` to `to`, which has the same length. A full strip of columns is copied as vectors, because a copy of
/// unknown length compiles to a call.
#[inline(always)]
pub(super) fn copy<S: Simd>(to: &mut [f32], from: &[f32]) {
    match (S::as_mut_simd_f32s(to), S::as_simd_f32s(from)) {
        (([first, second], []), ([from_first, from_second], [])) => {
            *first = *from_first;
            *second = *from_second;
        }
        _ => to.copy_from_slice(from),
    }
}
