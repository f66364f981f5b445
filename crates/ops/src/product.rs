//! Products of small matrices in the L1 cache.

use pulp::{Simd, WithSimd};

use super::dispatch;
use super::lockstep::lockstep;
use super::tile::{MAX_LANES, STRIP_ROWS, STRIP_VECTORS, UNROLL};

/// The width of `b` is a multiple of this: two of the longest vectors.
pub(super) const WIDTH_MULTIPLE: usize = 32;

/// A product of small matrices: `a` [rows, depth] times `b` [depth, b_width]. The rows of `a` are `a_width` apart. `b`
/// is stored in strips of columns with space for `b_depth` rows each. A strip stays in the L1 cache while all rows of
/// `a` are multiplied with it.
///
/// Each element of the result is one chain of fused multiply-adds over the depth, in order. It does not depend on the
/// other rows.
pub(super) struct Product<'a> {
    pub(super) a: &'a [f32],
    pub(super) a_width: usize,
    pub(super) depth: usize,
    pub(super) b: &'a [f32],
    pub(super) b_depth: usize,
    pub(super) b_width: usize,
}

/// Adds a product to `c`. This is a function of its own, because it is long and used in many places.
struct Addition<'a> {
    product: &'a Product<'a>,
    c: &'a mut [f32],
    /// True to begin with zeros in place of `c`.
    overwrites: bool,
}

// === impl Product ===

impl Product<'_> {
    /// Sets `c` [rows, b_width] to the product.
    pub(super) fn set(&self, c: &mut [f32]) {
        // no tile writes the columns that `b` lacks
        if self.b.len() < self.b_depth * self.b_width {
            c.fill(0.0);
        }
        Addition { product: self, c, overwrites: true }.run();
    }

    /// Adds the product to `c` [rows, b_width].
    pub(super) fn add(&self, c: &mut [f32]) {
        Addition { product: self, c, overwrites: false }.run();
    }
}

// === impl Addition ===

impl WithSimd for Addition<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(mut self, simd: S) {
        let strips = self.product.b.len() / (self.product.b_depth * STRIP_VECTORS * S::F32_LANES);

        // the 32 registers of AVX-512 hold the sums of two strips, which then share each load of `a`
        let pairs = if const { S::F32_LANES == MAX_LANES } { strips / 2 } else { 0 };
        for pair in 0..pairs {
            // a longer turn makes the compiler spill sums
            self.add_strips::<S, 2, 2>(simd, 2 * pair);
        }
        for strip in 2 * pairs..strips {
            self.add_strips::<S, 1, UNROLL>(simd, strip);
        }
    }
}

impl Addition<'_> {
    fn run(self) {
        dispatch!(self);
    }

    /// Adds the products of all rows with `STRIPS` strips of columns. A turn of the loop takes `TURN` of the depth.
    #[inline(always)]
    fn add_strips<S: Simd, const STRIPS: usize, const TURN: usize>(&mut self, simd: S, first_strip: usize) {
        let rows = self.c.len() / self.product.b_width;
        for row in (0..rows).step_by(STRIP_ROWS) {
            match rows - row {
                1 => self.add_tile::<S, 1, STRIPS, TURN>(simd, row, first_strip),
                2 => self.add_tile::<S, 2, STRIPS, TURN>(simd, row, first_strip),
                3 => self.add_tile::<S, 3, STRIPS, TURN>(simd, row, first_strip),
                4 => self.add_tile::<S, 4, STRIPS, TURN>(simd, row, first_strip),
                5 => self.add_tile::<S, 5, STRIPS, TURN>(simd, row, first_strip),
                _ => self.add_tile::<S, STRIP_ROWS, STRIPS, TURN>(simd, row, first_strip),
            }
        }
    }

    /// Adds the products of N rows with `STRIPS` strips of columns.
    #[inline(always)]
    fn add_tile<S: Simd, const N: usize, const STRIPS: usize, const TURN: usize>(
        &mut self,
        simd: S,
        first_row: usize,
        first_strip: usize,
    ) {
        let Product { a, a_width, depth, b, b_depth, b_width } = *self.product;
        let columns = STRIP_VECTORS * S::F32_LANES;
        let c = &mut self.c[first_row * b_width + first_strip * columns..];

        // not `from_fn`: it would be a call, whose result is in memory and not in registers
        let mut strips: [&[[S::f32s; STRIP_VECTORS]]; STRIPS] = [&[]; STRIPS];
        for (index, strip) in strips.iter_mut().enumerate() {
            *strip = &S::as_simd_f32s(&b[(first_strip + index) * b_depth * columns..]).0.as_chunks().0[..depth];
        }
        let mut rows: [&[f32]; N] = [&[]; N];
        for (index, row) in rows.iter_mut().enumerate() {
            *row = &a[(first_row + index) * a_width..][..depth];
        }

        let mut sums = [[[simd.splat_f32s(0.0); STRIP_VECTORS]; N]; STRIPS];
        if !self.overwrites {
            for row in 0..N {
                let vectors = S::as_simd_f32s(&c[row * b_width..][..STRIPS * columns]).0.as_chunks().0;
                for (strip, sums) in sums.iter_mut().enumerate() {
                    sums[row] = vectors[strip];
                }
            }
        }

        // unrolled, so that several products share the address of each row
        let turns = depth / TURN;
        let row_chunks = lockstep(rows.map(|row| row.as_chunks::<TURN>().0), turns);
        let strip_chunks = lockstep(strips.map(|strip| strip.as_chunks::<TURN>().0), turns);
        for (rows, strips) in row_chunks.zip(strip_chunks) {
            for k in 0..TURN {
                add_outer_product(simd, |row| rows[row][k], |strip| strips[strip][k], &mut sums);
            }
        }
        for k in turns * TURN..depth {
            add_outer_product(simd, |row| rows[row][k], |strip| strips[strip][k], &mut sums);
        }

        for row in 0..N {
            let vectors = S::as_mut_simd_f32s(&mut c[row * b_width..][..STRIPS * columns]).0.as_chunks_mut().0;
            for (strip, sums) in sums.iter().enumerate() {
                vectors[strip] = sums[row];
            }
        }
    }
}

/// Adds the products of one element of each row with one row of each strip. A row is finished before the next is loaded,
/// which needs the fewest registers.
#[inline(always)]
fn add_outer_product<S: Simd, const N: usize, const STRIPS: usize>(
    simd: S,
    x: impl Fn(usize) -> f32,
    columns: impl Fn(usize) -> [S::f32s; STRIP_VECTORS],
    sums: &mut [[[S::f32s; STRIP_VECTORS]; N]; STRIPS],
) {
    for row in 0..N {
        let x = simd.splat_f32s(x(row));
        for (strip, sums) in sums.iter_mut().enumerate() {
            let [left, right] = columns(strip);
            sums[row] = [simd.mul_add_f32s(x, left, sums[row][0]), simd.mul_add_f32s(x, right, sums[row][1])];
        }
    }
}
