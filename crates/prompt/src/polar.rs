//! Prepares conversations for POLAR, whose input has the prompt twice: before the reference and before the response.
//! Source: `RewardModelClient` of InternLM/POLAR (`src/polar/reward_func.py`).
//!
//! - Reference and response keep their first 4,096 tokens, with the BOS token that the client counts for each text.
//! - The prompt keeps its last tokens: half of what 16,384 tokens leave, without those between the parts.
//! - Special tokens are removed from all three.

use serde_json::{Value, json};

use crate::config::Config;
use crate::tokenizer::{BosRule, Tokenizer};
use crate::{ItemError, Message};

/// Maximum number of tokens of the whole input.
const MOST: usize = 16_384;
/// Maximum number of tokens of the reference, and of the response.
const MOST_OF_RESPONSE: usize = 4_096;
/// Tokens besides the texts and the separator: two line ends and the reward token.
const OTHERS: usize = 3;
/// The text with which the template of POLAR separates the parts.
pub(crate) const SEPARATOR: &str = "<|reward|>";

/// Returns true if the chat template is that of POLAR. InternLM2's reward models have the separator too, but their
/// template reads no reference.
pub(crate) fn is_used(config: &Config) -> bool {
    config.template.as_ref().is_some_and(|(text, _)| text.contains(SEPARATOR) && text.contains("reference"))
}

/// Shortens a conversation to at most `most` tokens, and removes its special tokens. Returns it with the number of tokens
/// that were cut; None if nothing changes, or if it has no reference.
pub(crate) fn prepared(
    tokenizer: &Tokenizer,
    messages: &[Message],
    most: usize,
) -> Result<Option<(Vec<Message>, usize)>, ItemError> {
    let text = |message: &Message, field: &str| Some(message.fields().get(field)?.as_str()?.to_owned());
    let Some((response, before)) = messages.split_last() else { return Ok(None) };
    let Some(reference) = before.last().and_then(|last| text(last, "reference")) else { return Ok(None) };
    let response = text(response, "content").unwrap_or_default();
    let prompt: Vec<String> = before.iter().filter_map(|message| text(message, "content")).collect();
    let prompt = prompt.join("\n");
    let whole = PolarTexts { prompt: &prompt, reference: &reference, response: &response };
    let (cut, removed) = whole.shortened(tokenizer, most)?;
    let texts = [cut.prompt, cut.reference, cut.response].map(|text| tokenizer.without_special_tokens(text));
    if texts == [whole.prompt, whole.reference, whole.response] {
        return Ok(None);
    }

    let [prompt, reference, response] = texts;
    let turn = |value: Value| Message::from_json("messages", value);
    let prompt = turn(json!({ "role": "user", "content": prompt, "reference": reference }))?;
    let response = turn(json!({ "role": "assistant", "content": response }))?;
    Ok(Some((vec![prompt, response], removed)))
}

/// The texts of an input.
#[derive(Clone, Copy)]
struct PolarTexts<'a> {
    prompt: &'a str,
    reference: &'a str,
    response: &'a str,
}

impl PolarTexts<'_> {
    /// Cuts the texts so that the input has at most `most` tokens. Also returns the number of tokens that were cut.
    fn shortened(self, tokenizer: &Tokenizer, most: usize) -> Result<(Self, usize), ItemError> {
        let bos = usize::from(matches!(tokenizer.bos(), BosRule::One { .. }));
        let room = most.min(MOST).saturating_sub(OTHERS + tokenizer.encode(SEPARATOR)?.len());

        // a token has at least one byte, except for a space that some tokenizers add
        let bound = |text: &str| text.len() + 1 + bos;
        let responses = [self.reference, self.response].map(bound);
        let total = responses[0] + responses[1] + 2 * bound(self.prompt);
        if responses.iter().all(|tokens| *tokens <= MOST_OF_RESPONSE) && total <= room {
            return Ok((self, 0));
        }

        let count = |text: &str| Ok::<_, ItemError>(tokenizer.encode(text)?.len() + bos);
        let reference = tokenizer.cut(self.reference, MOST_OF_RESPONSE - bos)?;
        let response = tokenizer.cut(self.response, MOST_OF_RESPONSE - bos)?;
        let left = room.saturating_sub(count(reference)? + count(response)?) / 2;
        let prompt = if count(self.prompt)? > left { tokenizer.cut_start(self.prompt, left)? } else { self.prompt };

        let mut removed = 0;
        for (whole, cut, times) in
            [(self.reference, reference, 1), (self.response, response, 1), (self.prompt, prompt, 2)]
        {
            removed += times * if whole.len() == cut.len() { 0 } else { count(whole)?.saturating_sub(count(cut)?) };
        }
        Ok((Self { prompt, reference, response }, removed))
    }
}

#[cfg(test)]
mod tests {
    use crate::{Encoded, Encoder, Input, Message, Options, Role, Sources};

    const MOST: usize = 204;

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
        let turn =
            serde_json::json!({"role": "user", "content": vec!["One"; words].join(" "), "reference": "One two."});
        let prompt = vec![Message::from_json("prompt", turn).unwrap()];
        let input = Input::Group { prompt, responses: vec!["Two one.".to_owned(), "One two.".to_owned()] };
        let options = Options { max_length: Some(MOST), ..Options::default() };
        encoder.encode(&input, &options).items.into_iter().map(Result::unwrap).collect()
    }

    fn conversation(prompt: &str, reference: &str, response: &str) -> Input {
        let turn = serde_json::json!({"role": "user", "content": prompt, "reference": reference});
        Input::Messages(vec![Message::from_json("messages", turn).unwrap(), Message::new(Role::Assistant, response)])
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
            assert_eq!(encode(input), encode(Input::Text(text.to_owned())), "{text}");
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
        let (long, longer) = (encode(&encoder, 700), encode(&encoder, 900));
        for (long, longer) in long.iter().zip(&longer) {
            assert_eq!(long.ids, longer.ids);
            assert!((MOST - 8..=MOST).contains(&long.ids.len()), "{}", long.ids.len());
            assert!(long.truncated_from.unwrap() > 1400 && longer.truncated_from > long.truncated_from);
        }
        assert!(encode(&encoder, 3).iter().all(|short| short.truncated_from.is_none()));
    }

    #[test]
    fn a_long_response_keeps_its_start() {
        let encoder = encoder();
        let turn = |text: String| serde_json::json!({"role": "user", "content": "One", "reference": text});
        let words = |count: usize| vec!["One"; count].join(" ");
        let encode = |reference: usize, response: usize| {
            let prompt = Message::from_json("messages", turn(words(reference))).unwrap();
            let input = Input::Messages(vec![prompt, Message::new(Role::Assistant, words(response))]);
            encoder.encode(&input, &Options::default()).items.remove(0).unwrap()
        };
        let (long, longer) = (encode(5000, 5000), encode(6000, 7000));
        assert_eq!(long.ids, longer.ids);
        assert!((8192..8220).contains(&long.ids.len()), "{}", long.ids.len());
        assert!(long.truncated_from.unwrap() > 10_000);
    }
}
