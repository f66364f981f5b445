//! Numbers of the operations, and loops over them.

use super::products::Products;

/// f32 for training, or f64 for tests of the gradients.
pub(super) trait Real: Products {
    fn exp(self) -> Self;
    fn tanh(self) -> Self;
    fn sqrt(self) -> Self;
}

/// The number of lanes of a sum.
const LANES: usize = 16;

impl Real for f32 {
    /// As expf.c of the Cephes library, without branches.
    #[inline(always)]
    fn exp(self) -> Self {
        // adding it rounds a number to an integer, which is then in the low bits
        const ROUND: f32 = 12_582_912.0;
        let x = self.clamp(-87.3, 88.3);
        let rounded = x * std::f32::consts::LOG2_E + ROUND;
        let n = rounded - ROUND;
        let r = x - n * 0.693_359_4 + n * 2.121_944_4e-4;

        let p = 1.987_569_1e-4 * r + 1.398_199_9e-3;
        let p = ((p * r + 8.333_452e-3) * r + 4.166_579_6e-2) * r + 1.666_666_5e-1;
        let power = f32::from_bits(rounded.to_bits().wrapping_sub(ROUND.to_bits()).wrapping_add(127) << 23);
        ((p * r + 0.5) * r * r + r + 1.0) * power
    }

    /// As tanhf.c of the Cephes library, without branches.
    #[inline(always)]
    fn tanh(self) -> Self {
        let z = self * self;
        let p = (-5.704_988_7e-3 * z + 2.063_909e-2) * z - 5.373_971_5e-2;
        let small = ((p * z + 1.333_144_2e-1) * z - 3.333_328e-1) * z * self + self;

        let magnitude = self.abs();
        let large = 1.0 - 2.0 / (Real::exp(2.0 * magnitude) + 1.0);
        if magnitude < 0.625 { small } else { large.copysign(self) }
    }

    #[inline(always)]
    fn sqrt(self) -> Self {
        f32::sqrt(self)
    }
}

impl Real for f64 {
    fn exp(self) -> Self {
        f64::exp(self)
    }

    fn tanh(self) -> Self {
        f64::tanh(self)
    }

    fn sqrt(self) -> Self {
        f64::sqrt(self)
    }
}

/// Returns the sum of the products, in a fixed order.
#[inline(always)]
pub(super) fn dot<T: Real>(a: &[T], b: &[T]) -> T {
    let (a, a_rest) = a.as_chunks::<LANES>();
    let (b, b_rest) = b.as_chunks::<LANES>();
    let mut sums = [T::zero(); LANES];
    for (a, b) in a.iter().zip(b) {
        for lane in 0..LANES {
            sums[lane] += a[lane] * b[lane];
        }
    }

    for (sum, (a, b)) in sums.iter_mut().zip(a_rest.iter().zip(b_rest)) {
        *sum += *a * *b;
    }
    combine_lanes(sums, |a, b| a + b)
}

/// Combines all numbers, in a fixed order.
#[inline(always)]
pub(super) fn reduce<T: Real>(values: &[T], initial: T, combine: impl Fn(T, T) -> T) -> T {
    let (values, rest) = values.as_chunks::<LANES>();
    let mut lanes = [initial; LANES];
    for values in values {
        for lane in 0..LANES {
            lanes[lane] = combine(lanes[lane], values[lane]);
        }
    }

    lanes.iter_mut().zip(rest).for_each(|(lane, value)| *lane = combine(*lane, *value));
    combine_lanes(lanes, combine)
}

#[inline(always)]
fn combine_lanes<T: Real>(mut lanes: [T; LANES], combine: impl Fn(T, T) -> T) -> T {
    let mut half = LANES / 2;
    while half > 0 {
        for lane in 0..half {
            lanes[lane] = combine(lanes[lane], lanes[lane + half]);
        }
        half /= 2;
    }
    lanes[0]
}

/// Adds `factor` times `source` to `target`.
#[inline(always)]
pub(super) fn add_scaled<T: Real>(target: &mut [T], factor: T, source: &[T]) {
    for (target, source) in target.iter_mut().zip(source) {
        *target += factor * *source;
    }
}

/// Adds the products of two vectors' elements to `target`.
#[inline(always)]
pub(super) fn add_product<T: Real>(target: &mut [T], a: &[T], b: &[T]) {
    for (target, (a, b)) in target.iter_mut().zip(a.iter().zip(b)) {
        *target += *a * *b;
    }
}
