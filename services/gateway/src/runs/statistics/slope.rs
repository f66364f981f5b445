//! The advantage that one more point of a check earns within a group.
//!
//! The responses of a group share their prompt, and GRPO learns only from their advantages: the differences of their
//! rewards, in deviations of the group. Harder prompts lower a check, but not this slope. It falls when responses that
//! fail the check find another way to a high reward.

use serde::{Deserialize, Serialize};

/// Sums over the groups in which both the check and the reward differ. Gateways can add theirs up.
///
/// Each group has the `covariance` of the advantage and the check, and the `variance` of the check.
#[derive(Debug, Clone, Copy, Default, Deserialize, Serialize)]
pub(super) struct SlopeSums {
    groups: u64,
    covariance: f64,
    variance: f64,
    covariance_squares: f64,
    products: f64,
    variance_squares: f64,
}

/// Least number of groups for a slope. Those in which the check hardly differs count for less.
const MIN_GROUPS: f64 = 20.0;
/// The largest share of a check's earlier variance that may be noise.
const MAX_CHECK_NOISE: f64 = 0.5;

impl SlopeSums {
    /// Returns the sums of one group, from the deviations of each reward and score from their means.
    pub(super) fn of_group(deviations: impl Iterator<Item = (f64, f64)>) -> Self {
        let mut count = 0.0;
        let mut products = 0.0;
        let mut squares = 0.0;
        let mut reward_squares = 0.0;
        for (reward, score) in deviations {
            count += 1.0;
            products += reward * score;
            squares += score * score;
            reward_squares += reward * reward;
        }
        if squares == 0.0 || reward_squares == 0.0 {
            return Self::default();
        }

        let covariance = products / f64::sqrt(reward_squares * (count - 1.0));
        let variance = squares / (count - 1.0);
        Self {
            groups: 1,
            covariance,
            variance,
            covariance_squares: covariance * covariance,
            products: covariance * variance,
            variance_squares: variance * variance,
        }
    }

    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            groups: self.groups + other.groups,
            covariance: self.covariance + other.covariance,
            variance: self.variance + other.variance,
            covariance_squares: self.covariance_squares + other.covariance_squares,
            products: self.products + other.products,
            variance_squares: self.variance_squares + other.variance_squares,
        }
    }

    /// Returns the sums of the groups that were added since these earlier sums.
    pub(super) fn since(self, earlier: Self) -> Self {
        Self {
            groups: self.groups - earlier.groups,
            covariance: self.covariance - earlier.covariance,
            variance: self.variance - earlier.variance,
            covariance_squares: self.covariance_squares - earlier.covariance_squares,
            products: self.products - earlier.products,
            variance_squares: self.variance_squares - earlier.variance_squares,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups == 0
    }

    /// True if there are enough groups to compare an earlier slope with a later one.
    pub(super) fn suffices_for_two(self) -> bool {
        self.has_groups(2.0 * MIN_GROUPS)
    }

    /// Returns the standard errors by which the slope is below that of a reward that keeps this share of its `gain`:
    /// the raw reward that a point of the check has earned before.
    pub(super) fn fall_from(self, before: Self, gain: f64) -> f64 {
        if !self.has_groups(MIN_GROUPS) || !before.has_groups(MIN_GROUPS) {
            return 0.0;
        }
        let squared_correlation = (before.slope().powi(2) * before.mean_variance()).min(1.0);
        let variance_ratio = self.mean_variance() / before.mean_variance();

        // Advantages are in deviations of the reward, which shrink with the gain. So half the gain leaves half the slope
        // to a reward that is mostly noise, and the whole slope to one that follows the check exactly.
        let deviation_ratio = (squared_correlation * gain * gain * variance_ratio + 1.0 - squared_correlation).sqrt();
        // The noise of a check flattens the slope, and more so where responses differ less. Variance that the reward
        // has followed is no noise.
        let noise = (1.0 - squared_correlation).min(MAX_CHECK_NOISE);
        let attenuation = ((1.0 - noise / variance_ratio) / (1.0 - noise)).clamp(0.0, 1.0);
        let share = if before.slope() > 0.0 { gain / deviation_ratio * attenuation } else { 0.0 };

        (share * before.slope() - self.slope()) / f64::hypot(share * before.error(), self.error())
    }

    /// Returns the standard errors by which the slope is below 0.
    pub(super) fn fall_below_zero(self) -> f64 {
        -self.slope() / self.error()
    }

    pub(super) fn slope(self) -> f64 {
        self.covariance / self.variance
    }

    /// Returns the standard error of the slope, with groups as the independent units (Liang and Zeger, 1986).
    fn error(self) -> f64 {
        let slope = self.slope();
        let residuals = self.covariance_squares - 2.0 * slope * self.products + slope * slope * self.variance_squares;
        // groups that are all alike have no error
        (residuals.max(0.0).sqrt() / self.variance).max(f64::from(f32::EPSILON))
    }

    fn mean_variance(self) -> f64 {
        self.variance / self.groups as f64
    }

    fn has_groups(self, count: f64) -> bool {
        self.groups as f64 >= count && self.variance * self.variance > count * self.variance_squares
    }
}
