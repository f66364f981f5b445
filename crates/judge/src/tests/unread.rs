//! Tests wordings and chat templates that leave out texts of an item.

use conversation::{MessageOptions, UnreadAction};
use serde_json::json;

use super::*;

const RUBRIC: &str = r#"["a", "b"]"#;

/// Returns an encoder whose template shows a message `m` only under a condition.
fn encoder_showing(condition: &str) -> Encoder {
    let template = ["{% for m in messages %}{{ m.role }}: {{ m.content if ", condition, " }}\n{% endfor %}"];
    encoder_with_template(LLAMA, &template.concat())
}

fn episode() -> Input {
    messages(json!([
        {"role": "system", "content": "a"},
        {"role": "user", "content": "a"},
        {"role": "assistant", "content": "a", "reasoning_content": "a"},
    ]))
}

#[test]
fn a_judge_is_refused_if_the_template_loses_a_text_of_its_questions() {
    let judge = judge_with(FORMS[1]);
    for (index, lost) in ["prompt", "response", "criterion"].into_iter().enumerate() {
        let error = judge.check(&encoder_showing(&format!("loop.index0 != {index}"))).unwrap_err();
        assert_contains(&error.to_string(), &format!("leaves out the {lost},"));
    }

    let first_three = encoder_showing("loop.index <= 3");
    judge.check(&first_three).unwrap();
    assert_contains(&refusal(&judge, &first_three, &episode(), RUBRIC), "leaves out the criterion");
}

#[test]
fn each_question_names_what_it_leaves_out() {
    let without_reasoning = "{% for m in messages %}{{ m.content.split('</think>')[-1] }}\n{% endfor %}";
    let refusing = MessageOptions { unread: Some(UnreadAction::Refuse), ..MessageOptions::default() };
    for (wording, encoder, expected) in [
        (FORMS[0], encoder(LLAMA), ""),
        (FORMS[1], encoder_showing("m.role != 'system'"), "system"),
        (FORMS[1], encoder_with_template(LLAMA, without_reasoning), "reasoning"),
        ("user = '{{ response }} {{ criterion }}'", encoder(LLAMA), "prompt, system"),
        // the judge's own system message is joined
        ("system = '{{ criterion }}'\nuser = '{{ transcript }}'", encoder_showing("m.role != 'system'"), ""),
    ] {
        let judge = judge_with(wording);
        judge.check(&encoder).unwrap();
        let questions = questions(&judge, &encoder, &episode(), RUBRIC);
        let unread: Vec<_> = questions.iter().map(|question| question.encoded.unread.to_string()).collect();
        assert_eq!(unread, [expected; 2], "{wording}");

        let options = Options { messages: refusing, ..Options::default() };
        assert_eq!(questions_with(&judge, &encoder, &episode(), RUBRIC, &options).is_ok(), expected.is_empty());
    }
}
