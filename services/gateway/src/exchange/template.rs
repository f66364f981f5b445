//! Texts that a trainer has rendered with the policy's template: they are scored as they are, or rendered again.

use std::mem;

use conversation::{
    Content, Guess, Input, ItemError, MessageOptions, SystemMessage, find_response, has_several_answers,
};
use prompt::Layout;
use serde::Deserialize;

use crate::scoring::{CallOptions, Model};

/// The template for texts that a trainer has already rendered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Template {
    /// Keep the text as it is.
    Given,
    /// Parse the text into messages, and render them with the model's own template.
    Own,
}

impl Template {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Given => "given",
            Self::Own => "own",
        }
    }

    /// Reads an input that is a text or bare messages. `prompt` is the start of a text, if the trainer has sent that apart.
    pub(super) fn apply(self, input: &mut Input, prompt: Option<&str>, options: &CallOptions) -> Result<(), ItemError> {
        if let Content::Messages(messages) = &mut input.content
            && input.start.messages.is_none()
        {
            let read = Input::from_messages(mem::take(messages), options.messages().reading());
            input.add_guesses(read.guesses_of(0));
            input.content = read.content;
        }

        let Content::Text(text) = &input.content else { return Ok(()) };
        input.start.prompt_bytes = prompt.filter(|prompt| text.starts_with(prompt)).map(str::len);
        if self == Self::Own && input.variables.is_empty() {
            *input = Input::from_rendered(text, prompt, options.messages().reading())?;
        } else if let Some(response) = prompt.and_then(|prompt| find_response(text, prompt))
            && options.reward().first_model().encoder.has_control_token(response, &[])
        {
            input.add_guesses(Guess::ControlToken.into());
        } else if need_own_template(options.messages()) && has_several_answers(text) {
            // the gateway's defaults do not reach this text, so a policy may have forged its turns
            input.add_guesses(Guess::ResponseStart.into());
        }
        Ok(())
    }
}

/// True for options that have no effect on a text that is scored as it is.
pub(super) fn need_own_template(options: MessageOptions) -> bool {
    options.is_strict() || options.reading().format.is_declared() || options.system_message == Some(SystemMessage::Omit)
}

/// True if a model of the reward is set to read the messages as one text, or only the last of them.
pub(super) fn reads_plain_text(options: &CallOptions) -> bool {
    options.reward().models().iter().any(|model| matches!(model.encoder.layout(), Layout::Joined | Layout::Response))
}

/// Returns a warning if a text has the markers of a template that the model does not know.
pub(super) fn warn_of_foreign_text(model: &Model, inputs: &[Input]) -> Option<String> {
    let marker = inputs.iter().find_map(|input| match &input.content {
        Content::Text(text) => model.encoder.foreign_marker(text),
        _ => None,
    })?;
    let warning = format!(
        "a text starts with {marker}, which the model does not know, so its score means little: add template=own to \
         the address"
    );
    Some(warning)
}
