//! Tests which scores pass a file of known answers.

use super::*;

/// Scores of SmolLM2-135M with a fitted head: in f32, and from a busy vLLM in bf16.
const EXACT: [f32; 8] = [9.9151, 5.8471, -0.1011, 9.3085, -0.3733, 13.6182, -15.1495, 10.1792];
const ROUNDED: [f32; 8] = [9.3756, 6.5286, 0.3454, 7.9594, -1.9546, 13.7062, -15.1221, 9.18];

fn file(scores: &[f32]) -> KnownAnswers {
    let answer =
        |(line, &score)| KnownAnswer { place: format!("line {line}"), ids: [1].into(), score, tolerance: None };
    KnownAnswers {
        file: Some("a.jsonl".to_owned()),
        answers: (1..).zip(scores).map(answer).collect(),
        allowed_misses: 0,
    }
}

fn passes(known: &KnownAnswers, found: &[f32]) -> bool {
    !matches!(known.compare(found, Precision::Bf16), Agreement::Missed(_))
}

#[test]
fn rounding_passes_and_a_broken_head_does_not() {
    let known = file(&EXACT);
    assert!(passes(&known, &ROUNDED) && passes(&known, &ROUNDED.repeat(8)));

    let heads: [fn(f32) -> f32; 6] =
        [|_| 0.0, |_| 4.2, |x| 1.0 / (1.0 + (-x).exp()), |x| x / 2.0, |x| x + 3.0, |_| f32::NAN];
    assert!(heads.into_iter().all(|head| !passes(&known, &EXACT.map(head))));
}

#[test]
fn more_than_the_usual_rounding_leaves_a_doubt() {
    let is_doubtful =
        |found: &[f32], precision| matches!(file(&EXACT).compare(found, precision), Agreement::Doubtful(_));
    assert!(!is_doubtful(&ROUNDED, Precision::Bf16) && is_doubtful(&ROUNDED, Precision::Higher));
    assert!(!is_doubtful(&EXACT.map(|score| score + 0.4), Precision::Higher));

    assert!(is_doubtful(&EXACT.map(|score| score + 1.7), Precision::Bf16));
    assert!(is_doubtful(&[&[EXACT[0] + 3.0], &EXACT[1..]].concat(), Precision::Bf16));
}

#[test]
fn half_a_point_passes_at_any_spread() {
    assert!(passes(&file(&[1.0]), &[1.5]) && passes(&file(&[1.0, 1.25]), &[0.5, 1.75]));
    assert!(!passes(&file(&[1.0]), &[1.6]));
}

#[test]
fn a_stated_tolerance_is_absolute() {
    let mut known = file(&EXACT);
    known.answers[0].tolerance = Some(0.5);
    assert!(!passes(&known, &ROUNDED) && known.is_odd(&known.answers[0], ROUNDED[0]));
    assert!(!known.is_odd(&known.answers[4], ROUNDED[4]));

    known.answers[0].tolerance = Some(100.0);
    assert!(passes(&known, &[&[90.0], &ROUNDED[1..]].concat()));
}

#[test]
fn many_right_scores_hide_no_wrong_one() {
    let mut found = EXACT.repeat(8);
    found[59] = 3.0;
    assert!(!passes(&file(&EXACT), &found));

    let Agreement::Missed(text) = file(&EXACT.repeat(8)).compare(&found, Precision::Bf16) else { panic!("it passes") };
    assert!(text.contains("line 60: 3.00 instead of 9.31, and 32 closer ones"), "{text}");
}

#[test]
fn the_spread_of_a_model_card_leaves_a_doubt() {
    let card = KnownAnswers { file: None, ..file(&[0.5625, -8.5]) };
    assert_eq!(card.compare(&[0.75, -8.25], Precision::Bf16), Agreement::Close);
    assert!(matches!(card.compare(&[1.25, -8.0], Precision::Bf16), Agreement::Doubtful(_)));
    assert!(matches!(card.compare(&[0.28, -4.25], Precision::Bf16), Agreement::Missed(_)));
}
