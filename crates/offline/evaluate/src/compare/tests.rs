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
    assert_eq!((same.score.value, same.p), (0.0, 1.0));
    assert!((same.length_controlled.unwrap().interval[1] - same.score.interval[1]).abs() < 1e-12);
    // other rows might tell the models apart: 1.96 * sqrt(2) / 302
    let [low, high] = same.score.interval;
    assert!((high - 0.009_178).abs() < 1e-6 && (low + high).abs() < 1e-12, "{low} {high}");
}

/// Each prompt has four right and four wrong responses, and a reward that misreads the prompt errs on many pairs.
#[test]
fn equal_rewards_rarely_differ_significantly_on_pairs_that_share_prompts() {
    const TRIALS: usize = 1000;
    let benchmark = crate::find_benchmark("pairs").unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    let mut reward = || {
        let mut pairs = Vec::new();
        for prompt in 0..40 {
            let lead = random.f64() - 0.3;
            let [right, wrong] = [lead, 0.0].map(|mean| [(); 4].map(|()| mean + random.f64()));
            for pair in 0..16 {
                pairs.push(ScoredComparison {
                    number: 16 * prompt + pair as u64,
                    // a prompt may appear in several subsets
                    subset: (pair % 2).to_string(),
                    prompt_of: Some(16 * prompt),
                    chosen: 1,
                    scores: vec![right[pair / 4], wrong[pair % 4]],
                    ..ScoredComparison::default()
                });
            }
        }
        pairs
    };

    let trials = Vec::from_iter((0..TRIALS).map(|_| compare(benchmark, &reward(), &reward())));
    let significant = trials.iter().filter(|trial| trial.p < 0.05).count();
    let excluding_zero = trials.iter().filter(|trial| trial.score.interval[0] * trial.score.interval[1] > 0.0).count();
    assert!((10..=70).contains(&significant) && excluding_zero <= 70, "{significant} and {excluding_zero}");
}

#[test]
fn p_and_the_interval_agree_if_prompts_have_unequal_numbers_of_pairs() {
    let benchmark = find_benchmark("pairs").unwrap();
    let with_prompts = |mut rows: Vec<ScoredComparison>, shared: usize, pairs: u64| {
        rows.iter_mut().zip(0..).take(shared).for_each(|(row, index)| row.prompt_of = Some(index / pairs));
        rows
    };

    // one common prompt among many others
    let [good, bad] = [0, 1].map(|wrong| with_prompts(scored((0..345).map(|row| row % 5 > wrong)), 45, 45));
    let Difference { score, p, .. } = compare(benchmark, &good, &bad);
    assert!(score.interval[0] > 0.05 && p < 0.01, "{score:?} {p}");

    // five prompts with ten pairs each go to the first model, and twenty single ones to the second
    let [first, second] =
        [true, false].map(|is_first| with_prompts(scored((0..70).map(|row| (row < 50) == is_first)), 50, 10));
    let Difference { score, p, .. } = compare(benchmark, &first, &second);
    assert!(score.value > 0.4 && score.interval[0] < 0.0 && p > 0.05, "{score:?} {p}");
}
