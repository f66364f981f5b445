//! Tests of long inputs: truncation cuts the judged text, and never the question.

use conversation::{ItemErrorKind, Truncate};
use serde_json::json;

use super::*;

const MAX_LENGTH: usize = 400;
const RUBRIC: &str = r#"["Is kind", "Is a good deal longer than the other criterion", "語語語語語語語語語語語語語"]"#;

fn limited(truncate: Truncate) -> Options {
    Options { max_length: Some(MAX_LENGTH), truncate, ..Options::default() }
}

/// Returns a text that exceeds the limit, with a recognisable start and end.
fn long(name: &str) -> String {
    format!("start-{name} {}end-{name}", "wörd after word. ".repeat(200))
}

/// Returns the part of a default question before its criterion.
fn judged_text(question: &Question) -> &str {
    question.text.split_once("by this criterion").unwrap().0
}

#[test]
fn without_truncation_only_the_long_response_fails() {
    let input = group("a", &[&long("r"), "short"]);
    let all = ask(&default_judge(), &encoder(LLAMA), &input, RUBRIC, &limited(Truncate::None)).unwrap().questions;

    for question in &all[..3] {
        let kind = &question.as_ref().unwrap_err().kind;
        assert!(matches!(kind, ItemErrorKind::TooLong { tokens: 800.., limit: MAX_LENGTH }), "{kind:?}");
    }
    assert!(all[3..].iter().all(Result::is_ok));
}

#[test]
fn each_side_keeps_its_text_and_the_question() {
    let cases = [
        (Truncate::Right, group("start-p end-p", &[&long("r")]), [true, true, true, false]),
        (Truncate::Right, group(&long("p"), &["start-r end-r"]), [true, false, false, false]),
        (Truncate::Left, group(&long("p"), &["start-r end-r"]), [false, true, true, true]),
        (Truncate::Left, group("start-p end-p", &[&long("r")]), [false, false, false, true]),
    ];
    for family in FAMILIES {
        let encoder = encoder(family);
        for form in FORMS {
            for (side, input, kept) in &cases {
                let questions = questions_with(&judge_with(form), &encoder, input, r#""Is kind""#, &limited(*side));
                let Question { text, encoded, .. } = questions.unwrap().remove(0);

                assert_eq!(["start-p", "end-p", "start-r", "end-r"].map(|part| text.contains(part)), *kept, "{text}");
                assert_contains(&text, "Is kind?");
                assert!((MAX_LENGTH - 8..=MAX_LENGTH).contains(&encoded.ids.len()), "{family}: {}", encoded.ids.len());
                assert!(encoded.truncated_from > Some(MAX_LENGTH));
            }
        }
    }
}

#[test]
fn all_criteria_see_the_same_cut_whatever_the_other_responses() {
    let encoder = encoder(LLAMA);
    for side in [Truncate::Left, Truncate::Right] {
        let ask = |responses: &[&str]| {
            questions_with(&default_judge(), &encoder, &group("a", responses), RUBRIC, &limited(side)).unwrap()
        };
        let alone = ask(&[&long("r")]);
        assert!(alone.iter().all(|question| judged_text(question) == judged_text(&alone[0])));
        assert!(alone.iter().all(|question| question.encoded.ids.len() <= MAX_LENGTH));
        assert!(alone.iter().all(|question| question.encoded.truncated_from > Some(MAX_LENGTH)));

        let together = ask(&["short", &long("r"), &long("other").repeat(40)]);
        assert_eq!(together[3..6], alone);
        assert_eq!(together[0].encoded.truncated_from, None);
    }
}

#[test]
fn both_orders_of_a_pair_see_the_same_cut() {
    let judge =
        Judge::parse("[pair]\nuser = '{{ criterion }}@{{ response_a }}@{{ response_b }}@'\nlabels = ['A', 'B']");
    let input = group("a", &[&long("a"), &long("b").replace("word", "other"), "short"]);
    let all = questions_with(&judge.unwrap(), &encoder(LLAMA), &input, r#""c""#, &limited(Truncate::Right)).unwrap();
    let shown = |index: usize| all[index].text.split('@').skip(1).take(2).collect::<Vec<_>>();

    // the questions show 0 1, 0 2, 1 0, 1 2, 2 0, 2 1
    for [forward, backward] in [[0, 2], [1, 4], [3, 5]] {
        assert!(shown(forward).into_iter().eq(shown(backward).into_iter().rev()));
    }
    assert!(shown(0)[0].starts_with("start-a wörd") && shown(0)[1].starts_with("start-b wörd"));
    assert_eq!(shown(1)[1], "short");
}

#[test]
fn removed_turns_leave_roles_that_alternate() {
    let turn = |index: usize| json!({"role": (["user", "assistant"][index % 2]), "content": format!("turn {index}.")});
    let input = messages((0..400).map(turn).collect());

    for (side, kept) in [(Truncate::Left, "turn 399."), (Truncate::Right, "turn 0.")] {
        let questions = questions_with(&judge_with(FORMS[1]), &encoder("gemma2-v5"), &input, RUBRIC, &limited(side));
        assert_contains(&questions.unwrap()[0].text, kept);
    }
}

#[test]
fn a_question_that_leaves_no_room_is_too_long() {
    let rubric = json!(long("c")).to_string();
    let result =
        questions_with(&default_judge(), &encoder(LLAMA), &group("a", &["b"]), &rubric, &limited(Truncate::Right));
    assert!(matches!(result.unwrap_err().kind, ItemErrorKind::TooLong { limit: MAX_LENGTH, .. }));
}
