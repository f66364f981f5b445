//! Checks that honest rollouts reach a reward model as their messages.

use conversation::{Input, ItemError, ItemErrorKind, Message, MessageOptions, PolicyFormat, SampleRollout};
use prompt::{Encoder, Options};

use crate::error::Error;

/// Checks that a reward model gets the tokens of the plain messages for each rollout of the options' policy, if they
/// have one.
///
/// # Errors
/// If the options refuse a rollout, or change its tokens.
pub fn check_reward(encoder: &Encoder, options: MessageOptions) -> Result<(), Error> {
    let Some(policy) = options.reading().format.policy() else { return Ok(()) };
    let plain = MessageOptions { reasoning: options.reasoning, ..MessageOptions::default() };

    for rollout in &policy.rollouts {
        let expected = encode(encoder, &Input::messages(rollout.messages.clone()), plain);
        match encode(encoder, &read_rollout(rollout, options)?, options) {
            Ok(ids) if expected.as_ref() == Ok(&ids) => {}
            Ok(_) => return Err(Error::OtherTokens(rollout.name)),
            // only the prompt can ask a policy to mark its steps
            Err(ItemError { kind: ItemErrorKind::NoStep(_), .. }) => {}
            Err(error) => return Err(Error::Refused(rollout.name, error.kind)),
        }
    }
    Ok(())
}

/// Reads a rollout as the route of a trainer does.
///
/// # Errors
/// If its prompt cannot be parsed.
pub fn read_rollout(rollout: &SampleRollout, options: MessageOptions) -> Result<Input, Error> {
    let text = [rollout.prompt.as_str(), &rollout.response].concat();
    Input::from_rendered(&text, Some(&rollout.prompt), options.reading())
        .map_err(|error| Error::Refused(rollout.name, error.kind))
}

pub(crate) fn check_messages(rollout: &SampleRollout, format: PolicyFormat) -> Result<(), Error> {
    let options = MessageOptions { policy_format: Some(format), ..MessageOptions::default() };
    let found = read_rollout(rollout, options)?.conversation(0);
    if found == rollout.messages {
        return Ok(());
    }
    Err(Error::Misread { rollout: rollout.name, found: texts(&found), expected: texts(&rollout.messages) })
}

fn texts(messages: &[Message]) -> Vec<String> {
    messages.iter().map(|message| message.text().to_owned()).collect()
}

fn encode(encoder: &Encoder, input: &Input, messages: MessageOptions) -> Result<Vec<u32>, ItemError> {
    let mut batch = encoder.encode(input, &Options { messages, ..Options::default() });
    Ok(batch.items.pop().ok_or(ItemErrorKind::EmptyConversation)??.ids)
}
