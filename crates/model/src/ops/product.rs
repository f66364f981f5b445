//! Products of small matrices in the L1 cache.

use pulp::{Simd, WithSimd};

use super::tile::{STRIP_ROWS, STRIP_VECTORS, UNROLL, add_products};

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
}

/// Rows of a matrix that are `stride` elements apart.
struct StridedRows<T> {
    values: T,
    stride: usize,
}

// === impl Product ===

impl Product<'_> {
    /// Sets `c` [rows, b_width] to the product.
    #[inline(always)]
    pub(super) fn set<S: Simd>(&self, simd: S, c: &mut [f32]) {
        c.fill(0.0);
        self.add(simd, c);
    }

    /// Adds the product to `c` [rows, b_width].
    #[inline(always)]
    pub(super) fn add<S: Simd>(&self, simd: S, c: &mut [f32]) {
        simd.vectorize(Addition { product: self, c });
    }
}

// === impl Addition ===

impl WithSimd for Addition<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) {
        let Self { product, c } = self;
        let Product { a, a_width, depth, b, b_depth, b_width } = *product;
        let strip = STRIP_VECTORS * S::F32_LANES;

        for (strip_index, b) in b.chunks_exact(b_depth * strip).enumerate() {
            let b = S::as_simd_f32s(&b[..depth * strip]).0.as_chunks::<STRIP_VECTORS>().0;
            for (c, a) in c.chunks_mut(STRIP_ROWS * b_width).zip(a.chunks(STRIP_ROWS * a_width)) {
                let rows = c.len() / b_width;
                let a = StridedRows { values: a, stride: a_width };
                let c = StridedRows { values: &mut c[strip_index * strip..], stride: b_width };
                match rows {
                    1 => add_rows::<S, 1>(simd, a, b, c),
                    2 => add_rows::<S, 2>(simd, a, b, c),
                    3 => add_rows::<S, 3>(simd, a, b, c),
                    4 => add_rows::<S, 4>(simd, a, b, c),
                    5 => add_rows::<S, 5>(simd, a, b, c),
                    _ => add_rows::<S, STRIP_ROWS>(simd, a, b, c),
                }
            }
        }
    }
}

/// Adds the product of N rows of `a` and one strip of columns to `c`.
#[inline(always)]
fn add_rows<S: Simd, const N: usize>(
    simd: S,
    a: StridedRows<&[f32]>,
    b: &[[S::f32s; STRIP_VECTORS]],
    c: StridedRows<&mut [f32]>,
) {
    // in chunks, so that bounds are checked once for each chunk and not for each number
    let mut rows: [(&[[f32; UNROLL]], &[f32]); N] = [(&[], &[]); N];
    let mut sums = [[simd.splat_f32s(0.0); STRIP_VECTORS]; N];
    // not `from_fn`: it would be a call, whose result is in memory and not in registers
    for (row, (a_row, sums)) in rows.iter_mut().zip(&mut sums).enumerate() {
        *a_row = a.values[row * a.stride..][..b.len()].as_chunks();
        let vectors = S::as_simd_f32s(&c.values[row * c.stride..][..STRIP_VECTORS * S::F32_LANES]).0;
        *sums = [vectors[0], vectors[1]];
    }

    let (chunks, rest) = b.as_chunks::<UNROLL>();
    for (chunk, b) in chunks.iter().enumerate() {
        let a: [&[f32; UNROLL]; N] = rows.map(|(chunks, _)| &chunks[chunk]);
        for k in 0..UNROLL {
            add_products(simd, |row| a[row][k], b[k], &mut sums);
        }
    }
    for (k, &b) in rest.iter().enumerate() {
        add_products(simd, |row| rows[row].1[k], b, &mut sums);
    }

    for (row, [first, second]) in sums.into_iter().enumerate() {
        let vectors = S::as_mut_simd_f32s(&mut c.values[row * c.stride..][..STRIP_VECTORS * S::F32_LANES]).0;
        vectors[0] = first;
        vectors[1] = second;
    }
}
