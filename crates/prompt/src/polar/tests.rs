//! Tests that inputs are cut and cleaned as by the client of POLAR.

use conversation::{Input, Message, Role};

use crate::{Encoded, Encoder, Options, Sources};

const MAX_LENGTH: usize = 204;

fn encoder() -> Encoder {
    encoder_with(None)
}

fn encoder_with(template: Option<&str>) -> Encoder {
    let read = |path: &str| std::fs::read(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let golden = |file: &str| read(&format!("tests/golden/internlm2/{file}"));
    Encoder::new(&Sources {
        tokenizer: golden("tokenizer.json"),
        tokenizer_config: Some(golden("tokenizer_config.json")),
        chat_template: Some(template.map_or_else(|| read("docs/templates/polar.jinja"), Vec::from)),
        rule: architecture::heads::by_id("internlm2").unwrap().rule,
        model_config: Some(read("tests/golden/heads/internlm2-reward/config.json")),
        ..Sources::default()
    })
    .unwrap()
}

/// Encodes two responses to a prompt of this many words.
fn encode(encoder: &Encoder, words: usize) -> Vec<Encoded> {
    let message = serde_json::json!({"role": "user", "content": vec!["One"; words].join(" "), "reference": "One two."});
    let prompt = vec![Message::from_json("prompt", message).unwrap()];
    let input = Input::group(prompt, vec!["Two one.".to_owned(), "One two.".to_owned()]);
    let options = Options { max_length: Some(MAX_LENGTH), ..Options::default() };
    encoder.encode(&input, &options).items.into_iter().map(Result::unwrap).collect()
}

fn conversation(prompt: &str, reference: &str, response: &str) -> Input {
    let message = serde_json::json!({"role": "user", "content": prompt, "reference": reference});
    Input::messages(vec![Message::from_json("messages", message).unwrap(), Message::new(Role::Assistant, response)])
}

#[test]
fn the_input_is_that_of_the_client() {
    let encoder = encoder();
    let encode = |input: Input| encoder.encode(&input, &Options::default()).items.remove(0).unwrap();
    for (input, text) in [
        (conversation("Count.", "One.", "Two."), "Count.\nOne.<|reward|>Count.\nTwo."),
        (conversation("<s>Count.", "One.</s>", "Two.<|im_end|>"), "Count.\nOne.<|reward|>Count.\nTwo."),
        (conversation("Count.", "One.", ""), "Count.\nOne.<|reward|>Count."),
        (conversation("Count.", "One.", "<|im_end|>"), "Count.\nOne.<|reward|>Count."),
    ] {
        assert_eq!(encode(input).ids, encode(Input::text(text.to_owned())).ids, "{text}");
    }
}

#[test]
fn a_template_without_a_reference_is_not_that_of_polar() {
    let encoder = encoder_with(Some("{% for m in messages %}{{ m.content }}{% endfor %}<|reward|>"));
    let input = conversation("Count.", "One.", &"Two ".repeat(5000));
    assert_eq!(encoder.encode(&input, &Options::default()).items[0].as_ref().unwrap().truncated_from, None);
}

#[test]
fn a_long_prompt_keeps_its_end() {
    let encoder = encoder();
    let long = encode(&encoder, 700);
    let longer = encode(&encoder, 900);

    for (long, longer) in long.iter().zip(&longer) {
        assert_eq!(long.ids, longer.ids);
        assert!((MAX_LENGTH - 8..=MAX_LENGTH).contains(&long.ids.len()), "{}", long.ids.len());
        assert!(long.truncated_from.unwrap() > 1400 && longer.truncated_from > long.truncated_from);
    }
    assert!(encode(&encoder, 3).iter().all(|short| short.truncated_from.is_none()));
}

#[test]
fn a_long_response_keeps_its_start() {
    let encoder = encoder();
    let message = |text: String| serde_json::json!({"role": "user", "content": "One", "reference": text});
    let words = |count: usize| vec!["One"; count].join(" ");
    let encode = |reference: usize, response: usize| {
        let prompt = Message::from_json("messages", message(words(reference))).unwrap();
        let input = Input::messages(vec![prompt, Message::new(Role::Assistant, words(response))]);
        encoder.encode(&input, &Options::default()).items.remove(0).unwrap()
    };
    let long = encode(5000, 5000);
    let longer = encode(6000, 7000);

    assert_eq!(long.ids, longer.ids);
    assert!((8192..8220).contains(&long.ids.len()), "{}", long.ids.len());
    assert!(long.truncated_from.unwrap() > 10_000);
}
