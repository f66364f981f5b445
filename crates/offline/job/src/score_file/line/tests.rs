//! Tests the format of output lines.

use proptest::prelude::*;
use records::RowLocation;

use super::*;

fn score(value: f32, tokens: u32) -> Score {
    Score {
        score: value,
        outputs: Vec::new(),
        steps: Vec::new(),
        score_name: String::new(),
        named_outputs: Vec::new(),
        criteria: Vec::new(),
        part_scores: Vec::new(),
        generated_tokens: 0,
        critiques: Vec::new(),
        tokens,
        computed_tokens: 1,
        reused_tokens: 0,
        truncated_from: None,
        unread: Vec::new(),
        guesses: Vec::new(),
        generation: 1,
        fingerprint: "f".to_owned(),
        is_fallback: false,
        is_cached: false,
    }
}

fn row(id: Option<&str>, outcomes: Vec<ScoreOutcome>) -> ScoredRow<InputRow> {
    let id = id.map(|id| RawValue::from_string(id.to_owned()).unwrap());
    let place = RowLocation { file: "input.jsonl".into(), number: 17 };
    ScoredRow { tag: InputRow { place, id, bytes: 0 }, outcomes }
}

fn to_json(row: &ScoredRow<InputRow>, kind: Output) -> String {
    serde_json::to_string(&OutputLine::new(row, kind)).unwrap()
}

#[test]
fn a_line_has_score_tokens_status_and_error_of_each_conversation() {
    let outcomes = vec![
        Ok(score(0.1, 3)),
        Err(ScoreFailure { status: Status::TooLong, tokens: 9, ..ScoreFailure::invalid("9 tokens are too many") }),
        Ok(Score { truncated_from: Some(99), ..score(-0.25, 4) }),
        Err(ScoreFailure::invalid("bad")),
        Err(ScoreFailure { status: Status::DeadlineExceeded, tokens: 5, ..ScoreFailure::invalid("too late") }),
    ];
    let row = row(Some(r#"{"a": 1.50}"#), outcomes);

    let expected = concat!(
        r#"{"id":{"a": 1.50},"scores":[0.1,null,-0.25,null,null],"tokens":[3,9,4,0,5],"#,
        r#""status":["ok","too_long","truncated","invalid","deadline_exceeded"],"#,
        r#""errors":[null,"input.jsonl:17: 9 tokens are too many",null,"input.jsonl:17: bad","#,
        r#""input.jsonl:17: too late"]}"#,
    );
    assert_eq!(to_json(&row, Output::Score), expected);
    assert_eq!(OutputLine::new(&row, Output::Score).first_error(), Some("input.jsonl:17: 9 tokens are too many"));
}

#[test]
fn absent_ids_and_errors_are_omitted() {
    let row = row(None, vec![Ok(score(1.0, 2))]);

    assert_eq!(to_json(&row, Output::Score), r#"{"scores":[1.0],"tokens":[2],"status":["ok"]}"#);
    assert_eq!(OutputLine::new(&row, Output::Score).first_error(), None);
}

#[test]
fn features_replace_scores_in_the_output() {
    let features = Score { outputs: vec![0.5, -1.25], ..score(0.5, 2) };
    let row = row(None, vec![Ok(features), Err(ScoreFailure::invalid("bad"))]);

    let expected = concat!(
        r#"{"features":[[0.5,-1.25],null],"tokens":[2,0],"status":["ok","invalid"],"#,
        r#""errors":[null,"input.jsonl:17: bad"]}"#,
    );
    assert_eq!(to_json(&row, Output::Features), expected);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_score_is_written_to_the_last_bit(bits in any::<u32>()) {
        let value = f32::from_bits(bits);
        prop_assume!(value.is_finite());

        let json = to_json(&row(None, vec![Ok(score(value, 1))]), Output::Score);
        let printed = json.strip_prefix("{\"scores\":[").and_then(|rest| rest.split(']').next()).unwrap();
        prop_assert_eq!(printed.parse::<f32>().unwrap().to_bits(), bits);
    }
}

#[test]
fn the_table_of_result_columns_has_each_field_of_a_line() {
    let id = RawValue::from_string("1".to_owned()).unwrap();
    let line = OutputLine {
        id: Some(&id),
        scores: vec![None],
        part_scores: vec![None],
        substitutes: vec![None],
        substitute_reasons: vec![None],
        features: vec![None],
        steps: vec![None],
        named_outputs: vec![None],
        criteria: vec![None],
        critiques: vec![None],
        unread: vec![None],
        guesses: vec![None],
        errors: vec![None],
        score_name: "a",
        tokens: vec![1],
        status: vec![String::new()],
    };

    let mut written = Vec::from_iter(serde_json::json!(line).as_object().unwrap().keys().cloned());
    written.push(records::REWARD_NUMBERS.to_owned());
    written.sort();
    let mut listed = records::ResultColumn::ALL.map(|(name, _)| name);
    listed.sort_unstable();
    assert_eq!(written, listed);
}
