//! The rule that tells the rounding of bf16 from a fault, when two programs score the same conversations.
//!
//! The error of bf16 grows with the spread of a model's scores, so the limits are shares of their standard deviation.

/// The differences between expected scores and those that were found.
#[derive(Debug, Clone, Copy, Default)]
pub struct ScoreErrors {
    count: f64,
    expected_mean: f64,
    /// Sum of the squared distances of the expected scores from their mean.
    expected_squares: f64,
    error_squares: f64,
    largest: f64,
}

/// The difference that passes at any spread.
pub(crate) const MIN_TOLERANCE: f32 = 0.5;
/// The limit of the root mean square. Halved scores miss by about 0.5 or more, and a constant by about 1 or more.
const MAX_ERROR_DEVIATIONS: f64 = 0.25;
/// The limit of a single difference. Many right scores must not hide a wrong one, such as that of the only long text.
const MAX_DIFFERENCE_DEVIATIONS: f64 = 0.5;

impl ScoreErrors {
    /// Adds a conversation.
    pub fn add(&mut self, expected: f32, found: f32) {
        let difference = f64::from(distance(expected, found));
        self.error_squares += difference * difference;
        self.largest = self.largest.max(difference);

        // Welford's algorithm
        let offset = f64::from(expected) - self.expected_mean;
        self.count += 1.0;
        self.expected_mean += offset / self.count;
        self.expected_squares += offset * (f64::from(expected) - self.expected_mean);
    }

    /// Adds a conversation that was scored several times. It has the weight of one.
    pub(crate) fn add_repeated(&mut self, expected: f32, found: &[f32]) {
        let own = Self::from_iter(found.iter().map(|score| (expected, *score)));
        self.add(expected, expected);
        self.error_squares += own.error().powi(2);
        self.largest = self.largest.max(own.largest);
    }

    /// Returns the root mean square of the differences.
    pub fn error(&self) -> f64 {
        (self.error_squares / self.count.max(1.0)).sqrt()
    }

    /// Returns the largest difference.
    pub fn largest(&self) -> f64 {
        self.largest
    }

    /// Returns true if rounding explains the differences.
    pub fn is_rounding(&self) -> bool {
        self.largest <= f64::from(MIN_TOLERANCE)
            || (self.error() <= self.max_error() && self.largest <= self.max_difference())
    }

    pub(crate) fn max_error(&self) -> f64 {
        MAX_ERROR_DEVIATIONS * self.deviation()
    }

    pub(crate) fn max_difference(&self) -> f64 {
        MAX_DIFFERENCE_DEVIATIONS * self.deviation()
    }

    fn deviation(&self) -> f64 {
        (self.expected_squares / (self.count - 1.0).max(1.0)).sqrt()
    }
}

impl FromIterator<(f32, f32)> for ScoreErrors {
    fn from_iter<Pairs: IntoIterator<Item = (f32, f32)>>(pairs: Pairs) -> Self {
        let mut errors = Self::default();
        pairs.into_iter().for_each(|(expected, found)| errors.add(expected, found));
        errors
    }
}

/// Returns the size of a difference. That of NaN is infinite.
pub(crate) fn distance(expected: f32, found: f32) -> f32 {
    if found.is_nan() { f32::INFINITY } else { (found - expected).abs() }
}
