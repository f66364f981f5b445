//! Tests McNemar's test against manual results, and the comparison of equal and of different models.

use super::*;
use crate::find_benchmark;

fn scored(rows: impl Iterator<Item = bool>) -> Vec<ScoredComparison> {
    let comparison = |(number, right): (u64, bool)| ScoredComparison {
        number,
        chosen: 1,
        scores: vec![f64::from(u8::from(right)), 0.5],
        // every other right response is the longer one
        tokens: vec![4 + (number % 2) as u32 * 2, 5],
        ..ScoredComparison::default()
    };
    (1..).zip(rows).map(comparison).collect()
}

#[test]
fn the_p_value_matches_a_two_sided_sign_test() {
    // 2 * (1 + 12 + 66) / 2^12
    assert!((sign_test(2, 10) - 158.0 / 4096.0).abs() < 1e-12);
    assert_eq!((sign_test(0, 0), sign_test(3, 3)), (1.0, 1.0));
    assert!(sign_test(4000, 4400) < 1e-4 && sign_test(4000, 4010) > 0.9);
}

#[test]
fn models_are_compared_on_rows_that_both_scored() {
    let benchmark = find_benchmark("pairs").unwrap();
    let good = scored((0..300).map(|row| row % 5 > 0));
    let bad = scored((0..200).map(|row| row % 5 > 1));

    let difference = compare(benchmark, &good, &bad);
    assert_eq!((difference.rows, difference.better, difference.worse), (200, 40, 0));
    for Gap { value, interval } in [difference.score, difference.length_controlled.unwrap()] {
        assert!((value - 0.2).abs() < 1e-12 && interval[0] > 0.1 && interval[1] < 0.3, "{value} {interval:?}");
    }
    assert!(difference.p < 1e-9);

    let same = compare(benchmark, &good, &good);
    assert_eq!((same.score.value, same.length_controlled, same.p), (0.0, Some(same.score), 1.0));
    // other rows might tell the models apart: 1.96 * sqrt(2) / 302
    let [low, high] = same.score.interval;
    assert!((high - 0.009_178).abs() < 1e-6 && (low + high).abs() < 1e-12, "{low} {high}");
}
