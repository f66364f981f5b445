//! Encodes each conversation as one sequence, of which the model's head returns a score, features or labels.

use std::borrow::Cow;
use std::ops::Range;

use conversation::{Content, Guess, Guesses, Input, ItemError, ItemErrorKind};
use dispatch::Item;
use prompt::{Batch, Encoded, Steps};
use protocol::ReadoutKind;

use super::context::{EncodeContext, EncodedInput, TokenizedText, UnscoredItem};
use crate::scoring::answer::Answer;
use crate::scoring::input::ScoreInput;
use crate::scoring::readout::{ReadPlan, check_labels};
use crate::scoring::saturating_u32;
use crate::scoring::size::{
    CONVERSATION_BYTES, InputSize, MAX_RENDERED_BYTES, QUESTION_BYTES, STEP_BYTES, TOKEN_BYTES,
};
use crate::scoring::slot::{AnswerSlot, PendingAnswer};

/// Conversations of an input that are rendered together. Each has a copy of the prompt until they become an item.
struct Portion<'a> {
    content: Cow<'a, Input>,
    conversations: Range<usize>,
}

/// Returns the size of the work for an input.
pub(super) fn size(input: &ScoreInput, call_steps: &Steps) -> InputSize {
    let (step_bytes, bytes_per_token) = match steps(input, call_steps) {
        Steps::None => (0, TOKEN_BYTES),
        Steps::At(positions) => (positions.len() * STEP_BYTES, TOKEN_BYTES),
        Steps::After(_) => (0, TOKEN_BYTES + STEP_BYTES),
    };

    let texts = input.texts;
    InputSize {
        text_bytes: input.conversations * texts.prompt + texts.all_responses,
        longest_text_bytes: if input.is_tokenized() { 0 } else { texts.prompt + texts.longest_response },
        json_bytes: input.json_bytes,
        min_result_bytes: input.conversations * (answer_bytes(input) + step_bytes),
        bytes_per_token,
    }
}

fn answer_bytes(input: &ScoreInput) -> usize {
    if input.labels.is_empty() { CONVERSATION_BYTES } else { QUESTION_BYTES }
}

fn steps<'a>(input: &'a ScoreInput, call_steps: &'a Steps) -> &'a Steps {
    if input.steps == Steps::None { call_steps } else { &input.steps }
}

/// Returns the conversations of an input, unless it is invalid.
pub(super) fn content(input: &ScoreInput) -> Result<&Input, ItemError> {
    input.content.as_deref().map_err(Clone::clone)
}

/// Turns the conversations of an input into work.
pub(super) fn encode(context: &EncodeContext<'_>, input: &ScoreInput) -> Result<EncodedInput, ItemError> {
    let content = content(input)?;
    if context.kind == ReadoutKind::Labels {
        check_labels(&input.labels, context.vocab)?;
    }
    if !context.can_read_steps && *steps(input, context.steps) != Steps::None {
        return Err(ItemErrorKind::StepsAtEngine.into());
    }
    context.meter.add(input.conversations * answer_bytes(input))?;

    let mut answers = Vec::with_capacity(input.conversations);
    let mut work = Vec::with_capacity(1);
    while answers.len() < input.conversations {
        let portion = Portion::new(input, content, answers.len());
        let batch = portion.encode(context);

        let mut plans = Vec::new();
        for (conversation, result) in portion.conversations.zip(&batch.items) {
            answers.push(match result {
                Ok(encoded) => match plan_readout(context, input, encoded) {
                    Ok(plan) => {
                        context.meter.add(plan.readout.positions.len() * STEP_BYTES)?;
                        plans.push((conversation, plan));
                        pending_answer(encoded, context.kind)
                    }
                    Err(error) => context.refuse(&error).into(),
                },
                Err(error) => AnswerSlot::from(Answer {
                    guesses: doubts_about_length(context, content, conversation, error),
                    ..context.refuse(error)
                }),
            });
        }
        if !plans.is_empty() {
            work.push(unscored_item(context, plans, batch.prompt_tokens)?);
        }
    }
    Ok(EncodedInput { answers, work, tally: None })
}

fn pending_answer(encoded: &Encoded, kind: ReadoutKind) -> AnswerSlot {
    // a language model can continue any text
    let guesses =
        if kind == ReadoutKind::Labels { encoded.guesses - Guess::NoTemplate.into() } else { encoded.guesses };
    AnswerSlot::Pending(PendingAnswer {
        tokens: saturating_u32(encoded.ids.len()),
        truncated_from: saturating_u32(encoded.truncated_from.unwrap_or_default()),
        unread: encoded.unread,
        guesses,
    })
}

/// Returns the guesses for a conversation that is too long. Text that counts as the policy's may be its environment's.
fn doubts_about_length(context: &EncodeContext<'_>, content: &Input, index: usize, error: &ItemError) -> Guesses {
    if !matches!(error.kind, ItemErrorKind::TooLong { .. }) {
        return Guesses::default();
    }
    let reading = context.encoding.messages.reading();
    let parsed = content.parse_text(reading);
    let content = parsed.as_ref().unwrap_or(content);

    let notes =
        context.encoder.notes(content, index, content.rollout(index, reading.format).as_ref(), &context.encoding);
    let mut guesses = notes.map(|notes| notes.guesses).unwrap_or_default();
    if content.has_guessed_start() {
        guesses.insert(Guess::ResponseStart);
    }
    guesses
}

/// Makes one item of conversations, each with the index of its answer.
fn unscored_item(
    context: &EncodeContext<'_>,
    plans: Vec<(usize, ReadPlan<'_>)>,
    prompt_tokens: usize,
) -> Result<UnscoredItem, ItemError> {
    let places = plans.iter().map(|(index, plan)| context.place(*index, plan)).collect();
    let (sequences, readouts): (Vec<_>, Vec<_>) = plans.into_iter().map(|(_, plan)| (plan.ids, plan.readout)).unzip();
    let item = Item::new(&sequences, prompt_tokens).with_readouts(readouts);

    context.meter.add(item.stored_tokens() * TOKEN_BYTES)?;
    Ok(UnscoredItem { item, places })
}

fn plan_readout<'a>(
    context: &EncodeContext<'_>,
    input: &ScoreInput,
    encoded: &'a Encoded,
) -> Result<ReadPlan<'a>, ItemError> {
    if context.kind == ReadoutKind::Labels {
        return Ok(ReadPlan::for_labels(&encoded.ids, &input.labels));
    }
    ReadPlan::new(context.encoder, &encoded.ids, steps(input, context.steps), context.kind)
}

/// Renders and tokenizes each conversation of an input.
pub(super) fn tokenize(context: &EncodeContext<'_>, input: &ScoreInput) -> Result<Vec<TokenizedText>, ItemError> {
    let content = content(input)?;

    let mut conversations = Vec::with_capacity(input.conversations);
    while conversations.len() < input.conversations {
        let portion = Portion::new(input, content, conversations.len());
        let mut texts =
            context.encoder.render_while(&portion.content, &context.encoding, context.is_wanted).into_iter();

        for result in &portion.encode(context).items {
            let text = texts.next().and_then(Result::ok).unwrap_or_default();
            // a copy does not keep the memory of truncated ids
            let encoded = result.clone().map_err(|error| context.problem(&error));
            let conversation = TokenizedText::new(context, text, encoded);
            context.meter.add(conversation.memory())?;
            conversations.push(conversation);
        }
    }
    Ok(conversations)
}

// === impl Portion ===

impl<'a> Portion<'a> {
    /// Takes as many conversations from `start` on as are rendered at a time, and at least one.
    fn new(input: &ScoreInput, content: &'a Input, start: usize) -> Self {
        let whole = Self { content: Cow::Borrowed(content), conversations: 0..input.conversations };
        let Content::Group { responses, .. } = &content.content else { return whole };

        let mut end = start;
        let mut bytes = 0;
        for response in &responses[start..] {
            bytes += input.texts.prompt + response.len();
            if bytes > MAX_RENDERED_BYTES && end > start {
                break;
            }
            end += 1;
        }
        if end - start == responses.len() {
            return whole;
        }

        Self { content: Cow::Owned(content.select(&Vec::from_iter(start..end))), conversations: start..end }
    }

    /// Returns one result for each conversation. Errors name a response by its index in the whole input.
    fn encode(&self, context: &EncodeContext<'_>) -> Batch {
        let mut batch = context.encoder.encode_while(&self.content, &context.encoding, context.is_wanted);
        for (conversation, result) in self.conversations.clone().zip(&mut batch.items) {
            if let Err(error) = result {
                error.path.renumber_response(conversation);
            }
        }

        // an error in the prompt of a group is reported once, for all of its conversations
        let error = match batch.items.last() {
            Some(Err(error)) => error.clone(),
            _ => ItemErrorKind::EmptyConversation.into(),
        };
        batch.items.resize(self.conversations.len(), Err(error));
        batch
    }
}
