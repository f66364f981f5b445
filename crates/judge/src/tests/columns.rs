//! Tests of whole questions, and of the columns that fill placeholders.

use serde_json::{Value, json};

use super::*;

/// Returns the first question about a row.
fn question(judge: &Judge, row: &Value) -> Result<String, ItemError> {
    let json = row.to_string();
    let rubric =
        judge.read_row(&row["rubric"].to_string(), None, |name| conversation::find_column(json.as_bytes(), name))?;
    let subject = Subject { input: &group("2 + 2?", &["4"]), rubric: rubric.as_ref(), is_state: false };
    Ok(judge.ask(&encoder(LLAMA), subject, &Options::default(), &|| true)?.questions.remove(0)?.text)
}

#[test]
fn a_whole_question_reads_a_column_wherever_the_row_has_it() {
    for form in ["user", "text"] {
        let judge = judge_with(&format!(r#"{form} = "{{{{ transcript }}}} Is it {{{{ reference }}}}?\n""#));
        judge.check(&encoder(LLAMA)).unwrap();

        for row in
            [json!({"reference": 4}), json!({"metadata": {"reference": "4"}}), json!({"info": r#"{"reference": 4}"#})]
        {
            assert_contains(&question(&judge, &row).unwrap(), "Is it 4?");
        }
        for row in [json!({}), json!({"reference": null}), json!({"reference": " "})] {
            assert_contains(&question(&judge, &row).unwrap_err().to_string(), "fills the placeholder {{ reference }}");
        }
        assert_contains(&refusal(&judge, &encoder(LLAMA), &group("a", &["b"]), ""), "nothing fills");
    }
}

#[test]
fn a_criterion_is_filled_once_or_refused() {
    let ask = |criterion: Value| question(&default_judge(), &json!({"rubric": [criterion], "gold": "é {{ gold }}"}));
    assert_contains(&ask(json!("It is {{gold}}, {{ gold }}.")).unwrap(), "It is é {{ gold }}, é {{ gold }}.");
    assert_contains(&ask(json!({"text": "a", "levels": ["b", "is {{ gold }}"]})).unwrap(), "1: is é");
    assert_contains(&ask(json!(r"Has \{{ name }}, x^{{n}}, {name}")).unwrap(), "Has {{ name }}, x^{{n}}, {name}");

    for (text, error) in [
        ("It is {{ other }}.", "nothing fills"),
        ("It is {{ gold | trim }}.", "nothing fills"),
        ("It is {reference}.", "write {{ reference }}"),
        ("It is {gold}.", "write {{ gold }}"),
        ("Is {{ response }} right?", "only a wording"),
    ] {
        assert_contains(&ask(json!(text)).unwrap_err().to_string(), error);
    }
}
