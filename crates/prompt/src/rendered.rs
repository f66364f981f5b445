//! Parses rendered text back into messages. Trainers send text that the template of the trained model rendered. A
//! reward model with another template should render the same messages with its own.
//!
//! The parser recognises the markers of a few known templates. Text that could mean two conversations is an error. Text
//! that a template adds by itself (today's date, a default system prompt) is dropped.

use crate::{ItemErrorKind, Message, Role};

/// A template whose messages have the form `open role named content close`.
struct HeaderTemplate {
    name: &'static str,
    open: &'static str,
    named: &'static str,
    close: &'static str,
    /// Name of the assistant in this template.
    assistant: &'static str,
}

/// A template with a question and an answer, without special tokens.
struct PlainTemplate {
    question: &'static str,
    answer: &'static str,
}

const HEADER_TEMPLATES: [HeaderTemplate; 3] = [
    HeaderTemplate { name: "chatml", open: "<|im_start|>", named: "\n", close: "<|im_end|>", assistant: "assistant" },
    HeaderTemplate {
        name: "llama-3",
        open: "<|start_header_id|>",
        named: "<|end_header_id|>\n\n",
        close: "<|eot_id|>",
        assistant: "assistant",
    },
    HeaderTemplate { name: "gemma", open: "<start_of_turn>", named: "\n", close: "<end_of_turn>", assistant: "model" },
];

/// Formats that trainers use without a chat template.
const PLAIN_TEMPLATES: [PlainTemplate; 2] = [
    PlainTemplate { question: "User: ", answer: "\nAssistant: " },
    PlainTemplate { question: "Human: ", answer: "\n\nAssistant: " },
];

const INST: (&str, &str) = ("[INST]", "[/INST]");
const SYSTEM: (&str, &str) = ("[SYSTEM_PROMPT]", "[/SYSTEM_PROMPT]");
/// Tokens that can precede the first message, and tokens that can follow the last.
const START_TOKENS: [&str; 3] = ["<bos>", "<s>", "<|begin_of_text|>"];
const END_TOKENS: [&str; 4] = ["<eos>", "</s>", "<|end_of_text|>", "<|endoftext|>"];
/// Default system prompts that templates add if there is none.
const DEFAULT_SYSTEM_PROMPTS: [&str; 2] =
    ["You are a helpful assistant.", "You are Qwen, created by Alibaba Cloud. You are a helpful assistant."];
/// Start of the text that Llama's templates add before the system prompt. It ends with an empty line.
const LLAMA_SYSTEM_PREFIX: &str = "Cutting Knowledge Date: ";
/// Text that Qwen's templates add before an answer without reasoning.
const EMPTY_REASONING: &str = "<think>\n\n</think>\n\n";

/// Parses rendered text. Returns the name of its template and the messages.
///
/// Whitespace around the messages of Mistral's templates is dropped, because the versions of the template differ there.
/// Complete messages inside of content, with their markers, are parsed as messages: the trained model has read them as
/// such.
///
/// # Errors
/// [`ItemErrorKind::Rendered`], if no known template matches, or if the text could mean several conversations.
pub fn parse_rendered(text: &str) -> Result<(&'static str, Vec<Message>), ItemErrorKind> {
    let text = strip_start_tokens(text);
    let (name, turns) = if let Some(template) = HEADER_TEMPLATES.iter().find(|template| text.starts_with(template.open))
    {
        (template.name, template.turns(text))
    } else if text.starts_with(INST.0) || text.starts_with(SYSTEM.0) {
        ("mistral", mistral(text))
    } else if let Some(template) = PLAIN_TEMPLATES.iter().find(|template| text.starts_with(template.question)) {
        ("plain", template.turns(text))
    } else {
        return Err(ItemErrorKind::Rendered("it does not start like any known chat template".to_owned()));
    };
    let messages =
        turns.map_err(ItemErrorKind::Rendered)?.into_iter().filter_map(|(role, content)| message(role, content));
    Ok((name, messages.collect()))
}

/// True if the text starts like the output of a known template.
pub fn is_rendered(text: &str) -> bool {
    let (text, marks) = (strip_start_tokens(text), [INST.0, SYSTEM.0]);
    let marks =
        HEADER_TEMPLATES.iter().map(|it| it.open).chain(PLAIN_TEMPLATES.iter().map(|it| it.question)).chain(marks);
    marks.into_iter().any(|mark| text.starts_with(mark))
}

fn strip_start_tokens(text: &str) -> &str {
    let mut text = text.trim_start();
    while let Some(rest) = START_TOKENS.iter().find_map(|mark| text.strip_prefix(mark)) {
        text = rest.trim_start();
    }
    text
}

/// Removes the tokens that a tokenizer or trainer appended to the last message.
fn strip_end_tokens(mut text: &str) -> &str {
    while let Some(rest) = END_TOKENS.iter().find_map(|mark| text.trim_end().strip_suffix(mark)) {
        text = rest;
    }
    text
}

/// Creates a message; `None` if its content comes from the template.
fn message(role: Role, mut content: &str) -> Option<Message> {
    if role == Role::System {
        if content.starts_with(LLAMA_SYSTEM_PREFIX) {
            content = content.split_once("\n\n").map_or("", |(_, said)| said);
        }
        if content.is_empty() || DEFAULT_SYSTEM_PROMPTS.contains(&content) {
            return None;
        }
    }
    if role == Role::Assistant {
        content = content.strip_prefix(EMPTY_REASONING).unwrap_or(content);
    }
    Some(Message::new(role, content))
}

type Turns<'t> = Result<Vec<(Role, &'t str)>, String>;

// === impl HeaderTemplate ===

impl HeaderTemplate {
    fn turns<'t>(&self, text: &'t str) -> Turns<'t> {
        let Self { open, named, close, .. } = *self;
        let (mut rest, mut turns) = (text, Vec::new());
        while !rest.is_empty() {
            let turn = rest.strip_prefix(open).ok_or_else(|| format!("there is text between {close} and {open}"))?;
            let (role, turn) = turn.split_once(named).ok_or_else(|| format!("a turn has no role after {open}"))?;
            let (content, after) = match turn.split_once(close) {
                Some((content, after)) => (content, after),
                // the response was truncated
                None => (strip_end_tokens(turn), ""),
            };
            if content.contains(open) {
                return Err(format!("a turn has {open} in its content"));
            }
            turns.push((self.role(role)?, content));
            rest = after.strip_prefix('\n').unwrap_or(after);
            if strip_end_tokens(rest).trim().is_empty() {
                break;
            }
        }
        Ok(turns)
    }

    fn role(&self, name: &str) -> Result<Role, String> {
        if name == self.assistant {
            return Ok(Role::Assistant);
        }
        match Role::named(name) {
            Ok(Role::Assistant) | Err(_) => {
                Err(format!("{:?} is not a role", name.chars().take(40).collect::<String>()))
            }
            Ok(role) => Ok(role),
        }
    }
}

// === impl PlainTemplate ===

impl PlainTemplate {
    fn turns<'t>(&self, text: &'t str) -> Turns<'t> {
        let Self { question, answer } = *self;
        let (asked, said) =
            text[question.len()..].split_once(answer).ok_or_else(|| format!("there is no {answer:?}"))?;
        let again = format!("\n{question}");
        if said.contains(answer) || said.contains(&again) || asked.contains(&again) {
            return Err(format!("{question:?} or {answer:?} is ambiguous: it may begin a turn or be part of one"));
        }
        Ok(vec![(Role::User, asked), (Role::Assistant, strip_end_tokens(said))])
    }
}

/// Parses `[INST] question [/INST] answer</s>`, with or without the spaces. A system prompt without markers is part of
/// the question.
fn mistral(text: &str) -> Turns<'_> {
    let (mut rest, mut turns) = (text, Vec::new());
    if let Some(system) = rest.strip_prefix(SYSTEM.0) {
        let (system, after) = system.split_once(SYSTEM.1).ok_or_else(|| format!("there is no {}", SYSTEM.1))?;
        turns.push((Role::System, system.trim()));
        rest = after;
    }
    while !rest.trim().is_empty() {
        let question = rest.trim_start().strip_prefix(INST.0);
        let question = question.ok_or_else(|| format!("there is text between </s> and {}", INST.0))?;
        let (question, after) = question.split_once(INST.1).ok_or_else(|| format!("there is no {}", INST.1))?;
        let (answer, after) = after.split_once("</s>").unwrap_or((after, ""));
        if [question, answer].iter().any(|turn| turn.contains(INST.0) || turn.contains(INST.1)) {
            return Err(format!("a turn has {} or {} in its content", INST.0, INST.1));
        }
        turns.extend([(Role::User, question.trim()), (Role::Assistant, answer.trim())]);
        rest = after;
    }
    Ok(turns)
}

#[cfg(test)]
mod tests;
