//! Checks that honest rollouts reach a reward model as their messages.

use conversation::{
    Input, ItemError, ItemErrorKind, Message, MessageOptions, PolicyFormat, Role, SampleRollout, TextKind, UnreadAction,
};
use prompt::{Encoded, Encoder, Options};

use crate::error::Error;

/// Checks that a reward model gets the tokens of the plain messages for each rollout of the options' policy, if they
/// have one.
///
/// # Errors
/// If the options refuse a rollout, or change its tokens.
pub fn check_reward(encoder: &Encoder, options: MessageOptions) -> Result<(), Error> {
    let Some(policy) = options.reading().format.policy() else { return Ok(()) };
    let plain = MessageOptions { reasoning: options.reasoning, ..MessageOptions::default() };
    let refuses_unread = options.unread == Some(UnreadAction::Refuse);

    for rollout in &policy.rollouts {
        let expected = encode(encoder, &Input::messages(rollout.messages.clone()), plain);
        match encode(encoder, &read_rollout(rollout, options)?, options) {
            // a call lets unread reasoning pass, so only this check finds a template that never shows it
            Ok(Encoded { unread, .. }) if refuses_unread && unread.contains(TextKind::Reasoning) => {
                return Err(Error::Refused(rollout.name, ItemErrorKind::Unread(unread)));
            }
            Ok(Encoded { ids, .. }) if expected.as_ref().is_ok_and(|expected| expected.ids == ids) => {}
            Ok(_) => return Err(Error::OtherTokens(rollout.name)),
            // only the prompt can ask a policy to mark its steps
            Err(ItemError { kind: ItemErrorKind::NoStep(_), .. }) => {}
            Err(error) => return Err(Error::Refused(rollout.name, error.kind)),
        }
    }
    Ok(())
}

/// Returns a warning if the options refuse a response with several blocks of reasoning. Not every policy writes those.
pub fn warn_of_refusals(encoder: &Encoder, options: MessageOptions) -> Option<&'static str> {
    let response = "<think>Look it up.</think>I search.<think>It says 8.</think>It is 8.";
    let input = Input::group(vec![Message::new(Role::User, "What is 12 - 4?")], vec![response.to_owned()]);
    let error = encode(encoder, &input, options).err()?;
    matches!(error.kind, ItemErrorKind::Unread(_)).then_some(
        "the reward model's template hides text before a later <think> block, so such a response gets no score: \
         set unread to warn, which scores the response and counts it",
    )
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

fn encode(encoder: &Encoder, input: &Input, messages: MessageOptions) -> Result<Encoded, ItemError> {
    let mut batch = encoder.encode(input, &Options { messages, ..Options::default() });
    batch.items.pop().ok_or(ItemErrorKind::EmptyConversation)?
}
