//! Tests that Winograd's tile has the bits of the plain tile. Its instructions are emulated on every processor, and the
//! real ones are tested too where they are selected.

use fastrand::Rng;
use protocol::PAGE_TOKENS;
use pulp::bytemuck::{cast_slice, cast_slice_mut};
use pulp::{Simd, WithSimd};

use super::Winograd;
use crate::int16::instructions::Instructions;
use crate::int16::terms::{Peaks, peak};
use crate::int16::{BlockProduct, Blocks, Int16Rows, Int16Weights, MAX_BLOCK_LEN, Target, WeightBlock, pair};
use crate::prefetch::CacheLines;
use crate::tile::{STRIP_ROWS, STRIP_VECTORS, UNROLL};
use crate::{WeightValues, check_widths, dispatch, lanes};

const SEEDS: u64 = 300;
const MAX_ROWS: usize = 3 * STRIP_ROWS;

#[derive(Clone, Copy)]
enum Tile {
    Real(Instructions),
    EmulatedWinograd,
}

struct Kernel<'a> {
    tile: Tile,
    product: BlockProduct<'a>,
}

impl WithSimd for Kernel<'_> {
    type Output = ();

    fn with_simd<S: Simd>(mut self, simd: S) {
        match self.tile {
            Tile::Real(instructions) => instructions.add(simd, self.product),
            Tile::EmulatedWinograd => {
                Winograd { simd, add: add::<S>, dot: dot::<S> }.add_whole(&mut self.product, overflows);
                if self.product.x.rows > 0 {
                    Instructions::PORTABLE.add(simd, self.product);
                }
            }
        }
    }
}

fn add<S: Simd>(a: S::i32s, b: S::i32s) -> S::i32s {
    let mut sums = [a];
    for (sum, &b) in cast_slice_mut::<_, i16>(&mut sums).iter_mut().zip(cast_slice(&[b])) {
        *sum = sum.wrapping_add(b);
    }
    sums[0]
}

fn dot<S: Simd>(sums: S::i32s, a: S::i32s, b: S::i32s) -> S::i32s {
    let mut sums = [sums];
    for (index, (&a, &b)) in cast_slice::<_, i16>(&[a]).iter().zip(cast_slice::<_, i16>(&[b])).enumerate() {
        let sum = &mut cast_slice_mut::<_, i32>(&mut sums)[index / 2];
        *sum = sum.wrapping_add(i32::from(a) * i32::from(b));
    }
    sums[0]
}

fn overflows(rows: &Peaks, columns: &Peaks) -> u128 {
    (0..rows.len()).map(|chunk| u128::from(rows[chunk].saturating_add(columns[chunk]) == u8::MAX) << chunk).sum()
}

/// Checks that all tiles give the bits of the portable one.
#[track_caller]
fn check_tiles<'a>(seed: u64, rows: &Int16Rows, count: usize, weights: impl Fn() -> WeightBlock<'a>) {
    let bits_of = |tile| {
        let mut products = vec![[0.0; PAGE_TOKENS]; count];
        let target = Target::Set { rows: &mut products, strip: 0 };
        let product = BlockProduct { x: rows.strips(0, count), weights: weights(), target, ahead: CacheLines::NONE };
        dispatch!(Kernel { tile, product });
        cast_slice::<f32, u32>(products.as_flattened()).to_vec()
    };

    let expected = bits_of(Tile::Real(Instructions::PORTABLE));
    assert!(bits_of(Tile::EmulatedWinograd) == expected, "seed {seed}: other bits in the emulation");
    for instructions in Instructions::detect(lanes()) {
        assert!(bits_of(Tile::Real(instructions)) == expected, "seed {seed}: other bits with {}", instructions.name());
    }
}

/// Returns integers of one random size, among which a random share is at the edge of an overflow.
fn integers(rng: &mut Rng, count: usize) -> Vec<i16> {
    const EDGES: [i16; 10] = [i16::MIN, -i16::MAX, i16::MAX, -16_385, -16_384, 16_383, 16_384, 32_640, 127, 128];
    let shift = rng.u32(..16);
    let rarity = 1 << rng.u32(..14);
    let mut next = || if rng.u32(..rarity) == 0 { EDGES[rng.usize(..EDGES.len())] } else { rng.i16(..) >> shift };
    (0..count).map(|_| next()).collect()
}

/// Returns numbers among which a random share is an outlier, an extreme or not finite.
fn floats(rng: &mut Rng, count: usize) -> Vec<f32> {
    const SPECIAL: [f32; 9] = [9.0, -9.0, 1e3, -1e3, f32::MAX, 1e-40, f32::NAN, f32::INFINITY, f32::NEG_INFINITY];
    let special = &SPECIAL[..rng.usize(1..=SPECIAL.len())];
    let rarity = 1 << rng.u32(..12);
    let mut next = || if rng.u32(..rarity) == 0 { special[rng.usize(..special.len())] } else { rng.f32() - 0.5 };
    (0..count).map(|_| next()).collect()
}

#[test]
fn any_integers_have_the_sums_of_the_plain_tile() {
    check_widths("integers", || {
        let columns = STRIP_VECTORS * lanes();
        for seed in 0..SEEDS {
            let rng = &mut Rng::with_seed(seed);
            let count = rng.usize(1..=MAX_ROWS);
            let depth = if rng.bool() { MAX_BLOCK_LEN } else { UNROLL * rng.usize(1..MAX_BLOCK_LEN / UNROLL) };

            let mut rows = Int16Rows::default();
            rows.reshape(count, depth, 1);
            for (row, integers) in integers(rng, count * depth).chunks(depth).enumerate() {
                rows.set(row, integers, 1.0);
            }
            rows.add_terms(Blocks::new(depth, depth));

            let pairs: Vec<_> = integers(rng, depth * columns).chunks(2).map(|two| pair(two[0], two[1])).collect();
            let scales = vec![1.0; columns];
            check_tiles(seed, &rows, count, || WeightBlock::whole(&pairs, &scales));
        }
    });
}

#[test]
fn rounded_outliers_extremes_and_nan_have_the_bits_of_the_plain_tile() {
    check_widths("rounded numbers", || {
        let columns = STRIP_VECTORS * lanes();
        for seed in 0..SEEDS {
            let rng = &mut Rng::with_seed(seed);
            let count = rng.usize(1..=MAX_ROWS);
            let depth = rng.usize(1..3 * MAX_BLOCK_LEN);
            let blocks = Blocks::new(depth, depth);

            let mut rows = Int16Rows::default();
            rows.round(&floats(rng, count * depth), blocks);
            rows.add_terms(blocks);

            let values = WeightValues::F32(floats(rng, depth * columns));
            let weights = Int16Weights::round(&values, 0..depth * columns, columns, blocks);
            for block in 0..blocks.count() {
                check_tiles(seed, &rows, count, || weights.block(0, block, &blocks.range(block)));
            }
        }
    });
}

#[test]
fn peaks_show_every_overflow() {
    for x in i16::MIN..=i16::MAX {
        // the weight nearest to zero with which the sum leaves 16 bits
        let weight = if x > 0 { 32_768 - i32::from(x) } else { -32_769 - i32::from(x) };
        if let Ok(weight) = i16::try_from(weight) {
            assert_eq!(peak(&[0, x]).saturating_add(peak(&[weight, 0])), u8::MAX, "{x} + {weight}");
        }
    }
}
