//! Reads the text of OpenRLHF, slime or LLaMA-Factory as the model card would read its conversation, unless the reward
//! or the address chooses a [`Template`]. The prompt decides, so that no response can choose its [`Reading`] or end a run.

use conversation::{
    Content, Guess, Input, ItemError, ItemErrorKind, Message, ReadOptions, Role, SystemMessage, TOOLS,
    begins_known_prompt, declares_tools, has_labelled_answer, has_open_turn, has_template, known_header,
    replace_markers, split_rollout, stops_in_question, unread_error,
};
use prompt::{Encoder, OwnTemplate};

use super::template::Template;
use crate::scoring::CallOptions;

/// Minimum number of tokens of a text whose prompt a trainer has cut. No usable `cutoff_len` is lower.
const MIN_CUT_TOKENS: usize = 64;
/// A text of this size has enough tokens, so they need no counting.
const MIN_UNCOUNTED_BYTES: usize = 1024;

/// The way in which a model with a chat template reads a text.
enum Reading<'a> {
    /// The prompt is in the model's own template. The text keeps its tokens, and gets the template's ending.
    Own { template: &'a OwnTemplate, prompt: &'a str, response: &'a str },
    /// The prompt is in another template, or is plain. The text is parsed into messages.
    Foreign,
    /// LLaMA-Factory has cut the prompt before the assistant's turn, so the text lacks an answer.
    Cut,
    /// The response cannot be told from the prompt, which is an error.
    Unknown,
}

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
    match choose_reading(text, prompt, own, encoder) {
        Reading::Own { template, prompt, response } => {
            let mut completed = template.complete(prompt, response, reading)?;
            completed.add_guesses(input.guesses_of(0));
            completed.start.prompt_bytes = input.start.prompt_bytes.and(completed.start.prompt_bytes);
            *input = completed;
        }
        Reading::Foreign => {
            *input = parse_rollout(text, prompt, reading.with_whole_responses())?;
            check_tools(input, options)?;
            return Ok(Template::Own);
        }
        Reading::Cut => input.start.lacks_answer = true,
        Reading::Unknown => return Err(unknown_template(text)),
    }
    Ok(Template::Given)
}

/// Returns a question without an answer, if LLaMA-Factory has cut a prompt in the format that `policy_format` declares.
pub(super) fn read_cut_prompt(input: &Input, options: &CallOptions) -> Option<Input> {
    let Content::Text(text) = &input.content else { return None };
    let encoder = &options.reward().first_model().encoder;
    if !stops_in_question(text, options.messages().reading().format) || !is_long_enough_to_cut(text, encoder) {
        return None;
    }

    let mut unanswered = Input::group(vec![Message::new(Role::User, text)], vec![String::new()]);
    unanswered.start.lacks_answer = true;
    Some(unanswered)
}

/// True for a rollout that was read as a cut prompt.
pub(super) fn is_cut(input: &Input) -> bool {
    input.start.lacks_answer && !input.start.is_completed
}

fn choose_reading<'a>(text: &'a str, prompt: Option<&'a str>, own: &'a OwnTemplate, encoder: &Encoder) -> Reading<'a> {
    let split = if prompt.is_some() { split_rollout(text, prompt) } else { own.split(text) };
    if let Some((prompt, response)) = split
        && is_own_prompt(prompt, own, encoder)
    {
        return Reading::Own { template: own, prompt, response };
    }

    // after a cut prompt, the response may write the assistant's header
    if split_rollout(text, prompt).is_some_and(|(found, _)| prompt.is_some() || !has_open_turn(found)) {
        return Reading::Foreign;
    }
    // `User: Hi\nFalcon: Hello` begins like a known prompt too
    if (begins_known_prompt(text) || own.begins(text)) && is_long_enough_to_cut(text, encoder) {
        return Reading::Cut;
    }
    Reading::Unknown
}

fn is_long_enough_to_cut(text: &str, encoder: &Encoder) -> bool {
    // each marker is a single token for the policy, and so is a digit
    let count = || encoder.encode_as_written(&replace_markers(text, "0"), MIN_CUT_TOKENS, &|| true);
    text.len() >= MIN_UNCOUNTED_BYTES || count().is_ok_and(|ids| ids.len() >= MIN_CUT_TOKENS)
}

/// Refuses the tools that a prompt declares, if the model would read them as the words of a system message.
fn check_tools(input: &Input, options: &CallOptions) -> Result<(), ItemError> {
    // the tools stand in the system prompt, and go with it
    let drops_tools = options.messages().system_message == Some(SystemMessage::Drop);
    let shows_tools = options.reward().first_model().encoder.shows_tools();
    if !drops_tools && !shows_tools && input.conversation(0).iter().any(declares_tools) {
        return Err(unread_error(TOOLS));
    }
    Ok(())
}

/// True if a prompt is in the model's own template.
fn is_own_prompt(prompt: &str, own: &OwnTemplate, encoder: &Encoder) -> bool {
    // the messages may quote the markers of another template, or the other way round
    let is_foreign = || encoder.foreign_marker(known_header(prompt).unwrap_or(prompt)).is_some();
    let is_plain = || own.has_closed_answer(prompt) && !has_template(prompt);
    own.has_rendered(prompt) && (own.begins(prompt) || !(is_foreign() || is_plain()))
}

/// Returns the messages of a text. Fails if the model would read the markup of its prompt as the words of a message.
fn parse_rollout(text: &str, prompt: Option<&str>, reading: ReadOptions) -> Result<Input, ItemError> {
    let parsed = Input::from_rendered(text, prompt, reading)?;
    if !split_rollout(text, prompt).is_some_and(|(prompt, _)| has_template(prompt)) {
        return Ok(parsed);
    }
    without_prompt_text(parsed).ok_or_else(|| unknown_template(text))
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

fn unknown_template(text: &str) -> ItemError {
    // LLaMA-Factory's `alpaca` and `vicuna` are the trainer's templates, so the policy's name would not help
    let remedy = if has_labelled_answer(text) {
        "add policy_format=plain to the address, since labels such as User: mark its turns"
    } else {
        "name the policy (--policy, or policy in a reward file)"
    };
    let reason = format!(
        "it has no chat template that Assay knows: {remedy}, or add template=given to the address if the model was \
         trained on such texts"
    );
    ItemErrorKind::Rendered(reason).into()
}
