//! Tests which means and deviations are accepted.

use super::*;

#[test]
fn normalization_requires_a_finite_mean_and_a_positive_deviation() {
    assert_eq!(Normalization::new(1.5, 2.0).unwrap().apply(6.5), 2.5);
    for (mean, deviation) in [(0.0, 0.0), (0.0, -1.0), (f64::NAN, 1.0), (0.0, f64::INFINITY)] {
        assert_eq!(Normalization::new(mean, deviation), None, "{mean}, {deviation}");
    }
}
