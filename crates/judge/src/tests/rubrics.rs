//! Tests of rubrics: their spellings, their errors and the limits.

use conversation::ItemErrorKind;
use serde_json::json;

use super::*;
use crate::limits::{MAX_COMPARED_RESPONSES, MAX_CRITERIA, MAX_CRITERION_BYTES, MAX_QUESTIONS, MAX_RUBRIC_BYTES};
use crate::{Criterion, CriterionKind};

#[test]
fn a_rubric_has_the_spellings_of_data_sets() {
    let plain = rubric(r#"[{"name": "7", "text": "Is brief", "weight": -2}]"#);
    for json in [
        json!([{"id": 7, "criterion": "Is brief", "points": -2, "tags": ["axis:style"]}]),
        json!([{"title": "7", "description": "Is brief", "weight": -2.0, "text": null, "levels": [], "type": null}]),
    ] {
        assert_eq!(rubric(&json.to_string()), plain);
        assert_eq!(rubric(&json!(json.to_string()).to_string()), plain, "JSON inside a string");
    }

    let text = "[Essential] Names the dose";
    assert_eq!(rubric(&json!(text).to_string()), rubric(&json!([{"text": text, "weight": 1}]).to_string()));
    assert_eq!(rubric(r#"[{"text": "a", "levels": ["b", "c"]}]"#).criteria()[0].kind, Some(CriterionKind::Rating));

    for blank in ["", "null", "[]", r#""""#, r#"" ""#, r#""[]""#, r#""null""#] {
        assert_eq!(default_judge().read_rubric(blank), Ok(None), "{blank}");
    }
}

#[test]
fn an_invalid_rubric_is_refused_with_its_place() {
    let cases = [
        (json!(3), "rubric: expected a string or a list"),
        (json!("['a', 'b']"), "rubric: invalid JSON"),
        (json!("[{\"text\": \"a\""), "rubric: invalid JSON"),
        (json!(["a", 3]), "rubric[1]: expected a string or an object"),
        (json!([{"text": "a", "wieght": 1}]), "rubric[0].wieght: unknown field"),
        (json!({"accuracy": ["a"], "style": ["b"]}), "rubric.accuracy: unknown field, or a section without a weight"),
        (json!([{"text": "a", "weight": true}]), "rubric[0].weight: expected a number"),
        (json!([{"text": "a", "weight": 1e300}]), "rubric[0]: weights and values must be within"),
        (json!([{"text": "a", "criterion": "b"}]), "rubric[0]: there are both text and criterion"),
        (json!([{"name": "a"}]), "rubric[0]: the criterion has no text"),
        (json!([{"text": "a", "name": "n"}, {"text": "b", "id": "n"}]), "rubric[1]: two criteria have the name \"n\""),
        (json!([{"text": "a", "weight": 0}]), "rubric: all weights are 0"),
        (json!([{"text": "a", "type": "pair", "levels": ["b"]}]), "rubric[0]: levels belong to a rating"),
        (json!([{"text": "a", "levels": ["b"]}]), "rubric[0]: a rating needs at least two levels"),
        (json!([{"text": "a", "type": "choice"}]), "rubric[0]: a choice needs at least two options"),
        (json!([{"text": "a", "options": ["b", "c"]}]), "rubric[0]: a choice counts in the reward by the values"),
        (json!([{"text": "a", "options": ["b", {"text": "c", "value": 1}]}]), "rubric[0]: only some options have"),
        (json!([{"text": "a", "levels": vec![json!({"text": "c", "value": 1}); 2]}]), "rubric[0]: all options have"),
        (json!([{"text": "a", "labels": ["1", "2", "3"]}]), "rubric[0]: the criterion needs 2 labels, and has 3"),
        (json!([{"text": "a", "labels": ["1", ""]}]), "rubric[0]: a label is empty"),
        (json!([{"text": "a", "type": "pair"}]), "a pair criterion compares responses"),
        (json!(null), "rubric: the model is a judge without criteria of its own"),
    ];

    let judge = default_judge();
    let encoder = encoder(LLAMA);
    for (json, expected) in cases {
        let error = refusal(&judge, &encoder, &group("a", &["b"]), &json.to_string());
        assert!(error.starts_with(expected), "{json}: {error}");
    }

    let criterion = Criterion { weight: f64::NAN, ..rubric(r#""a""#).criteria()[0].clone() };
    assert!(Rubric::new(vec![criterion]).is_err());
    assert!(Rubric::new(Vec::new()).is_err());
}

#[test]
fn limits_are_checked_without_rendering() {
    let judge = default_judge();
    let size =
        |json: serde_json::Value, responses| judge.size(judge.read_rubric(&json.to_string())?.as_ref(), responses);
    let pair = json!([{"text": "a", "type": "pair"}, "b"]);
    let rating = json!({"text": "a", "type": "rating"});

    assert_eq!(size(pair.clone(), MAX_COMPARED_RESPONSES).unwrap().questions, 32 * 31 + 32);
    assert_eq!(size(json!(vec!["a"; MAX_CRITERIA]), 64).unwrap().questions, MAX_QUESTIONS);
    assert!(size(json!("a".repeat(MAX_CRITERION_BYTES)), 1).unwrap().bytes_per_question > MAX_CRITERION_BYTES);

    let cases = [
        (size(pair.clone(), 33), "33 responses for a pair criterion exceed the limit of 32"),
        (size(json!(vec!["a"; 257]), 1), "257 criteria exceed the limit of 256"),
        (size(json!(vec!["a"; 256]), 65), "16640 questions in one item exceed the limit of 16384"),
        (size(json!(["a", "b"]), usize::MAX), "questions in one item exceed"),
        (
            size(json!(vec![rating; 256]), 64),
            "163840 probabilities in the answer to one item exceed the limit of 131072",
        ),
        (size(json!("a".repeat(MAX_CRITERION_BYTES + 1)), 1), "32769 bytes exceed the limit of 32768"),
        (size(json!("a".repeat(MAX_RUBRIC_BYTES)), 1), "bytes exceed the limit of 1048576"),
        (size(json!([{"text": "a", "levels": vec!["b"; 65]}]), 1), "65 options exceed the limit of 64"),
        (size(json!([{"text": "a", "levels": vec!["b"; 11]}]), 1), "11 options exceed the 10 labels"),
    ];
    for (result, expected) in cases {
        let ItemErrorKind::TooManyQuestions(message) = result.unwrap_err().kind else { panic!("{expected}") };
        assert_contains(&message, expected);
    }
}

#[test]
fn a_rubric_that_the_wording_would_not_show_is_refused() {
    let encoder = encoder(LLAMA);
    let input = group("a", &["b", "c"]);
    let refuse = |name: &str, rubric: &str| refusal(&unquoted(name), &encoder, &input, rubric);

    assert_contains(&refuse("llama-guard-3", r#""Is polite""#), "does not show criteria");
    assert_contains(&refuse("skywork-critic", r#""Is polite""#), "does not show criteria");
    assert_contains(&refuse("shieldgemma", r#"[{"text": "a", "labels": ["Yes", "No"]}]"#), "does not show labels");
    let meanings = r#"[{"text": "a", "type": "yes_no", "options": ["b", "c"]}]"#;
    assert_contains(&refuse("nemotron-principle", meanings), "does not show options");
    assert_contains(&refuse("nemotron-principle", r#"[{"text": "a", "type": "pair"}]"#), "only for: yes_no");
}

#[test]
fn the_rubric_of_a_row_replaces_that_of_the_judge() {
    let judge = Judge::parse("extends = 'default'\ncriteria = ['Is brief', 'Is kind']").unwrap();
    let encoder = encoder(LLAMA);
    let input = group("a", &["b"]);

    assert_eq!(questions(&judge, &encoder, &input, "").len(), 2);
    let [question] = &questions(&judge, &encoder, &input, r#""Rhymes""#)[..] else { panic!() };
    assert_contains(&question.text, "Rhymes");
    assert!(judge.compares_with(Some(&rubric(r#"[{"text": "a", "type": "pair"}]"#))) && !judge.compares_responses());
}

#[test]
fn mistakes_that_would_give_plausible_rewards_are_refused() {
    let quote = |text: &str| serde_json::Value::from(text).to_string();
    let criterion = r#"{"text": "It is rude.", "weight": -2}"#;
    let list = format!("[{criterion}]");

    for (json, error) in [
        (quote(&quote(&list)), "is JSON"),
        (quote(&format!("```json\n{list}\n```")), "is JSON"),
        (format!("[{}]", quote(criterion)), "is JSON"),
        (
            r#"[{"text": "a", "levels": [{"text": "good", "value": 5}, {"text": "bad", "value": 1}]}]"#.into(),
            "lowest value",
        ),
        (r#"[{"text": "a", "weight": 1e-300}, {"text": "b", "weight": -1}]"#.into(), "a weight is 0 or at least"),
    ] {
        assert_contains(&refusal(&default_judge(), &encoder(LLAMA), &group("p", &["r"]), &json), error);
    }
}
