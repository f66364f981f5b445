//! The product of blocks in plain multiply-adds, for processors without AMX.

use pulp::{Simd, WithSimd};

use crate::bf16::blocks::{Block, HALF, SIDE, Sums, widen};
use crate::dispatch;

/// Number of rows whose chains stay in registers, with two vectors each.
const CHAIN_ROWS: usize = 4;

/// The sums of the portable code, and its operands in f32.
#[derive(Default)]
#[repr(align(64))]
pub(super) struct Emulation {
    pub(super) sums: Sums,
    x: Sums,
    w: Sums,
}

struct BlockProduct<'a> {
    rows: &'a Block,
    columns: &'a Block,
    emulation: &'a mut Emulation,
}

// === impl Emulation ===

impl Emulation {
    /// Adds a product to the sums. It is cold, so that the loops around it are compiled for AMX.
    #[cold]
    #[inline(never)]
    pub(super) fn add(&mut self, rows: &Block, columns: &Block) {
        dispatch!(BlockProduct { rows, columns, emulation: self });
    }
}

// === impl BlockProduct ===

impl WithSimd for BlockProduct<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) {
        let Self { rows, columns, emulation: Emulation { sums, x, w } } = self;
        for line in 0..SIDE {
            x[line] = widen(&rows[line]);
            let numbers = widen(&columns[line]);
            w[line % HALF][line / HALF * HALF..][..HALF].copy_from_slice(&numbers[..HALF]);
            w[HALF + line % HALF][line / HALF * HALF..][..HALF].copy_from_slice(&numbers[HALF..]);
        }

        for (x, sums) in x.as_chunks().0.iter().zip(sums.as_chunks_mut::<CHAIN_ROWS>().0) {
            for vector in (0..SIDE / S::F32_LANES).step_by(2) {
                let low = chain(simd, x, w, 0, vector);
                let high = chain(simd, x, w, HALF, vector);
                for row in 0..CHAIN_ROWS {
                    let sums = &mut S::as_mut_simd_f32s(&mut sums[row]).0[vector..][..2];
                    sums[0] = simd.add_f32s(sums[0], simd.add_f32s(low[row][0], high[row][0]));
                    sums[1] = simd.add_f32s(sums[1], simd.add_f32s(low[row][1], high[row][1]));
                }
            }
        }
    }
}

/// Adds up 16 products from the depth `first` on, for two vectors of columns.
#[inline(always)]
fn chain<S: Simd>(
    simd: S,
    x: &[[f32; SIDE]; CHAIN_ROWS],
    w: &Sums,
    first: usize,
    vector: usize,
) -> [[S::f32s; 2]; CHAIN_ROWS] {
    let mut sums = [[simd.splat_f32s(0.0); 2]; CHAIN_ROWS];
    for k in first..first + HALF {
        let w = &S::as_simd_f32s(&w[k]).0[vector..][..2];
        for (sums, x) in sums.iter_mut().zip(x) {
            let x = simd.splat_f32s(x[k]);
            *sums = [simd.mul_add_f32s(x, w[0], sums[0]), simd.mul_add_f32s(x, w[1], sums[1])];
        }
    }
    sums
}
