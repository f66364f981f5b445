//! Rounds blocks of numbers to integers whose dot products cannot overflow.
//!
//! A block is scaled until an element reaches the limit of 16 bits, or its Euclidean norm reaches [`MAX_NORM`]. By the
//! Cauchy-Schwarz inequality, the dot product of two such blocks fits 32 bits, and so does every part of it.

use pulp::Simd;

use super::blocks::MAX_BLOCK_LEN;
use crate::math::{ROUNDING_OFFSET, max_block, sum_block, sum_of};
use crate::tile::UNROLL;

/// Largest norm of a block before it is rounded.
const MAX_NORM: u16 = 46_300;
/// A block without a number of this magnitude counts as zeros, because its factor might not be finite.
const MIN_MAGNITUDE: f32 = 1e-30;

// rounding adds at most half the root of the length to the norm; the other half covers the errors of f32
const _: () = assert!((MAX_NORM as usize + MAX_BLOCK_LEN.isqrt()).pow(2) <= i32::MAX as usize);

/// The limit of a rounded vector, which keeps its dot products within 32 bits.
#[derive(Clone, Copy)]
pub(crate) enum Limit {
    /// That of a block, for sums along the vector.
    Norm,
    /// The largest magnitude of an element, for sums that take one element from each of several vectors.
    Magnitude(i16),
}

/// The scaling of interleaved blocks, for each lane of a vector.
pub(crate) struct Scaling<const LANES: usize> {
    /// The factors from numbers to integers.
    factors: [f32; LANES],
    /// The factors from integers to numbers. NaN for a block with a number that is not finite.
    pub(crate) scales: [f32; LANES],
}

// === impl Scaling ===

impl<const LANES: usize> Scaling<LANES> {
    /// Measures blocks that each take `GROUP` adjacent lanes of all vectors.
    #[inline(always)]
    pub(super) fn of<const GROUP: usize>(vectors: &[[f32; LANES]]) -> Self {
        let largest = largest_magnitudes::<LANES, GROUP>(vectors);
        let mut units = [0.0; LANES];
        for lane in 0..LANES {
            units[lane] = 1.0 / largest[lane].max(MIN_MAGNITUDE);
        }

        // relative to the largest number, so that the sum neither overflows nor vanishes
        let squares = fold_lanes(vectors, |lane, sum, x| {
            let relative = x * units[lane];
            relative.mul_add(relative, sum)
        });
        let squares = combine_groups::<LANES, GROUP>(squares, |a, b| a + b);

        let mut scaling = Self { factors: [0.0; LANES], scales: [0.0; LANES] };
        for lane in 0..LANES {
            let factor = units[lane] * max_magnitude(squares[lane]);
            let scale = if largest[lane] < MIN_MAGNITUDE { 0.0 } else { 1.0 / factor };
            let is_finite = squares[lane].is_finite();
            scaling.factors[lane] = if is_finite { factor } else { 0.0 };
            scaling.scales[lane] = if is_finite { scale } else { f32::NAN };
        }
        scaling
    }

    /// Measures blocks like [`of`](Self::of), so that the largest magnitude of each becomes `limit`.
    #[inline(always)]
    pub(crate) fn up_to<const GROUP: usize>(vectors: &[[f32; LANES]], limit: i16) -> Self {
        // magnitudes have the order of their bits, in which NaN is the largest
        let larger = |a: f32, b: f32| f32::from_bits(a.to_bits().max(b.abs().to_bits()));
        let largest = combine_groups::<LANES, GROUP>(fold_lanes(vectors, |_, largest, x| larger(largest, x)), larger);

        let mut scaling = Self { factors: [0.0; LANES], scales: [0.0; LANES] };
        for lane in 0..LANES {
            let largest = larger(MIN_MAGNITUDE, largest[lane]);
            scaling.factors[lane] = f32::from(limit) / largest;
            scaling.scales[lane] = if largest.is_finite() { largest / f32::from(limit) } else { f32::NAN };
        }
        scaling
    }

    /// Measures the weights of up to `LANES` weighted sums, one sum in each lane. No weight may be negative. `max_sum`
    /// limits the sum of the scaled weights.
    #[inline(always)]
    pub(super) fn of_weights<S: Simd, const N: usize>(simd: S, weights: &[[f32; N]], max_sum: f32) -> Self {
        let mut largest = [0.0; LANES];
        let mut sums = [0.0; LANES];
        for (lane, weights) in weights.iter().enumerate() {
            largest[lane] = max_block(simd, weights);
            sums[lane] = sum_block(simd, weights);
        }

        // the divisions are slow, so all lanes share them
        let mut scaling = Self { factors: [0.0; LANES], scales: [0.0; LANES] };
        for lane in 0..LANES {
            let largest = largest[lane].max(MIN_MAGNITUDE);
            let magnitude = f32::from(i16::MAX).min(max_sum * (largest / sums[lane]));
            scaling.factors[lane] = magnitude / largest;
            scaling.scales[lane] = if sums[lane].is_nan() { f32::NAN } else { largest / magnitude };
        }
        scaling
    }

    /// Scales a number of a lane, and rounds it to the nearest integer.
    #[inline(always)]
    pub(crate) fn round(&self, lane: usize, x: f32) -> i16 {
        round(x, self.factors[lane])
    }

    /// Rounds each number of the vectors.
    #[inline(always)]
    pub(crate) fn round_all(&self, vectors: &[[f32; LANES]], to: &mut [[i16; LANES]]) {
        // two at a time, because the integers of one may fill only half of a register
        let (pairs, rest) = vectors.as_chunks::<2>();
        let (to_pairs, to_rest) = to.as_chunks_mut::<2>();
        for (to, &[first, second]) in to_pairs.iter_mut().zip(pairs) {
            self.round_lanes(first, &mut to[0]);
            self.round_lanes(second, &mut to[1]);
        }
        if let ([to], [vector]) = (to_rest, rest) {
            self.round_lanes(*vector, to);
        }
    }

    #[inline(always)]
    fn round_lanes(&self, vector: [f32; LANES], to: &mut [i16; LANES]) {
        for lane in 0..LANES {
            to[lane] = self.round(lane, vector[lane]);
        }
    }
}

/// Rounds a vector, and pads it with zeros. Returns the factor from integers to numbers, which is NaN if a number is
/// not finite.
#[inline(always)]
pub(crate) fn round_vector(vector: &[f32], limit: Limit, to: &mut [i16]) -> f32 {
    // magnitudes have the order of their bits, in which NaN is the largest
    let mut largest = MIN_MAGNITUDE.to_bits();
    for x in vector {
        largest = largest.max(x.abs().to_bits());
    }
    let largest = f32::from_bits(largest);

    let magnitude = match limit {
        Limit::Norm => {
            let unit = 1.0 / largest;
            max_magnitude(sum_of(vector, |x| (x * unit) * (x * unit)))
        }
        Limit::Magnitude(magnitude) => f32::from(magnitude),
    };

    let factor = magnitude / largest;
    let (integers, padding) = to.split_at_mut(vector.len());
    for (integer, &x) in integers.iter_mut().zip(vector) {
        *integer = round(x, factor);
    }
    padding.fill(0);
    if largest.is_finite() { largest / magnitude } else { f32::NAN }
}

/// Returns the integer that the largest number of a block may become. `squares` is the sum of the block's squares,
/// relative to that number.
#[inline(always)]
fn max_magnitude(squares: f32) -> f32 {
    f32::from(i16::MAX).min(f32::from(MAX_NORM) / squares.sqrt())
}

#[inline(always)]
fn round(x: f32, factor: f32) -> i16 {
    x.mul_add(factor, ROUNDING_OFFSET).to_bits() as i16
}

/// Returns the largest magnitude in the block of each lane. Ignores NaN.
#[inline(always)]
fn largest_magnitudes<const LANES: usize, const GROUP: usize>(vectors: &[[f32; LANES]]) -> [f32; LANES] {
    let largest = fold_lanes(vectors, |_, largest, x| if x.abs() > largest { x.abs() } else { largest });
    combine_groups::<LANES, GROUP>(largest, |a, b| if a > b { a } else { b })
}

/// Folds the numbers of each lane in order, beginning with 0. `fold` takes the lane, its result so far, and a number.
#[inline(always)]
fn fold_lanes<const LANES: usize>(vectors: &[[f32; LANES]], fold: impl Fn(usize, f32, f32) -> f32) -> [f32; LANES] {
    let mut results = [0.0; LANES];
    let (turns, rest) = vectors.as_chunks::<UNROLL>();
    for turn in turns {
        for lane in 0..LANES {
            for vector in turn {
                results[lane] = fold(lane, results[lane], vector[lane]);
            }
        }
    }
    for vector in rest {
        for lane in 0..LANES {
            results[lane] = fold(lane, results[lane], vector[lane]);
        }
    }
    results
}

/// Combines the lanes of each group in order, and writes the result to all of them.
#[inline(always)]
fn combine_groups<const LANES: usize, const GROUP: usize>(
    lanes: [f32; LANES],
    combine: impl Fn(f32, f32) -> f32,
) -> [f32; LANES] {
    // without this barrier, the compiler may split the vectors of the caller's loop into groups
    let mut lanes = std::hint::black_box(lanes);
    for group in lanes.as_chunks_mut::<GROUP>().0 {
        *group = [group[1..].iter().copied().fold(group[0], &combine); GROUP];
    }
    lanes
}
