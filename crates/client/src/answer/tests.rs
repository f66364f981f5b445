//! Tests the conversion of the protocol's results to scores and failures.

use super::*;

fn wire_result(status: i32, score: Option<f32>) -> v1::Result {
    let problem = Some(v1::Problem { message: "why".to_owned(), ..v1::Problem::default() });
    v1::Result { status, score, tokens: 7, truncated_from: 9, problem, ..v1::Result::default() }
}

/// Returns an item with this many conversations.
fn item(conversations: usize) -> v1::Item {
    let responses = vec!["a".to_owned(); conversations];
    v1::item::Input::Group(v1::Group { responses, ..v1::Group::default() }).into()
}

fn convert(result: v1::Result) -> Result<Score, ScoreFailure> {
    convert_results(vec![result], &item(1), false).remove(0)
}

#[test]
fn a_score_must_be_finite_and_reports_truncation() {
    let score = convert(wire_result(v1::Status::Truncated.into(), Some(0.5))).unwrap();
    assert_eq!((score.score, score.tokens, score.truncated_from), (0.5, 7, Some(9)));
    assert_eq!(convert(wire_result(v1::Status::Ok.into(), Some(0.5))).unwrap().truncated_from, None);

    for score in [None, Some(f32::NAN), Some(f32::INFINITY)] {
        assert_eq!(convert(wire_result(v1::Status::Ok.into(), score)).unwrap_err().status, v1::Status::Internal);
    }
}

#[test]
fn a_failure_keeps_the_status_and_problem_from_the_gateway() {
    use v1::Status::{DeadlineExceeded, Internal, Invalid, TooLong, Unavailable};
    for status in [TooLong, Invalid, DeadlineExceeded, Unavailable, Internal] {
        let failure = convert(wire_result(status.into(), Some(0.5))).unwrap_err();
        assert_eq!(failure, ScoreFailure { tokens: 7, ..ScoreFailure::new(status, "why") });

        let problem =
            v1::Problem { code: ProblemCode::NotText.into(), path: "a[1]".to_owned(), message: "no".to_owned() };
        let failure = convert(v1::Result { problem: Some(problem), ..wire_result(status.into(), None) }).unwrap_err();
        assert_eq!((failure.code, &*failure.path, &*failure.message), (ProblemCode::NotText, "a[1]", "no"));
        assert_eq!(failure.to_string(), "a[1]: no");
    }

    let newer = convert(wire_result(99, Some(0.5))).unwrap_err();
    assert!(newer.status == Internal && newer.message.contains("99"), "{newer}");
}

#[test]
fn each_conversation_gets_exactly_one_result() {
    let ok = || wire_result(v1::Status::Ok.into(), Some(1.0));
    assert_eq!(convert_results(vec![ok(), ok(), ok()], &item(2), false).len(), 2);

    let missing = convert_results(vec![ok()], &item(3), false);
    assert_eq!(missing.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, false]);
    assert_eq!(missing[2].as_ref().unwrap_err().status, v1::Status::Internal);
}

#[test]
fn a_score_for_a_rubric_needs_criteria() {
    let item = v1::Item { rubric: "[\"polite\"]".to_owned(), ..v1::item::Input::Text("a".to_owned()).into() };
    let scored = v1::Result { status: v1::Status::Ok.into(), score: Some(0.5), ..v1::Result::default() };
    let judged = v1::Result { criteria: vec![v1::Verdict::default()], ..scored.clone() };

    let failure = convert_results(vec![scored], &item, false).remove(0).unwrap_err();
    assert!(failure.message.contains("ignored the rubric"), "{failure}");
    assert_eq!(convert_results(vec![judged], &item, false).remove(0).unwrap().criteria.len(), 1);
}
