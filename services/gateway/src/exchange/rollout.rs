//! Reads the text of OpenRLHF, slime or LLaMA-Factory as the model card would read its conversation, unless the reward
//! or the address chooses a [`Template`]. The prompt decides, so that no response can choose its reading or end a run.
//!
//! | the prompt | the text |
//! |---|---|
//! | is in the model's own template | keeps its tokens, and gets the template's ending |
//! | is in another known template, or is plain | is parsed into messages |
//! | was cut before the assistant's turn | lacks an answer |
//! | is in an unknown template, or cannot be told from the response | is an error |

use conversation::{
    Content, Guess, Input, ItemError, ItemErrorKind, ReadOptions, SystemMessage, TOOLS, begins_known_prompt,
    declares_tools, has_open_turn, has_template, split_rollout, unread_error,
};
use prompt::Encoder;

use super::template::Template;
use crate::scoring::CallOptions;

/// Reads a rollout, and returns the template that it gets. `prompt` is the whole prompt, if the trainer has sent it, and
/// `asked` is the template of the address.
pub(super) fn read_rollout(
    input: &mut Input,
    prompt: Option<&str>,
    asked: Option<Template>,
    options: &CallOptions,
) -> Result<Template, ItemError> {
    let encoder = &options.reward().first_model().encoder;
    let reading = options.messages().reading();
    match (asked, &input.content) {
        (Some(Template::Own), Content::Text(text)) if encoder.own_template().is_some() => {
            *input = parse_rollout(text, prompt, reading)?;
        }
        _ => asked.unwrap_or(Template::Given).apply(input, prompt, options)?,
    }
    let (None, Content::Text(text)) = (asked, &input.content) else { return Ok(asked.unwrap_or(Template::Given)) };

    if encoder.is_trained_on_ids() {
        return Err(ItemErrorKind::NoEncoderInput.into());
    }
    let Some(own) = encoder.own_template() else {
        let Some(parsed) = parse_without_template(text, prompt, options) else { return Ok(Template::Given) };
        *input = parsed;
        return Ok(Template::Own);
    };

    let prompt = prompt.filter(|prompt| !prompt.is_empty());
    let split = if prompt.is_some() { split_rollout(text, prompt) } else { own.split(text) };
    if let Some((prompt, response)) = split
        && is_own_prompt(prompt, encoder)
    {
        let mut completed = own.complete(prompt, response, reading)?;
        completed.add_guesses(input.guesses_of(0));
        completed.start.prompt_bytes = input.start.prompt_bytes.and(completed.start.prompt_bytes);
        *input = completed;
        return Ok(Template::Given);
    }

    // after a cut prompt, the response may write the assistant's header
    let is_whole = |found: &str| prompt.is_some() || !has_open_turn(found);
    match split_rollout(text, prompt) {
        Some((found, _)) if is_whole(found) => *input = parse_rollout(text, prompt, reading.with_whole_responses())?,
        // LLaMA-Factory cuts the end of a long prompt, and never retries
        _ if begins_known_prompt(text) || own.begins(text) => input.start.lacks_answer = true,
        _ => return Err(unknown_template()),
    }
    if !input.has_messages() {
        return Ok(Template::Given);
    }

    // the tools stand in the system prompt, and go with it
    let drops_tools = options.messages().system_message == Some(SystemMessage::Drop);
    if !drops_tools && !encoder.shows_tools() && input.conversation(0).iter().any(declares_tools) {
        return Err(unread_error(TOOLS));
    }
    Ok(Template::Own)
}

/// True if a prompt is in the model's own template.
fn is_own_prompt(prompt: &str, encoder: &Encoder) -> bool {
    // the messages may quote the markers of another template, or the other way round
    encoder
        .own_template()
        .is_some_and(|own| own.has_rendered(prompt) && (own.begins(prompt) || encoder.foreign_marker(prompt).is_none()))
}

/// Returns the messages of a text. Fails if the model would read the markup of its prompt as the words of a message.
fn parse_rollout(text: &str, prompt: Option<&str>, reading: ReadOptions) -> Result<Input, ItemError> {
    let parsed = Input::from_rendered(text, prompt, reading)?;
    if !split_rollout(text, prompt).is_some_and(|(prompt, _)| has_template(prompt)) {
        return Ok(parsed);
    }
    without_prompt_text(parsed).ok_or_else(unknown_template)
}

/// Returns the messages of a text with foreign markers, if a model without a chat template can read them.
fn parse_without_template(text: &str, prompt: Option<&str>, options: &CallOptions) -> Option<Input> {
    let encoder = &options.reward().first_model().encoder;
    encoder.foreign_marker(prompt.filter(|prompt| !prompt.is_empty() && text.starts_with(prompt)).unwrap_or(text))?;

    let messages = options.messages();
    let parsed =
        without_prompt_text(Input::from_rendered(text, prompt, messages.reading().with_whole_responses()).ok()?)?;
    encoder.can_render(&parsed, &prompt::Options { messages, ..prompt::Options::default() }).then_some(parsed)
}

/// Removes the readings that have a whole rendered prompt in one message.
fn without_prompt_text(mut input: Input) -> Option<Input> {
    input.fallback = input.fallback.and_then(|fallback| without_prompt_text(*fallback)).map(Box::new);
    if input.guesses_of(0).contains(Guess::PromptText) { None } else { Some(input) }
}

fn unknown_template() -> ItemError {
    let reason = "it has no chat template that Assay knows: name the policy (--policy, or policy in a reward file), or add \
                  template=given to the address if the model was trained on such texts";
    ItemErrorKind::Rendered(reason.to_owned()).into()
}
