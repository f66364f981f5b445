//! Reduces conversations to what the statistics need: hashes that identify them and their prompts, and the length of
//! their responses. A response has the same outline in a group, in a list of messages, and in rendered text.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use conversation::{Content, Input, Message, Role, parse_rendered};
use serde_json::Value;

use super::statistics::{Outline, PromptSplit};

/// The fields of a message that a policy writes besides its content.
const OTHER_RESPONSE_FIELDS: [&str; 2] = ["reasoning_content", "tool_calls"];

/// Returns the outline of each conversation of an input.
pub(crate) fn outlines(input: &Input) -> Vec<Outline> {
    let outlines = outline_content(&input.content);
    let Some(variables) = input.variables() else { return outlines };

    let variables_hash = hash(&variables.to_fields());
    outlines.into_iter().map(|outline| mix_into_prompt(outline, variables_hash)).collect()
}

fn outline_content(content: &Content) -> Vec<Outline> {
    match content {
        Content::Group { prompt, responses } => {
            let prompt_hash = hash_prompt(prompt);
            responses.iter().map(|response| outline_response(prompt_hash, response)).collect()
        }
        Content::Messages(messages) => outline_messages(messages).into_iter().collect(),
        Content::Text(text) => {
            let outline = parse_rendered(text).ok().and_then(|(_, messages)| outline_messages(&messages));
            vec![outline.unwrap_or_else(|| Outline { conversation_hash: hash(text), split: None })]
        }
        Content::TokenIds(ids) => vec![Outline { conversation_hash: hash(ids), split: None }],
    }
}

/// Makes a hash part of the prompt, so that the same messages with other tools are another prompt.
fn mix_into_prompt(outline: Outline, part: u64) -> Outline {
    Outline {
        conversation_hash: hash(&(outline.conversation_hash, part)),
        split: outline.split.map(|split| PromptSplit { prompt_hash: hash(&(split.prompt_hash, part)), ..split }),
    }
}

/// Returns None unless the last message is the assistant's.
fn outline_messages(messages: &[Message]) -> Option<Outline> {
    let (last, prompt) = messages.split_last().filter(|(last, _)| last.role() == Role::Assistant)?;

    let mut response = last.text().to_owned();
    for value in OTHER_RESPONSE_FIELDS.iter().filter_map(|name| last.fields().get(*name)) {
        match value {
            Value::String(text) => response.push_str(text),
            other => response.push_str(&other.to_string()),
        }
    }
    Some(outline_response(hash_prompt(prompt), &response))
}

fn outline_response(prompt_hash: u64, response: &str) -> Outline {
    Outline {
        conversation_hash: hash(&(prompt_hash, response)),
        split: Some(PromptSplit { prompt_hash, response_characters: response.chars().count() }),
    }
}

fn hash_prompt(prompt: &[Message]) -> u64 {
    hash(&prompt.iter().map(Message::fields).collect::<Vec<_>>())
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
