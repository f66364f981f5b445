//! Tests the confidence of answers.

use super::*;

#[test]
fn confidence_goes_from_equal_probabilities_to_a_certain_answer() {
    let check = |found: f64, expected: f64| assert!((found - expected).abs() < 1e-12, "{found} {expected}");
    for confidence in [choice_confidence, score_confidence] {
        check(confidence(&[0.25; 4]), 0.0);
        check(confidence(&[0.0, 1.0, 0.0]), 1.0);
    }

    // a choice has no order, and levels have one
    check(choice_confidence(&[0.8, 0.0, 0.2]), 0.7);
    check(score_confidence(&[0.8, 0.2, 0.0]), 0.7);
    check(score_confidence(&[0.8, 0.0, 0.2]), 0.4);
    assert_eq!(likeliest(&[0.2, 0.4, 0.4]), 1);
}
