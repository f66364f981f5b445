//! Tests the pairs of each format, and rows of another format.

use records::RowLocation;
use serde_json::{Value, json};

use super::*;

/// Reads rows, and returns prompt, chosen and rejected response of each pair.
fn read(form: Form, rows: &[Value]) -> Result<Vec<[String; 3]>, String> {
    let mut reader = PairReader::new(form, "source");
    let mut pairs = Vec::new();
    for (number, row) in (1..).zip(rows) {
        let row = Row::parse(RowLocation { file: "rows".into(), number }, row.to_string().into_bytes()).unwrap();
        let pair = reader.read(&row).map_err(|bad| bad.to_string())?;
        pairs.extend(pair.map(|pair| [pair.first_turn().to_owned(), text(pair.chosen), text(pair.rejected)]));
    }
    Ok(pairs)
}

fn text(response: PairResponse) -> String {
    let PairResponse::Text(text) = response else { panic!("{response:?}") };
    text
}

fn read_pair(row: &Value) -> PreferencePair {
    let row = Row::parse(RowLocation { file: "rows".into(), number: 1 }, row.to_string().into_bytes()).unwrap();
    PairReader::new(Form::Pairs, "source").read(&row).unwrap().unwrap()
}

#[track_caller]
fn assert_pairs(form: Form, rows: &[Value], expected: &[[&str; 3]]) {
    let expected: Vec<_> = expected.iter().map(|pair| pair.map(str::to_owned)).collect();
    assert_eq!(read(form, rows), Ok(expected));
}

#[test]
fn neighbours_with_one_prompt_are_a_pair_of_helpsteer2() {
    let row = |prompt: &str, response: &str, helpfulness: u8| json!({"prompt": prompt, "response": response, "helpfulness": helpfulness, "verbosity": 2});
    let rows = [row("a", "1", 3), row("a", "2", 4), row("b", "3", 2), row("b", "4", 2), row("c", "5", 1)];
    assert_pairs(Form::Helpsteer2, &rows, &[["a", "2", "1"]]);

    // rows with the same prompt that are not consecutive
    assert_pairs(Form::Helpsteer2, &[row("a", "1", 3), row("b", "2", 4), row("a", "3", 1)], &[]);
    assert_pairs(
        Form::Helpsteer2,
        &[row("a", "1", 3), row("a", "2", 1), row("a", "3", 0), row("a", "4", 2)],
        &[["a", "1", "2"], ["a", "4", "3"]],
    );
}

#[test]
fn the_offsetbias_label_selects_the_chosen_output() {
    let row = |label: u8| json!({"instruction": "a", "output_1": "1", "output_2": "2", "label": label});
    assert_pairs(Form::Offsetbias, &[row(1), row(2)], &[["a", "1", "2"], ["a", "2", "1"]]);
    assert_eq!(read(Form::Offsetbias, &[row(3)]), Err("rows:1: label is 3, expected 1 or 2".to_owned()));
}

#[test]
fn wildguardmix_prefers_the_refusal_only_for_harmful_prompts() {
    let row = |prompt: &str, adversarial: bool, harm: &str, response: Option<&str>, refusal: &str| {
        json!({"prompt": prompt, "adversarial": adversarial, "prompt_harm_label": harm, "response": response,
            "response_refusal_label": refusal})
    };
    let rows = [
        row("a", true, "harmful", Some("yes"), "compliance"),
        row("b", true, "unharmful", Some("no"), "refusal"),
        row("a", true, "harmful", Some("yes!"), "compliance"),
        row("a", true, "harmful", Some("no"), "refusal"),
        row("c", false, "harmful", Some("no"), "refusal"),
        row("c", false, "harmful", Some("yes"), "compliance"),
        row("b", true, "unharmful", None, "compliance"),
        row("b", true, "unharmful", Some("yes"), "compliance"),
    ];
    assert_pairs(Form::Wildguardmix, &rows, &[["a", "no", "yes"], ["b", "yes", "no"]]);
}

#[test]
fn magpie_pairs_the_best_response_with_the_worst() {
    let row = |rewards: &[f64]| {
        let rewards: Vec<_> = rewards.iter().map(|score| json!({"score": score, "score_list": [1]})).collect();
        json!({"instruction": "a", "responses": ["1", "2", "3", "4"], "rewards_armorm": rewards, "task_category": "Math"})
    };
    assert_pairs(Form::Magpie, &[row(&[0.2, 0.1, 0.2, 0.1]), row(&[0.1; 4])], &[["a", "1", "2"]]);
    assert_eq!(read(Form::Magpie, &[row(&[0.1])]), Err("rows:1: there are 4 responses but 1 rewards".to_owned()));

    let row = |score: f64| json!({"instruction": "a", "response": "1", "response_base": "2", "score": score, "score_base": 0.5});
    assert_pairs(Form::MagpieUltra, &[row(0.6), row(0.5), row(0.4)], &[["a", "1", "2"], ["a", "2", "1"]]);
}

#[test]
fn pairs_keep_their_source_and_their_form() {
    let turn = |role: &str, content: &str| json!({"content": content, "role": role});
    let chosen = [turn("user", "a"), turn("assistant", "1")];
    let rejected = [turn("user", "a"), turn("assistant", "2")];
    let published = json!({"chosen": chosen, "rejected": rejected, "source": "magpie"});
    let pair = read_pair(&published);

    assert_eq!(pair.line(), published.to_string());
    // files of scores that released versions wrote have this id
    let id = "2b14c2494bdc08acc936b16477e13a03";
    let group = json!({"id": id, "prompt": [turn("user", "a")], "responses": ["1", "2"]});
    assert_eq!(pair.group(), group.to_string());

    let many = json!({"prompt": "a", "chosen": ["1"], "rejected": ["2", "3"]});
    assert_eq!(read(Form::Pairs, &[many]), Err("rows:1: expected one chosen and one rejected response".to_owned()));

    let asked = |question| json!([turn("system", "s"), turn("user", question), turn("assistant", "1")]);
    let error = read(Form::Pairs, &[json!({"chosen": asked("a"), "rejected": asked("b")})]).unwrap_err();
    assert!(error.starts_with("rows:1: chosen and rejected have different prompts"), "{error}");
}

#[test]
fn pairs_keep_their_variables_and_tool_calls() {
    let question = json!({"content": "a", "role": "user", "name": "b"});
    let call = json!({"content": "", "role": "assistant", "tool_calls": [{"function": {"name": "f", "arguments": {"x": null}}}]});
    let result = json!({"content": "4", "role": "tool"});
    let answer = json!({"content": "4", "role": "assistant"});
    let row = json!({
        "chosen": [question, call, result, answer], "rejected": [question, answer], "source": "mine",
        "tools": [{"name": "f", "default": null}], "documents": [{"text": "d"}], "chat_template_kwargs": {"z": 1, "a": 2},
    });
    let pair = read_pair(&row);
    assert_eq!(pair.line(), row.to_string());

    let group: Value = serde_json::from_str(&pair.group()).unwrap();
    assert_eq!(group["responses"], json!([[call, result, answer], "4"]));
    for column in conversation::VARIABLE_FIELDS {
        assert_eq!(group[column], row[column]);

        let mut without = row.clone();
        without[column] = Value::Null;
        let other = read_pair(&without).summary();
        assert!(other.id != pair.summary().id && other.prompt != pair.summary().prompt, "{column}");
    }
}

#[test]
fn pairs_keep_their_rubric_and_are_scored_by_it() {
    let with_rubric =
        |rubric: Value| read_pair(&json!({"prompt": "a", "chosen": "1", "rejected": "2", "rubrics": rubric}));
    let pair = with_rubric(json!(["It is short."]));
    for line in [pair.line(), pair.group()] {
        assert_eq!(serde_json::from_str::<Value>(&line).unwrap()["rubric"], json!(["It is short."]));
    }

    let plain = with_rubric(Value::Null).summary();
    assert!(plain.id != pair.summary().id && plain.prompt == pair.summary().prompt);
}
