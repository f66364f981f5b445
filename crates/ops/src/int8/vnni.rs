//! The tile for processors with VNNI, whose `vpdpbusd` multiplies four unsigned bytes with four signed ones.
//!
//! The rows are the unsigned operand, so each of their numbers is raised by [`ROW_OFFSET`]. That adds it times the sum
//! of a column's weights to each sum. It is the column's *own term*, and is subtracted once. The sums may wrap meanwhile.
#![allow(unsafe_code, reason = "the instruction is not part of the vectors that pulp offers")]

use std::arch::is_x86_feature_detected as has;
use std::arch::x86_64::{__m256i, __m512i};

use pulp::Simd;
use pulp::bytemuck::cast;

use super::{ByteChunk, ROW_OFFSET};
use crate::dispatch::Vectors;
use crate::int16::{CHUNK_LEN, Scaling};
use crate::prefetch::CacheLines;
use crate::tile::{STRIP_ROWS, STRIP_VECTORS, UNROLL};

type Columns<S> = [<S as Simd>::i32s; STRIP_VECTORS];

/// A proof that the processor has VNNI for vectors of this width.
#[derive(Clone, Copy)]
pub(super) struct Vnni {
    lanes: usize,
}

/// The product of some rows with a strip of columns, over one block of the depth.
pub(super) struct VnniProduct<'a> {
    /// `[strip][chunk]`, from the block's first chunk on.
    pub(super) x: &'a [ByteChunk],
    pub(super) strip_chunks: usize,
    pub(super) rows: usize,
    /// `[chunk][column]`.
    pub(super) weights: &'a [i32],
    /// The own terms of the columns, in the first block. The sums then begin with them.
    pub(super) column_terms: Option<&'a [i32]>,
    /// `[row][columns]`.
    pub(super) sums: &'a mut [i32],
    /// The weights that a matmul will multiply next.
    pub(super) ahead: CacheLines,
}

// === impl Vnni ===

impl Vnni {
    #[inline(always)]
    pub(super) fn detect(vectors: Vectors) -> Option<Self> {
        match vectors {
            Vectors::Avx512(_) if has!("avx512vnni") => Some(Self { lanes: 16 }),
            Vectors::Avx2(_) if has!("avxvnni") => Some(Self { lanes: 8 }),
            _ => None,
        }
    }

    pub(super) fn name(self) -> &'static str {
        if self.lanes == 16 { "avx512-vnni" } else { "avx-vnni" }
    }

    /// Adds a product to its sums.
    #[inline(always)]
    pub(super) fn add<S: Simd>(self, simd: S, product: VnniProduct<'_>) {
        // SAFETY: only `detect` creates the proof, if the processor has the features that the function enables.
        match self.lanes {
            16 if const { S::F32_LANES == 16 } => unsafe { avx512(simd, product) },
            8 if const { S::F32_LANES == 8 } => unsafe { avx2(simd, product) },
            _ => unreachable!("a matmul has the vectors for which its tile was selected"),
        }
    }
}

/// Defines a function that adds a product. The assembly keeps the compiler from reordering the products.
macro_rules! with_assembly {
    ($name:ident, $features:literal, $vector:ident, $register:ident, $assembly:literal) => {
        #[target_feature(enable = $features)]
        #[inline(never)]
        fn $name<S: Simd>(simd: S, product: VnniProduct<'_>) {
            product.add(simd, |sums: S::i32s, x: S::i32s, weights: S::i32s| {
                let mut sums: $vector = cast(sums);
                // SAFETY: the enabled features have the instruction, which uses only these registers.
                unsafe {
                    std::arch::asm!(
                        $assembly,
                        inout($register) sums,
                        in($register) cast::<_, $vector>(x),
                        in($register) cast::<_, $vector>(weights),
                        options(nomem, nostack, preserves_flags),
                    );
                }
                cast(sums)
            });
        }
    };
}

with_assembly!(avx512, "avx512bw,avx512vnni", __m512i, zmm_reg, "vpdpbusd {}, {}, {}");
with_assembly!(avx2, "avx2,avxvnni", __m256i, ymm_reg, "{{vex}} vpdpbusd {}, {}, {}");

// === impl VnniProduct ===

impl VnniProduct<'_> {
    #[inline(always)]
    fn add<S: Simd>(mut self, simd: S, dot: impl Fn(S::i32s, S::i32s, S::i32s) -> S::i32s + Copy) {
        let weights: &[Columns<S>] = S::as_simd_i32s(self.weights).0.as_chunks().0;
        let sums: &mut [Columns<S>] = &mut S::as_mut_simd_i32s(self.sums).0.as_chunks_mut().0[..self.rows];
        let lines_per_strip = self.ahead.count.div_ceil(self.rows.div_ceil(STRIP_ROWS));

        let zero = simd.splat_i32s(0);
        let start = self.column_terms.map(|terms| {
            let (terms, _) = S::as_simd_i32s(terms);
            [simd.sub_i32s(zero, terms[0]), simd.sub_i32s(zero, terms[1])]
        });

        let (whole, rest) = sums.as_chunks_mut::<STRIP_ROWS>();
        let mut strips = self.x.chunks(self.strip_chunks);
        for (sums, x) in whole.iter_mut().zip(strips.by_ref()) {
            self.ahead.fetch_first(lines_per_strip);
            *sums = multiply(simd, x, weights, start.map_or(*sums, |start| [start; STRIP_ROWS]), dot);
        }

        // the last strip is padded
        if let (1.., Some(x)) = (rest.len(), strips.next()) {
            let mut padded = [start.unwrap_or([zero; STRIP_VECTORS]); STRIP_ROWS];
            if start.is_none() {
                padded[..rest.len()].copy_from_slice(rest);
            }
            self.ahead.fetch_first(lines_per_strip);
            rest.copy_from_slice(&multiply(simd, x, weights, padded, dot)[..rest.len()]);
        }
    }
}

/// Adds the products of a strip of rows to their sums.
#[inline(always)]
fn multiply<S: Simd>(
    simd: S,
    x: &[ByteChunk],
    weights: &[Columns<S>],
    mut sums: [Columns<S>; STRIP_ROWS],
    dot: impl Fn(S::i32s, S::i32s, S::i32s) -> S::i32s + Copy,
) -> [Columns<S>; STRIP_ROWS] {
    let (x, x_rest) = x[..weights.len()].as_chunks::<UNROLL>();
    let (weights, weights_rest) = weights.as_chunks::<UNROLL>();
    for (x, weights) in x.iter().zip(weights) {
        for chunk in 0..UNROLL {
            add_chunk(simd, &x[chunk], weights[chunk], &mut sums, dot);
        }
    }
    for (x, &weights) in x_rest.iter().zip(weights_rest) {
        add_chunk(simd, x, weights, &mut sums, dot);
    }
    sums
}

#[inline(always)]
fn add_chunk<S: Simd>(
    simd: S,
    x: &ByteChunk,
    weights: Columns<S>,
    sums: &mut [Columns<S>; STRIP_ROWS],
    dot: impl Fn(S::i32s, S::i32s, S::i32s) -> S::i32s,
) {
    for row in 0..STRIP_ROWS {
        let x = simd.splat_i32s(x[row]);
        sums[row] = [dot(sums[row][0], x, weights[0]), dot(sums[row][1], x, weights[1])];
    }
}

/// Rounds a strip, and writes it as raised bytes.
#[inline(always)]
pub(super) fn round_to_bytes(strip: &[[f32; CHUNK_LEN]], scaling: &Scaling<CHUNK_LEN>, to: &mut [ByteChunk]) {
    // few enough to stay in the L1 cache
    let mut integers = [[0; CHUNK_LEN]; 64];
    for (part, to) in strip.chunks(integers.len()).zip(to.chunks_mut(integers.len())) {
        scaling.round_all(part, &mut integers[..part.len()]);
        raise(&integers, to);
    }
}

#[inline(always)]
fn raise(strip: &[[i16; CHUNK_LEN]], to: &mut [ByteChunk]) {
    const OFFSETS: u32 = 0x0101_0101 * ROW_OFFSET as u32;
    const LOW_BYTES: u32 = 0x00ff_00ff;

    let rows: &[[[u8; 4]; 2]] = pulp::bytemuck::cast_slice(strip);
    for (to, pairs) in to.as_flattened_mut().iter_mut().zip(rows) {
        let [first, second] = [u32::from_le_bytes(pairs[0]), u32::from_le_bytes(pairs[1])];
        *to = (((first & LOW_BYTES) | ((second & LOW_BYTES) << 8)) ^ OFFSETS) as i32;
    }
}
