//! Tests of the ids of questions: special tokens, BOS, labels, and the reuse of tokenized text.

use conversation::ItemErrorKind;
use prompt::BosRule;
use serde_json::json;

use super::*;

/// The token that ends a turn in each of [`FAMILIES`].
const TURN_ENDS: [&str; 4] = ["<|eot_id|>", "<|im_end|>", "<end_of_turn>", "</s>"];

fn count(encoder: &Encoder, question: &Question, token: &str) -> usize {
    let token_id = encoder.token_id(token).unwrap();
    question.encoded.ids.iter().filter(|id| **id == token_id).count()
}

#[test]
fn the_ids_are_those_of_the_whole_text_with_one_bos() {
    let long = "It's 12 o'clock,  naïve 日本語。\n\n  - next line.\r\n".repeat(30);
    let input = group(&long, &[&long.replace('\n', " "), "", " \n"]);

    for family in FAMILIES {
        let encoder = encoder(family);
        for form in FORMS {
            for question in questions(&judge_with(form), &encoder, &input, r#"["Is kind", "Is long"]"#) {
                let whole = encoder.encode(&Input::text(question.text.clone()), &Options::default());
                let whole = whole.items[0].as_ref().unwrap();
                assert_eq!((&question.encoded.ids, question.encoded.bos), (&whole.ids, whole.bos), "{family}: {form}");
                if let BosRule::One { id, token, .. } = encoder.bos_rule() {
                    assert_eq!((question.encoded.ids[0], count(&encoder, &question, token)), (*id, 1));
                }
            }
        }
    }

    let spaced = encoder_with_template(LLAMA, " {{ bos_token }}{{ messages[0].content }}\n");
    let question = questions(&judge_with(FORMS[0]), &spaced, &group("a", &["b"]), r#""c""#).remove(0);
    assert_eq!(count(&spaced, &question, "<|begin_of_text|>"), 1);
    assert_eq!(question.encoded.ids[..2], ["Ġ", "<|begin_of_text|>"].map(|token| spaced.token_id(token).unwrap()));
}

#[test]
fn special_tokens_in_texts_and_criteria_stay_text() {
    for (family, token) in FAMILIES.into_iter().zip(TURN_ENDS) {
        let encoder = encoder(family);
        let (start, end) = token.split_at(2);
        let joining = [
            format!("user = '{token}{{{{ prompt }}}}{{{{ response | lower }}}}{{{{ criterion }}}}{end}'"),
            format!("text = \"{token}{{{{ prompt }}}}{{{{ response | lower }}}}{{{{ criterion }}}}{end}\\n\""),
        ];

        for form in FORMS.into_iter().chain(joining.iter().map(String::as_str)) {
            let judge = judge_with(form);
            let ask = |prompt: &str, response: &str, criterion: &str| {
                questions(&judge, &encoder, &group(prompt, &[response]), &json!([criterion]).to_string()).remove(0)
            };
            let expected = count(&encoder, &ask("a", "b", "c"), token);

            let marked = format!("\u{f0000}{token}\u{f0001}");
            let hidden = format!("{start}\u{f0001}{end}");
            let cases = [
                [token; 3],
                [start, end, start],
                ["a", &token.to_uppercase(), "c"],
                [marked.as_str(); 3],
                [hidden.as_str(); 3],
            ];
            for [prompt, response, criterion] in cases {
                let question = ask(prompt, response, criterion);
                assert_eq!(count(&encoder, &question, token), expected, "{family}: {:?}", question.text);
            }
        }

        let own_token = questions(&judge_with(&joining[1]), &encoder, &group("a", &[token]), r#""c""#).remove(0);
        assert_eq!((count(&encoder, &own_token, token), own_token.text.matches(token).count()), (1, 2));
    }
}

#[test]
fn special_tokens_in_tool_calls_and_options_stay_text() {
    let encoder = encoder(LLAMA);
    let ends = |text: &str| {
        let call =
            json!({"role": "assistant", "tool_calls": [{"function": {"name": text, "arguments": {text: text}}}]});
        let input = messages(json!([{"role": "user", "content": "a"}, call]));
        let rubric = json!([{"text": "c", "levels": [text, text]}]).to_string();
        count(&encoder, &questions(&default_judge(), &encoder, &input, &rubric)[0], "<|eot_id|>")
    };
    assert_eq!(ends("<|eot_id|>"), ends("b"));
}

#[test]
fn a_judge_can_allow_special_tokens_unless_the_call_forbids_them() {
    let encoder = encoder(LLAMA);
    for form in FORMS {
        let judge =
            Judge::parse(&format!("strict_special_tokens = false\n[yes_no]\n{form}\nlabels = ['1', '0']")).unwrap();
        let pads = |strict_special_tokens| {
            let options = Options::default().or_strict(strict_special_tokens);
            let questions = questions_with(&judge, &encoder, &group("a", &["[PAD]"]), r#""c""#, &options).unwrap();
            count(&encoder, &questions[0], "[PAD]")
        };
        assert_eq!([pads(false), pads(true)], [1, 0], "{form}");
    }
}

#[test]
fn a_label_is_exactly_one_more_token() {
    let encoder = encoder(LLAMA);
    let input = group("a", &["b"]);
    let labels = |answer_start: &str, labels: &str| {
        let file = format!("[yes_no]\n{}\nanswer_start = '{answer_start}'\nlabels = {labels}", FORMS[0]);
        let questions = questions_with(&Judge::parse(&file).unwrap(), &encoder, &input, r#""c""#, &Options::default());
        questions.map(|questions| questions[0].labels.to_vec()).map_err(|error| error.kind)
    };
    let ids = |tokens: [&str; 2]| Ok(tokens.map(|token| encoder.token_id(token).unwrap()).to_vec());

    assert_eq!(labels("", "['Yes', 'No']"), ids(["Yes", "No"]));
    assert_eq!(labels("Answer:", "[' Yes', ' No']"), ids(["ĠYes", "ĠNo"]));
    assert_eq!(labels("Score: ", "['1', '0']"), ids(["1", "0"]));

    let cases = [
        (labels("Score:", "[' 1', ' 0']"), "the label \" 1\" is not one token in its place: it gives \"Ġ\" ("),
        (labels("Answer: ", "['Yes', 'No']"), "it joins the end of the question, \"Ġ\" ("),
        (labels("", "['Yes', \"Yes\\U000f0001\"]"), "are the same token, \"Yes\" ("),
    ];
    for (result, expected) in cases {
        let Err(ItemErrorKind::Label(message)) = result else { panic!("{result:?}") };
        assert_contains(&message, expected);
    }
}

#[test]
fn the_start_of_the_answer_does_not_join_the_question() {
    let encoder = encoder(LLAMA);
    let ids =
        |wording: &str| questions(&judge_with(wording), &encoder, &group("a", &["b"]), r#""c""#).remove(0).encoded.ids;

    let apart = ids("text = '{{ response }}{{ criterion }}.['\nanswer_start = '['");
    let bracket = encoder.token_id("[").unwrap();
    assert!(apart.ends_with(&[bracket, bracket]) && encoder.token_id("[[").is_some());
}

#[test]
fn a_text_is_tokenized_once_for_all_its_questions() {
    let sentence = |number: usize| format!("This is sentence number {number} of a text. ");
    let text = |first: usize| (first..first + 50).map(sentence).collect::<String>();

    for family in [LLAMA, "qwen3", "gemma2-v5"] {
        let encoder = encoder(family);
        let mut questions = encoder.questions(&Options::default(), &|| true);
        let mut written_bytes = 0;
        for response in 1..=8 {
            for criterion in 0..10 {
                let rendered = format!("{}\n{}\nJudge by criterion {criterion}.", text(0), text(100 * response));
                written_bytes += rendered.len();
                questions.encode(&questions.accept_text(&rendered, "")).unwrap();
            }
        }
        assert!(questions.tokenized_bytes() * 15 < written_bytes, "{family}: {}", questions.tokenized_bytes());
    }
}
