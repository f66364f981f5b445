//! Recognises a prompt that a chat template has already rendered, so that it is not rendered a second time.
//!
//! Trainers log such prompts with the special tokens, or decode them without. In the second case only the names of the
//! roles remain: `user\n2 + 2?\nassistant\n`.

use super::labelled::{has_labels, parse_labelled_prompt};
use super::quoted::parse_quoting_prompt;
use super::{COMMON_SYSTEM_PROMPT, find_template, parse_rendered, strip_separator, to_message, trim_mistral_answer};
use crate::policy_format::PolicyTemplate;
use crate::special_tokens::{
    PADDING, find_marker, has_end_token, starts_with_markup, strip_known_end, strip_start_tokens,
};
use crate::{Guess, Guesses, ItemErrorKind, Message, Named, ParsedPrompt, Policy, PolicyFormat, PromptTools, Role};

/// The meaning of a prompt that is a text.
pub(crate) enum PromptReading {
    Turns(Vec<Message>, RenderedPrompt),
    /// One user message.
    Message,
    /// One user message, although it has markers or labels of turns.
    Unparsed,
}

/// The facts of a rendered prompt that decide how its responses are read.
#[derive(Clone)]
pub(crate) struct RenderedPrompt {
    pub(crate) text: String,
    /// The text with which it begins the assistant's turn, such as `<think>`.
    pub(crate) prefill: String,
    /// The template, if the prompt has its special tokens.
    pub(crate) template: Option<PolicyTemplate>,
    pub(crate) tools: PromptTools,
    pub(crate) guesses: Guesses,
}

/// A template as it looks without its special tokens.
struct StrippedTemplate {
    name: PolicyTemplate,
    /// The text between the content of a message and the next role.
    before_role: &'static str,
    after_role: &'static str,
    /// Name of the assistant in this template.
    assistant: &'static str,
}

const NOT_OF_POLICY: &str = "it is not a prompt of the policy's template that awaits a response: name the policy whose \
                             template the trainer uses, or give the prompt as messages; for labels such as User:, \
                             set policy_format to plain instead";

/// Number of lines in which the system text starts. Llama has its dates before it.
const MAX_SYSTEM_HEADER_LINES: usize = 6;

const STRIPPED_TEMPLATES: [StrippedTemplate; 3] = [
    StrippedTemplate { name: PolicyTemplate::Llama3, before_role: "", after_role: "\n\n", assistant: "assistant" },
    StrippedTemplate { name: PolicyTemplate::ChatMl, before_role: "\n", after_role: "\n", assistant: "assistant" },
    StrippedTemplate { name: PolicyTemplate::Gemma, before_role: "\n", after_role: "\n", assistant: "model" },
];

/// Reads a prompt. Fails if it is rendered, but not in the declared format.
pub(crate) fn read_prompt(prompt: &str, format: PolicyFormat) -> Result<PromptReading, ItemErrorKind> {
    if format.template == Some(PolicyTemplate::Literal) {
        return Ok(PromptReading::Message);
    }

    if let Some(policy) = format.policy() {
        return read_by_policy(prompt, policy);
    }

    let reading = read_known_formats(prompt, format)?;
    if format.is_declared() && !matches!(reading, PromptReading::Turns(..)) && starts_with_turns(prompt) {
        return Err(ItemErrorKind::Rendered(format!(
            "it starts like a rendered prompt, but not one of policy_format {format}: name the policy in place of a \
             format (--policy, or policy in a reward file); labels such as User: need plain, and a bare text literal"
        )));
    }
    Ok(reading)
}

/// Adds the assistant's header to a text in the policy's template that ends in its first question.
///
/// LLaMA-Factory cuts the end of a long prompt, so the policy continues the question and never answers.
pub(crate) fn complete_cut_prompt(text: &str, format: PolicyFormat) -> Option<String> {
    let policy = format.policy()?;
    let form = &policy.prompt;
    let prompt = [strip_known_end(text), &form.header].concat();
    let Ok(PromptReading::Turns(messages, _)) = read_by_policy(&prompt, policy) else { return None };

    // An answer after another header shows a wrong policy. That stays an error, or all rollouts would get the fallback.
    let may_have_answer = !form.has_marker(&form.header)
        || messages.iter().any(|message| message.role() == Role::Assistant || form.has_marker(message.text()));
    if form.starts_prompt(&prompt) && !may_have_answer { Some(prompt) } else { None }
}

fn read_by_policy(prompt: &str, policy: &Policy) -> Result<PromptReading, ItemErrorKind> {
    let form = &policy.prompt;
    let padding = PADDING.into_iter().chain(policy.response.padding.iter().map(String::as_str));
    let parsed = form.parse(prompt).or_else(|| form.parse(padding.fold(prompt, str::trim_start_matches)));
    let Some(ParsedPrompt { turns, tools, prefill }) = parsed else { return read_foreign_prompt(prompt, policy) };

    let messages: Vec<_> = turns.iter().map(|(role, text)| policy.earlier_message(*role, text, &prefill)).collect();
    let mut guesses = Guesses::default();
    for message in messages.iter().filter(|message| form.has_marker(message.text())) {
        if form.has_turn_break(message.text()) {
            return Err(ItemErrorKind::Rendered(
                "it has a turn of an unknown role: give the prompt as messages".to_owned(),
            ));
        }
        guesses.insert(Guess::PromptTurns);
    }
    if tools == PromptTools::Notation {
        guesses.insert(Guess::PromptTools);
    }

    let rendered =
        RenderedPrompt { text: prompt.to_owned(), prefill: prefill.into_owned(), template: None, tools, guesses };
    Ok(PromptReading::Turns(messages, rendered))
}

/// Reads a text that the policy's template has not rendered.
fn read_foreign_prompt(prompt: &str, policy: &Policy) -> Result<PromptReading, ItemErrorKind> {
    // LLaMA-Factory has templates of its own: its `llama3` lacks the dated system turn that Llama 3.1 always writes
    if policy.prompt.starts_prompt(prompt)
        && prompt.ends_with(&policy.prompt.header)
        && let reading @ PromptReading::Turns(..) = read_known_formats(prompt, PolicyFormat::default())?
    {
        return Ok(reading);
    }

    let has_start_token = strip_start_tokens(prompt) != prompt.trim_start();
    if policy.prompt.starts_prompt(prompt) || starts_with_turns(prompt) || (has_start_token && has_labels(prompt)) {
        return Err(ItemErrorKind::Rendered(NOT_OF_POLICY.to_owned()));
    }

    // a trainer may have decoded it without its special tokens
    Ok(match read_known_formats(prompt, PolicyFormat::default())? {
        PromptReading::Message if prompt.contains(&policy.prompt.header) => PromptReading::Unparsed,
        reading => reading,
    })
}

/// True for a rendered prompt, and false for a text that quotes markers or labels.
fn starts_with_turns(prompt: &str) -> bool {
    starts_with_markup(prompt) || parse_labelled_prompt(strip_start_tokens(prompt), false).is_some()
}

fn read_known_formats(prompt: &str, format: PolicyFormat) -> Result<PromptReading, ItemErrorKind> {
    let text = strip_start_tokens(prompt);
    let template = find_template(text);
    let is_allowed = |found| format.template.is_none_or(|declared| declared == found);
    let messages = if let Some(found) = template {
        if !is_allowed(found) {
            let found = found.as_str();
            return Err(ItemErrorKind::Rendered(format!("it starts like {found}, but policy_format is {format}")));
        }
        parse_open_prompt(text)
    } else if format.template != Some(PolicyTemplate::Plain) && find_marker(prompt).is_some() && !has_only_labels(text)
    {
        None
    } else if let Some(stripped) = STRIPPED_TEMPLATES.iter().find(|stripped| stripped.matches(text)) {
        if is_allowed(stripped.name) { stripped.parse(text) } else { None }
    } else if has_labels(text) {
        if is_allowed(PolicyTemplate::Plain) { parse_labelled_prompt(text, format.is_declared()) } else { None }
    } else if has_joined_roles(text) {
        None
    } else {
        return Ok(PromptReading::Message);
    };

    let Some(mut messages) = messages else { return Ok(PromptReading::Unparsed) };
    let open_turn = messages.pop_if(|last| last.role() == Role::Assistant);
    let prefill = open_turn.as_ref().map(Message::text).unwrap_or_default().to_owned();
    let is_certain = format.is_declared() && !is_ambiguous(text, &messages);
    let guesses = if is_certain { Guesses::default() } else { Guess::PromptTurns.into() };
    Ok(PromptReading::Turns(
        messages,
        RenderedPrompt { text: prompt.to_owned(), prefill, template, tools: PromptTools::None, guesses },
    ))
}

/// True if labels mark the turns, and tokens only end them: `Human: Hi<|im_end|>\nAssistant:`.
fn has_only_labels(text: &str) -> bool {
    find_marker(text).is_none_or(has_end_token) && parse_labelled_prompt(text, false).is_some()
}

/// True if a user may have written what is read as the template's: lines with roles, or a common system prompt.
fn is_ambiguous(text: &str, messages: &[Message]) -> bool {
    let has_role_lines = messages.len() > 2 && STRIPPED_TEMPLATES.iter().any(|stripped| stripped.matches(text));
    let has_common_system =
        text.lines().take(MAX_SYSTEM_HEADER_LINES).any(|line| line.starts_with(COMMON_SYSTEM_PROMPT));
    has_role_lines || (has_common_system && !messages.iter().any(|turn| turn.text().contains(COMMON_SYSTEM_PROMPT)))
}

/// Returns the messages of a text with special tokens, unless it ends with a complete turn of the assistant.
fn parse_open_prompt(text: &str) -> Option<Vec<Message>> {
    let messages = parse_rendered(text).ok().map(|(_, messages)| messages).or_else(|| parse_quoting_prompt(text))?;
    let is_answered = messages.last()?.role() == Role::Assistant && strip_known_end(text) != text;
    if is_answered { None } else { Some(messages) }
}

/// True for what remains of a template that has only special tokens around its roles: `user2 + 2?assistant`.
fn has_joined_roles(text: &str) -> bool {
    let Some(turns) = text.strip_suffix("assistant") else { return false };
    (turns.starts_with("system") || turns.starts_with("user")) && !turns.ends_with(' ')
}

// === impl RenderedPrompt ===

impl RenderedPrompt {
    /// Returns the content of the assistant's turn for a response without its end token.
    pub(crate) fn complete_turn(&self, response: &str, format: PolicyFormat) -> String {
        let turn = [&self.prefill, response].concat();
        let content = match self.template {
            // the variants of these templates differ in their whitespace
            Some(PolicyTemplate::Mistral) if !format.is_declared() => trim_mistral_answer(&turn),
            Some(PolicyTemplate::DeepSeek | PolicyTemplate::Glm | PolicyTemplate::Phi3) if !format.is_declared() => {
                strip_separator(&turn)
            }
            // the space after a label or `[/INST]` belongs to the template
            _ if self.prefill.is_empty() && self.text.ends_with([':', ']']) => turn.strip_prefix(' ').unwrap_or(&turn),
            _ => return turn,
        };
        content.to_owned()
    }
}

// === impl StrippedTemplate ===

impl StrippedTemplate {
    /// True if the text starts with a role, and the assistant has a turn in it.
    fn matches(&self, text: &str) -> bool {
        self.split_first_role(text).is_some() && text.contains(&self.marker(self.assistant))
    }

    /// Returns the text that starts any turn but the first.
    fn marker(&self, role: &str) -> String {
        [self.before_role, role, self.after_role].concat()
    }

    /// Returns the role of the first turn, and the text after it.
    fn split_first_role<'t>(&self, text: &'t str) -> Option<(Role, &'t str)> {
        let after = |role: Role| text.strip_prefix(role.as_str())?.strip_prefix(self.after_role);
        [Role::System, Role::User].into_iter().find_map(|role| Some((role, after(role)?)))
    }

    /// Splits the text into turns. Content can look like a marker, so the roles must come in the usual order.
    fn parse(&self, text: &str) -> Option<Vec<Message>> {
        let markers = [(Role::User, self.marker("user")), (Role::Assistant, self.marker(self.assistant))];
        let next_turn = |text: &str| {
            let found = markers.iter().filter_map(|(role, marker)| Some((*role, text.find(marker)?, marker.len())));
            found.min_by_key(|(_, position, _)| *position)
        };

        let mut turns = Vec::new();
        let (mut role, mut rest) = self.split_first_role(text)?;
        while let Some((next_role, position, marker_bytes)) = next_turn(rest) {
            let expected_role = if role == Role::User { Role::Assistant } else { Role::User };
            if next_role != expected_role {
                return None;
            }
            turns.extend(to_message(role, &rest[..position]));
            role = next_role;
            rest = &rest[position + marker_bytes..];
        }

        turns.extend(to_message(role, rest));
        if role == Role::Assistant { Some(turns) } else { None }
    }
}
