//! The features of conversations that some chat templates refuse or leave out.

use conversation::{Message, NameSet, Named, Role};
use serde_json::json;

/// A property of a message in its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Feature {
    System,
    SecondAnswer,
    LateSystem,
    Greeting,
    RepeatedUser,
    RepeatedAssistant,
    Call,
    IncompleteCall,
    ParallelCalls,
    Result,
    TextBesideCall,
    CallWithoutId,
    ResultWithoutCall,
    UserAfterResult,
}

pub(crate) type Features = NameSet<Feature>;

/// Mistral's template wants an id of nine characters.
const SAMPLE_ID: &str = "a1b2c3d4e";

impl Named for Feature {
    // the sample of a feature has no feature that comes later
    const NAMES: &[(Self, &str)] = &[
        (Self::System, "a system message"),
        (Self::SecondAnswer, "a second answer"),
        (Self::LateSystem, "a system message after the start"),
        (Self::Greeting, "an answer before any question"),
        (Self::RepeatedUser, "a second user message in a row"),
        (Self::RepeatedAssistant, "a second assistant message in a row"),
        (Self::Call, "a tool call"),
        (Self::IncompleteCall, "a tool call without arguments"),
        (Self::ParallelCalls, "parallel tool calls"),
        (Self::Result, "a tool's result"),
        (Self::TextBesideCall, "text beside a tool call"),
        (Self::CallWithoutId, "a tool call without an id"),
        (Self::ResultWithoutCall, "a tool's result without a call"),
        (Self::UserAfterResult, "a user message after a tool's result"),
    ];
}

impl Feature {
    /// Returns the features about which the option `system_message` decides.
    pub(crate) fn of_system() -> Features {
        Features::from_iter([Self::System, Self::LateSystem])
    }

    /// Returns the shortest conversation that has the feature.
    pub(crate) fn sample(self) -> Vec<Message> {
        let [system, user, answer, bare_result] =
            [Role::System, Role::User, Role::Assistant, Role::Tool].map(|role| json!({"role": role, "content": "a"}));
        let function = json!({"name": "f", "arguments": {"x": "a"}});
        let call = json!({"id": SAMPLE_ID, "type": "function", "function": function});
        let calling = json!({"role": "assistant", "tool_calls": [call]});
        let result = json!({"role": "tool", "content": "a", "name": "f", "tool_call_id": SAMPLE_ID});

        let messages = match self {
            Self::System => json!([system, user, answer]),
            Self::SecondAnswer => json!([user, answer, user, answer]),
            Self::LateSystem => json!([user, answer, system, user, answer]),
            Self::Greeting => json!([answer, user, answer]),
            Self::RepeatedUser => json!([user, user, answer]),
            Self::RepeatedAssistant => json!([user, answer, answer]),
            Self::Call => json!([user, calling]),
            Self::IncompleteCall => {
                json!([user, {"role": "assistant", "tool_calls": [{"id": SAMPLE_ID, "name": "f"}]}])
            }
            Self::ParallelCalls => json!([user, {"role": "assistant", "tool_calls": [call, call]}]),
            Self::Result => json!([user, calling, result, answer]),
            // gpt-oss shows the text only until an answer follows
            Self::TextBesideCall => {
                json!([user, {"role": "assistant", "content": "a", "tool_calls": [call]}, result, answer])
            }
            Self::CallWithoutId => json!([user, {"role": "assistant", "tool_calls": [function]}, bare_result, answer]),
            Self::ResultWithoutCall => json!([user, answer, bare_result, answer]),
            Self::UserAfterResult => json!([user, calling, result, user, answer]),
        };
        Message::list_from_json("sample", messages).unwrap_or_default()
    }
}

/// Returns the features of each message of a conversation.
pub(crate) fn features_by_message<'a>(
    messages: impl IntoIterator<Item = &'a Message>,
) -> impl Iterator<Item = Features> {
    let mut previous = None;
    let mut has_question = false;
    let mut has_answer = false;
    messages.into_iter().map(move |message| {
        let mut features = of_calls(message) | Features::from_iter(of_order(previous, message));
        if message.role() == Role::Assistant && has_answer {
            features.insert(Feature::SecondAnswer);
        } else if message.role() == Role::Assistant && !has_question {
            features.insert(Feature::Greeting);
        }

        previous = Some(message);
        has_question |= message.role() == Role::User;
        has_answer |= message.role() == Role::Assistant;
        features
    })
}

/// Returns the features of a whole conversation.
pub(crate) fn features_of<'a>(messages: impl IntoIterator<Item = &'a Message>) -> Features {
    features_by_message(messages).collect()
}

fn of_order(previous: Option<&Message>, message: &Message) -> Option<Feature> {
    Some(match (previous.map(Message::role), message.role()) {
        (None, _) if message.is_system() => Feature::System,
        _ if message.is_system() => Feature::LateSystem,
        (Some(Role::User), Role::User) => Feature::RepeatedUser,
        (Some(Role::Assistant), Role::Assistant) => Feature::RepeatedAssistant,
        (Some(Role::Tool), Role::User) => Feature::UserAfterResult,
        (Some(Role::Tool), Role::Tool) => return None,
        (_, Role::Tool) if previous.is_some_and(|caller| !caller.calls().is_empty()) => Feature::Result,
        (_, Role::Tool) => Feature::ResultWithoutCall,
        _ => return None,
    })
}

fn of_calls(message: &Message) -> Features {
    let calls = message.calls();
    if calls.is_empty() {
        return Features::default();
    }

    let mut features = Features::from(Feature::Call);
    if calls.iter().any(|call| call["function"]["arguments"].is_null()) {
        features.insert(Feature::IncompleteCall);
    }
    if calls.len() > 1 {
        features.insert(Feature::ParallelCalls);
    }
    if !message.text().trim().is_empty() {
        features.insert(Feature::TextBesideCall);
    }
    if calls.iter().any(|call| call["id"].is_null()) {
        features.insert(Feature::CallWithoutId);
    }
    features
}
