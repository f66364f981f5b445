//! Shows the rollouts with which a reward checks itself.

use std::fmt;

use anyhow::Result;
use conversation::{Message, MessageOptions};
use prompt::{Encoder, Options};
use serde::Serialize;
use serde_json::Value;

/// A rollout of the policy, and its reading.
#[derive(Debug, Serialize)]
pub(super) struct RolloutDescription {
    name: &'static str,
    prompt: &'static str,
    response: &'static str,
    messages: Value,
    /// The text that a reward model gets. A judge quotes the messages.
    text: Option<String>,
}

/// Checks and describes the rollouts of the options' policy, if they have one. A judge has no `encoder`.
pub(super) fn describe(encoder: Option<&Encoder>, messages: MessageOptions) -> Result<Vec<RolloutDescription>> {
    if let Some(encoder) = encoder {
        policy::check_reward(encoder, messages)?;
    }

    let options = Options { messages, ..Options::default() };
    let mut descriptions = Vec::new();
    for rollout in messages.reading().format.policy().into_iter().flat_map(|policy| &policy.rollouts) {
        let input = policy::read_rollout(rollout, messages)?;
        descriptions.push(RolloutDescription {
            name: rollout.name,
            prompt: &rollout.prompt,
            response: &rollout.response,
            messages: input.conversation(0).into_iter().map(Message::into_fields).collect(),
            text: encoder.and_then(|encoder| encoder.render(&input, &options).pop()).transpose()?,
        });
    }
    Ok(descriptions)
}

impl fmt::Display for RolloutDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "rollout          {}", self.name)?;
        writeln!(f, "  prompt         {:?}", self.prompt)?;
        writeln!(f, "  response       {:?}", self.response)?;
        match &self.text {
            Some(text) => writeln!(f, "  scored as      {text:?}"),
            None => writeln!(f, "  messages       {}", self.messages),
        }
    }
}
