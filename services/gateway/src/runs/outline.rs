//! Reduces conversations to what the statistics need: hashes that identify them and their prompts, and the length of
//! their responses. A response has the same outline in a group, in a list of messages, and in rendered text.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use conversation::{Content, Input, Message, PolicyFormat, parse_rendered};

use super::statistics::{Outline, PromptSplit};

/// Returns the outline of each conversation of an input.
pub(crate) fn outlines(input: &Input, format: PolicyFormat) -> Vec<Outline> {
    let outlines = outline_content(input.without_guessed_turns(), format);
    let Some(variables) = input.variables() else { return outlines };

    let variables_hash = hash(&variables.to_fields());
    outlines.into_iter().map(|outline| mix_into_prompt(outline, variables_hash)).collect()
}

fn outline_content(input: &Input, format: PolicyFormat) -> Vec<Outline> {
    match &input.content {
        Content::Group { prompt, responses } => outline_rollouts(input, format, prompt, responses),
        Content::Messages(messages) => match messages.split_last() {
            // a plain answer has the hash that it has in a group
            Some((last, earlier)) if last.fields().len() == 2 => {
                outline_rollouts(input, format, earlier, &[last.text()])
            }
            _ => outline_rollouts(input, format, messages, &[""]),
        },
        Content::Text(text) => {
            let parsed = parse_rendered(text).map(|(_, messages)| Input::messages(messages));
            let outline = parsed.ok().and_then(|parsed| outline_content(&parsed, format).pop());
            vec![outline.unwrap_or_else(|| Outline { conversation_hash: hash(text), split: None })]
        }
        Content::TokenIds(ids) => vec![Outline { conversation_hash: hash(ids), split: None }],
    }
}

/// Outlines conversations that consist of the `shared` messages and one of the `last_texts`.
fn outline_rollouts(input: &Input, format: PolicyFormat, shared: &[Message], last_texts: &[impl Hash]) -> Vec<Outline> {
    let mut rollouts = (0..last_texts.len()).map_while(|index| input.rollout(index, format)).peekable();
    let Some(first) = rollouts.peek() else { return Vec::new() };
    let prompt_hash = hash_messages(first.prompt);
    let turns_hash = hash_messages(&shared[first.prompt.len()..]);

    let outlines = rollouts.zip(last_texts).map(|(rollout, text)| Outline {
        conversation_hash: hash(&(prompt_hash, turns_hash, text)),
        split: Some(PromptSplit { prompt_hash, response_characters: rollout.length() }),
    });
    outlines.collect()
}

/// Makes a hash part of the prompt, so that the same messages with other tools are another prompt.
fn mix_into_prompt(outline: Outline, part: u64) -> Outline {
    Outline {
        conversation_hash: hash(&(outline.conversation_hash, part)),
        split: outline.split.map(|split| PromptSplit { prompt_hash: hash(&(split.prompt_hash, part)), ..split }),
    }
}

fn hash_messages(messages: &[Message]) -> u64 {
    hash(&messages.iter().map(Message::fields).collect::<Vec<_>>())
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
