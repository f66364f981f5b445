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

/// The precision of the program whose scores are tested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precision {
    /// It computes in bf16, or may do so.
    Bf16,
    /// It computes in int8, whose error may come close to the limits of rounding.
    Int8,
    /// It rounds much less, as in f32.
    Higher,
}

/// The difference that passes at any spread.
pub(crate) const MIN_TOLERANCE: f32 = 0.5;
/// The limit of the root mean square. Halved scores miss by about 0.5 or more, and a constant by about 1 or more.
const MAX_ERROR_DEVIATIONS: f64 = 0.25;
/// The limit of a single difference. Many right scores must not hide a wrong one, such as that of the only long text.
const MAX_DIFFERENCE_DEVIATIONS: f64 = 0.5;
/// The two limits above which bf16 gets a warning. vLLM has about half of each. tests/gpu/report.ipynb repeats all limits.
const USUAL_ERROR_DEVIATIONS: f64 = 0.16;
const USUAL_DIFFERENCE_DEVIATIONS: f64 = 0.3;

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

    /// Returns true if rounding can explain the differences.
    pub fn is_rounding(&self) -> bool {
        self.is_within(MAX_ERROR_DEVIATIONS, MAX_DIFFERENCE_DEVIATIONS)
    }

    /// Returns true if the differences need no warning.
    pub fn is_usual(&self, precision: Precision) -> bool {
        match precision {
            Precision::Bf16 => self.is_within(USUAL_ERROR_DEVIATIONS, USUAL_DIFFERENCE_DEVIATIONS),
            Precision::Int8 => self.is_rounding(),
            Precision::Higher => self.is_within(0.0, 0.0),
        }
    }

    /// Checks both limits, which are in standard deviations.
    fn is_within(&self, error: f64, difference: f64) -> bool {
        self.largest <= f64::from(MIN_TOLERANCE)
            || (self.error() <= error * self.deviation() && self.largest <= difference * self.deviation())
    }

    pub(crate) fn max_error(&self) -> f64 {
        MAX_ERROR_DEVIATIONS * self.deviation()
    }

    pub(crate) fn max_difference(&self) -> f64 {
        MAX_DIFFERENCE_DEVIATIONS * self.deviation()
    }

    pub(crate) fn deviation(&self) -> f64 {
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
