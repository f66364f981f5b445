//! Random numbers from a seed, so that every run of the simulation can be repeated.

/// The SplitMix64 generator.
pub(crate) struct SeededRandom {
    state: u64,
}

// === impl SeededRandom ===

impl SeededRandom {
    pub(crate) fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);

        let mixed = (self.state ^ (self.state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number from 0 up to `limit`, exclusive.
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.next() % limit
    }

    /// Returns an index into a list of this length.
    pub(crate) fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// Returns a number from `min` to `max`, inclusive.
    pub(crate) fn between(&mut self, min: u64, max: u64) -> u64 {
        min + self.below(max - min + 1)
    }

    /// Returns a number that differs from `mean` by at most half of it.
    pub(crate) fn around(&mut self, mean: u64) -> u64 {
        self.between(mean - mean / 2, mean + mean / 2)
    }

    /// Returns a number from the exponential distribution with the mean 1.
    pub(crate) fn exponential(&mut self) -> f64 {
        -((self.below(1 << 30) + 1) as f64 / f64::from(1 << 30)).ln()
    }

    /// Returns true with this probability, in thousandths.
    pub(crate) fn chance(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }
}
