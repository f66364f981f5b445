//! Fits a rollout to a template that lacks some of its [features](crate::feature).
//!
//! Such a rollout becomes a dialogue of plain texts. Any other rollout stays as it is.

use conversation::{CallNotation, Message, Role, SystemMessage};

use crate::feature::{Feature, Features, features_of};
use crate::system::{self, SEPARATOR};

/// A conversation that a template can show.
pub(crate) struct Fitted {
    pub(crate) messages: Vec<Message>,
    /// True if more has changed than `system_message` asks for.
    pub(crate) is_rewritten: bool,
}

/// Fits a conversation to a template that lacks these features.
pub(crate) fn fit(mut messages: Vec<Message>, lacking: Features, system_message: SystemMessage) -> Fitted {
    let lacks = |messages: &[Message], features: Features| !(features_of(messages) & lacking & features).is_empty();

    let mut is_rewritten = false;
    for message in messages.iter_mut().filter(|message| has_foreign_calls(message)) {
        *message = message.clone().with_calls(Vec::new());
        is_rewritten = true;
    }

    if lacking.contains(Feature::System) && has_empty_system(&messages) {
        messages.remove(0);
    }
    // this comes early, because it changes which messages are neighbours
    if system_message != SystemMessage::Refuse && lacks(&messages, Feature::of_system()) {
        let mut alternatives = system::alternatives(&messages, system_message).into_iter();
        messages = alternatives.find(|alternative| !lacks(alternative, Feature::of_system())).unwrap_or(messages);
    }

    if lacks(&messages, Features::all() - Feature::System.into()) {
        messages = with_accepted_roles(with_tools_as_text(messages), lacking);
        is_rewritten = true;
    }
    Fitted { messages, is_rewritten }
}

/// True if the first message is a system message without text. Nothing is lost without it.
pub(crate) fn has_empty_system(messages: &[Message]) -> bool {
    messages.first().is_some_and(|first| first.is_system() && first.text().is_empty())
}

/// True for the calls of a simulated user, as in tau2-bench. Templates leave them out, or show them as the assistant's.
pub(crate) fn has_foreign_calls(message: &Message) -> bool {
    message.role() != Role::Assistant && !message.calls().is_empty()
}

/// Writes calls at the end of their turn, and the results of each turn as one message of the user.
fn with_tools_as_text(messages: Vec<Message>) -> Vec<Message> {
    let notation = CallNotation::standard();

    let mut dialogue: Vec<Message> = Vec::with_capacity(messages.len());
    let mut follows_result = false;
    for mut message in messages {
        let is_result = message.role() == Role::Tool;
        if is_result {
            let text = format!("<tool_response>\n{}\n</tool_response>", message.text());
            message = message.with_role(Role::User).with_text(text);
        } else if !message.calls().is_empty() {
            message.append("\n", Message::new(message.role(), notation.write(message.calls())));
            message = message.with_calls(Vec::new());
        }

        match dialogue.last_mut() {
            Some(results) if is_result && follows_result => results.append("\n", message),
            _ => dialogue.push(message),
        }
        follows_result = is_result;
    }
    dialogue
}

/// Gives the user the turns whose roles the template refuses, and joins the neighbours that it refuses.
fn with_accepted_roles(messages: Vec<Message>, lacking: Features) -> Vec<Message> {
    let last_answer = messages.iter().rposition(|message| message.role() == Role::Assistant);
    let prompt_start = messages.iter().take_while(|message| message.is_system()).count();
    let needs_alternation = lacking.contains(Feature::RepeatedUser) || lacking.contains(Feature::RepeatedAssistant);

    let mut dialogue: Vec<Message> = Vec::with_capacity(messages.len());
    for (index, mut message) in messages.into_iter().enumerate() {
        // a reranker reads one query and one answer, and a policy can forge a system message
        let is_history = lacking.contains(Feature::SecondAnswer) && Some(index) != last_answer;
        let is_late_system = lacking.contains(Feature::LateSystem) && message.is_system();
        if index >= prompt_start && (is_history || is_late_system) {
            message = message.with_role(Role::User);
        }
        if index == prompt_start && message.role() == Role::Assistant && lacking.contains(Feature::Greeting) {
            dialogue.push(Message::new(Role::User, ""));
        }

        match dialogue.last_mut() {
            Some(last) if needs_alternation && last.role() == message.role() => last.append(SEPARATOR, message),
            _ => dialogue.push(message),
        }
    }
    dialogue
}
