//! Parses rendered text back into messages. Trainers send text that the template of the trained model rendered. A
//! reward model with another template should render the same messages with its own.
//!
//! The parser recognises the markers of a few known templates. Text that could mean two conversations is an error. Text
//! that a template adds by itself (today's date, a default system prompt) is dropped.

mod boundary;
mod inline_results;
mod labelled;
mod prompt;
mod quoted;
mod role_tokens;

pub(crate) use self::boundary::{SplitText, split_text};
use self::inline_results::{RESULT_TOKENS, split_inline_results};
pub(crate) use self::labelled::parse_transcript;
pub(crate) use self::prompt::{PromptReading, RenderedPrompt, complete_cut_prompt, read_prompt};
pub(crate) use self::quoted::parse_one_question;
use self::role_tokens::{DEEPSEEK_USER, RoleTokenTemplate};
use crate::policy_format::PolicyTemplate;
use crate::reasoning::EMPTY_REASONING;
use crate::special_tokens::{
    END_TOKENS, find_marker, has_end_token, starts_with_markup, strip_end_tokens, strip_known_end, strip_start_tokens,
    strip_turn_end,
};
use crate::{ItemErrorKind, Message, Named, PolicyFormat, Role};

/// A template whose messages have the form `open role after_role content close`.
struct HeaderTemplate {
    name: PolicyTemplate,
    open: &'static str,
    after_role: &'static str,
    close: &'static str,
    /// Name of the assistant in this template.
    assistant: &'static str,
}

/// The role and the content of each message, or the reason why the text cannot be parsed.
type Turns<'t> = Result<Vec<(Role, &'t str)>, String>;

/// A template with a question and an answer, without special tokens.
struct PlainTemplate {
    question: &'static str,
    answer: &'static str,
}

const HEADER_TEMPLATES: [HeaderTemplate; 3] = [
    HeaderTemplate {
        name: PolicyTemplate::ChatMl,
        open: "<|im_start|>",
        after_role: "\n",
        close: "<|im_end|>",
        assistant: "assistant",
    },
    HeaderTemplate {
        name: PolicyTemplate::Llama3,
        open: "<|start_header_id|>",
        after_role: "<|end_header_id|>\n\n",
        close: "<|eot_id|>",
        assistant: "assistant",
    },
    HeaderTemplate {
        name: PolicyTemplate::Gemma,
        open: "<start_of_turn>",
        after_role: "\n",
        close: "<end_of_turn>",
        assistant: "model",
    },
];

/// Formats that trainers use without a chat template.
const PLAIN_TEMPLATES: [PlainTemplate; 2] = [
    PlainTemplate { question: "User: ", answer: "\nAssistant: " },
    PlainTemplate { question: "Human: ", answer: "\n\nAssistant: " },
];

// the markers of Mistral's templates
const INST_OPEN: &str = "[INST]";
const INST_CLOSE: &str = "[/INST]";
const SYSTEM_OPEN: &str = "[SYSTEM_PROMPT]";
const SYSTEM_CLOSE: &str = "[/SYSTEM_PROMPT]";

/// Default system prompts that templates add if there is none.
const DEFAULT_SYSTEM_PROMPTS: [&str; 3] = [
    COMMON_SYSTEM_PROMPT,
    "You are a helpful assistant.",
    "You are Qwen, created by Alibaba Cloud. You are a helpful assistant.",
];
/// A default that data sets have too.
const COMMON_SYSTEM_PROMPT: &str = "You are a helpful assistant";
/// Starts of the paragraphs that the templates of Llama and Qwen add before the system prompt.
const SYSTEM_PREFIXES: [&str; 2] = ["Cutting Knowledge Date: ", "Reasoning effort is set to "];
const LLAMA_TOOL_ROLE: &str = "ipython";
/// The token that ends a call of one of Llama's built-in tools, in place of the end of a turn.
const LLAMA_CALL_END: &str = "<|eom_id|>";

/// The texts with which Qwen, GLM and Llama declare tools in the system prompt.
const TOOL_DECLARATIONS: [&str; 2] = ["\n<tools>\n", "Environment: ipython\n"];

/// Parses rendered text. Returns the name of its template and the messages.
///
/// Spaces around the messages of Mistral's templates are dropped, because the versions of the template differ there.
/// Complete messages inside of content, with their markers, are parsed as messages: the trained model has read them as
/// such.
///
/// # Errors
/// [`ItemErrorKind::Rendered`], if no known template matches, or if the text could mean several conversations.
pub fn parse_rendered(text: &str) -> Result<(&'static str, Vec<Message>), ItemErrorKind> {
    let text = strip_start_tokens(text);
    let (name, turns) = if let Some(template) = find_header_template(text) {
        (template.name, template.parse(text))
    } else if is_mistral(text) {
        (PolicyTemplate::Mistral, parse_mistral(text))
    } else if let Some(template) = find_plain_template(text) {
        (PolicyTemplate::Plain, template.parse(text))
    } else if let Some(template) = RoleTokenTemplate::find(text) {
        (template.name, template.parse(text))
    } else {
        return Err(ItemErrorKind::Rendered("it does not start like any known chat template".to_owned()));
    };

    Ok((name.as_str(), to_messages(turns.map_err(ItemErrorKind::Rendered)?)))
}

/// True if the text is the output of a template, known or not.
pub fn is_rendered(text: &str) -> bool {
    template_marker(text).is_some() || find_plain_template(strip_start_tokens(text)).is_some()
}

/// True for a prompt in a template with special tokens, known or not, and false for one that only quotes such tokens.
pub fn has_template(prompt: &str) -> bool {
    starts_with_markup(prompt) || find_marker(prompt).is_some_and(|header| prompt.trim_end().ends_with(header))
}

/// True if a text begins a prompt in a known template. It need not reach the assistant's turn.
pub fn begins_known_prompt(text: &str) -> bool {
    let text = strip_start_tokens(text);
    let Some(template) = find_header_template(text) else {
        return find_template(text).is_some() || starts_with_label(text) || text.contains(DEEPSEEK_USER);
    };
    // Phi-4 has the tokens of ChatML, but another one after the role
    template.split_header(text).is_some()
}

/// True if a text has a question in a declared built-in format, and no turn of the assistant.
pub fn stops_in_question(text: &str, format: PolicyFormat) -> bool {
    let header = match format.template {
        Some(PolicyTemplate::Plain) => labelled::assistant_label(text),
        Some(template) if find_template(text) == Some(template) => known_header(text),
        _ => None,
    };
    header.is_some_and(|header| !text.contains(header))
}

/// True if labels such as `User:` mark a question and its answer, and no special tokens do.
pub fn has_labelled_answer(text: &str) -> bool {
    let turns = strip_start_tokens(text);
    // first, so that a prompt of a chat template is not searched for each label
    !turns.starts_with('<')
        && labelled::assistant_label(text).is_some_and(|label| text.contains(label))
        && find_marker(turns).is_none_or(has_end_token)
}

/// True if the turn before a prompt's last header lacks its end.
pub fn has_open_turn(prompt: &str) -> bool {
    find_header_template(strip_start_tokens(prompt)).is_some_and(|template| {
        prompt.rsplit_once(template.open).is_some_and(|(turns, _)| !turns.trim_end().ends_with(template.close))
    })
}

/// True for the system message of a rendered prompt in which the template has declared tools.
pub fn declares_tools(message: &Message) -> bool {
    message.is_system() && TOOL_DECLARATIONS.iter().any(|declaration| message.text().contains(declaration))
}

/// True if a prompt would not be read as one message without a guess.
pub fn looks_like_turns(prompt: &str) -> bool {
    !matches!(read_prompt(prompt, PolicyFormat::default()), Ok(PromptReading::Message))
}

/// Returns a special token of the template that has rendered a text.
pub fn template_marker(text: &str) -> Option<&str> {
    let turns = strip_start_tokens(text);
    if let Some(template) = find_header_template(turns) {
        return Some(template.open);
    }
    if is_mistral(turns) { Some(INST_OPEN) } else { find_marker(text) }
}

/// Returns the assistant's header in the known template with which a text starts.
pub fn known_header(text: &str) -> Option<&'static str> {
    Some(find_template(text)?.empty_prompt()[1])
}

/// True if a text in a known template has several turns of the assistant.
pub fn has_several_answers(text: &str) -> bool {
    known_header(text).is_some_and(|header| text.matches(header).nth(1).is_some())
}

/// True if a text has a token with which a known template starts a turn.
pub(crate) fn has_turn_start(text: &str) -> bool {
    let starts = HEADER_TEMPLATES.iter().map(|template| template.open).chain(RoleTokenTemplate::all_tokens());
    starts.chain(RESULT_TOKENS.map(|(open, _)| open)).chain([INST_OPEN]).any(|token| text.contains(token))
}

/// Returns the template with whose special tokens a text starts.
fn find_template(text: &str) -> Option<PolicyTemplate> {
    let text = strip_start_tokens(text);
    if let Some(template) = find_header_template(text) {
        return Some(template.name);
    }
    if is_mistral(text) {
        return Some(PolicyTemplate::Mistral);
    }
    Some(RoleTokenTemplate::find(text)?.name)
}

/// Returns the turns of a response that continues the assistant's header, if there are several.
pub(crate) fn parse_episode(template: PolicyTemplate, response: &str) -> Option<Vec<Message>> {
    let text = template.empty_prompt().concat() + response;
    let mut messages = match template {
        PolicyTemplate::Literal => return None,
        PolicyTemplate::Plain => labelled::parse_episode(response)?,
        _ => parse_rendered(&text).ok()?.1,
    };
    if messages.len() > 2 { Some(messages.split_off(1)) } else { None }
}

fn trim_mistral_answer(text: &str) -> &str {
    strip_separator(text).trim_end_matches(' ')
}

/// Removes the whitespace between the token of a role and its text, but not the indentation of code.
fn strip_separator(text: &str) -> &str {
    let line = text.trim_start_matches('\n');
    match line.bytes().take_while(|byte| *byte == b' ').count() {
        spaces @ 0..4 => line[spaces..].trim_start_matches(['\r', '\n']),
        // indentation is even, so a further space is the separator
        spaces => &line[spaces % 2..],
    }
}

fn find_header_template(text: &str) -> Option<&'static HeaderTemplate> {
    HEADER_TEMPLATES.iter().find(|template| text.starts_with(template.open))
}

fn find_plain_template(text: &str) -> Option<&'static PlainTemplate> {
    PLAIN_TEMPLATES.iter().find(|template| text.starts_with(template.question))
}

/// True if a text starts with the label of a turn.
fn starts_with_label(text: &str) -> bool {
    find_plain_template(text).is_some() || text.starts_with("System: ")
}

fn is_mistral(text: &str) -> bool {
    text.starts_with(INST_OPEN) || text.starts_with(SYSTEM_OPEN)
}

/// Returns the response in the rest of a text, for a policy that went on writing after the token `close`.
fn response_beyond_close<'t>(rest: &'t str, close: &str) -> Result<&'t str, String> {
    let rest = if END_TOKENS.contains(&close) { rest } else { strip_end_tokens(rest) };
    let response = rest.trim_end().strip_suffix(close).unwrap_or(rest);

    let last_token = response.trim_end().rsplit_once('<').and_then(|(_, name)| name.strip_suffix('>'));
    let is_padded =
        response.trim_end().ends_with(close) || last_token.is_some_and(|name| name.contains("pad") || name == "unk");
    if is_padded {
        return Err(format!("there is padding after {close}: remove it"));
    }
    Ok(response)
}

fn to_messages(turns: Vec<(Role, &str)>) -> Vec<Message> {
    let turns = turns.into_iter().flat_map(|(role, content)| split_inline_results(role, content));
    turns.filter_map(|(role, content)| to_message(role, content)).collect()
}

/// Creates a message; `None` if its content comes from the template.
fn to_message(role: Role, mut content: &str) -> Option<Message> {
    if role == Role::System {
        if SYSTEM_PREFIXES.iter().any(|prefix| content.starts_with(prefix)) {
            content = content.split_once("\n\n").map_or("", |(_, instructions)| instructions);
        }
        if content.is_empty() || DEFAULT_SYSTEM_PROMPTS.contains(&content) {
            return None;
        }
    }
    if role == Role::Assistant {
        content = [EMPTY_REASONING, "<think></think>"]
            .iter()
            .find_map(|block| content.strip_prefix(block))
            .unwrap_or(content);
    }
    Some(Message::new(role, content))
}

// === impl HeaderTemplate ===

impl HeaderTemplate {
    fn parse<'t>(&self, text: &'t str) -> Turns<'t> {
        let Self { open, after_role, close, .. } = *self;

        let mut turns = Vec::new();
        let mut rest = text;
        while !rest.is_empty() {
            let turn = rest.strip_prefix(open).ok_or_else(|| format!("there is text between {close} and {open}"))?;
            let (role, turn) = turn.split_once(after_role).ok_or_else(|| format!("a turn has no role after {open}"))?;
            // a response is not closed if it was truncated, or if it ends with another token
            let (content, after) = self.split_at_close(turn).unwrap_or_else(|| (strip_known_end(turn), ""));
            let role = self.parse_role(role)?;
            // a policy can write any token, and its response still needs a score
            if role != Role::Assistant && content.contains(open) {
                return Err(format!("a turn has {open} in its content"));
            }

            rest = after.strip_prefix('\n').unwrap_or(after);
            if strip_end_tokens(rest).trim().is_empty() {
                turns.push((role, content));
                break;
            }
            if role == Role::Assistant && !self.continues_conversation(rest) {
                turns.push((role, response_beyond_close(turn, close)?));
                break;
            }
            turns.push((role, content));
        }
        Ok(turns)
    }

    /// Returns the content of a turn, and the text after the token that ends it.
    fn split_at_close<'t>(&self, turn: &'t str) -> Option<(&'t str, &'t str)> {
        if let Some(next) = turn.find(self.open)
            && let Some(call) = turn[..next].strip_suffix(LLAMA_CALL_END)
        {
            return Some((call, &turn[next..]));
        }
        turn.split_once(self.close)
    }

    /// True if the text after a turn starts with another turn, or has one of the assistant.
    fn continues_conversation(&self, text: &str) -> bool {
        self.split_header(text.trim_start()).is_some()
            || text.contains(&[self.open, self.assistant, self.after_role].concat())
    }

    /// Returns the role whose header starts a text, and the text after that header.
    fn split_header<'t>(&self, text: &'t str) -> Option<(Role, &'t str)> {
        let turn = text.strip_prefix(self.open)?;
        let (role, rest) = turn.split_at(turn.find(|next: char| !next.is_ascii_alphabetic())?);
        Some((self.parse_role(role).ok()?, rest.strip_prefix(self.after_role)?))
    }

    fn parse_role(&self, name: &str) -> Result<Role, String> {
        if name == self.assistant {
            return Ok(Role::Assistant);
        }
        if name == LLAMA_TOOL_ROLE {
            return Ok(Role::Tool);
        }
        match Role::from_name(name) {
            Ok(Role::Assistant) | Err(_) => {
                Err(format!("{:?} is not a role", name.chars().take(40).collect::<String>()))
            }
            Ok(role) => Ok(role),
        }
    }
}

// === impl PlainTemplate ===

impl PlainTemplate {
    /// Parses one question and its answer. A second turn cannot be told from content, so it is refused.
    fn parse<'t>(&self, text: &'t str) -> Turns<'t> {
        let Self { question, answer } = *self;
        let Some((prompt, response)) = text[question.len()..].split_once(answer) else {
            return Err(format!("there is no {answer:?}"));
        };

        let next_question = format!("\n{question}");
        if response.contains(answer) || response.contains(&next_question) || prompt.contains(&next_question) {
            return Err(format!("{question:?} or {answer:?} is ambiguous: it may begin a turn or be part of one"));
        }
        Ok(vec![(Role::User, prompt), (Role::Assistant, strip_turn_end(response))])
    }
}

/// Parses `[INST] question [/INST] answer</s>`, with or without the spaces. A system prompt without markers is part of
/// the question.
fn parse_mistral(text: &str) -> Turns<'_> {
    let mut turns = Vec::new();
    let mut rest = text;
    if let Some(turn) = rest.strip_prefix(SYSTEM_OPEN) {
        let (system, after) = turn.split_once(SYSTEM_CLOSE).ok_or_else(|| format!("there is no {SYSTEM_CLOSE}"))?;
        turns.push((Role::System, system.trim()));
        rest = after;
    }

    while !rest.trim().is_empty() {
        let Some(turn) = strip_start_tokens(rest).strip_prefix(INST_OPEN) else {
            return Err(format!("there is text between </s> and {INST_OPEN}"));
        };
        let (question, after) = turn.split_once(INST_CLOSE).ok_or_else(|| format!("there is no {INST_CLOSE}"))?;
        let (answer, after) = match after.split_once("</s>") {
            Some((_, more)) if !more.trim().is_empty() && !more.contains(INST_OPEN) => {
                (response_beyond_close(after, "</s>")?, "")
            }
            split => split.unwrap_or((after, "")),
        };
        if answer.contains(INST_CLOSE) {
            return Err(format!("an answer has {INST_CLOSE} in its content"));
        }

        // Llama 2 has its system prompt inside the first question
        let mut question = question.trim_start();
        if let Some((system, rest)) = question.strip_prefix("<<SYS>>").and_then(|text| text.split_once("<</SYS>>")) {
            turns.push((Role::System, system.trim()));
            question = rest;
        }
        turns.extend([(Role::User, question.trim()), (Role::Assistant, trim_mistral_answer(answer))]);
        rest = after;
    }
    Ok(turns)
}

#[cfg(test)]
mod tests;
