//! Inputs to score, and the size of their texts.

use std::iter;
use std::sync::Arc;

use conversation::{Content, Input, ItemError, Message, ReadOptions, Unread};
use judge::Rubric;
use prompt::Steps;
use reward::ResponseNumber;

use super::size::{CONVERSATION_BYTES, check_json_size};
use crate::problem::Problem;
use crate::row_rules::to_messages;
use crate::tokenizers::MEMORY_LIMIT;

/// A conversation or a group of conversations, or an error if it cannot be parsed.
#[derive(Clone)]
pub(crate) struct ScoreInput {
    /// Number of conversations, and so of answers.
    pub(crate) conversations: usize,
    pub(super) texts: TextSizes,
    /// Memory of its parsed tool calls, tools and other JSON.
    pub(super) json_bytes: usize,
    /// The parts of a reward share it.
    pub(crate) content: Result<Arc<Input>, ItemError>,
    /// Positions at which its scores are also read, instead of those of the call.
    pub(super) steps: Steps,
    /// The criteria by which a judge scores it, instead of those of the judge's file.
    pub(super) rubric: Option<Arc<Rubric>>,
    /// True if its text is any text for a judge, and not a rendered conversation.
    pub(super) is_state: bool,
    /// The token ids whose logits are read, in a call for labels.
    pub(super) labels: Arc<[u32]>,
    /// The parts of its row that are not in `content`.
    pub(super) unread: Unread,
    pub(super) members: Option<Arc<MemberFields>>,
    /// The index of its first conversation in the numbers of `members`.
    pub(super) first_conversation: usize,
}

/// The fields of a row that the parts of a reward read.
pub(super) struct MemberFields {
    pub(super) part_rubrics: Vec<MemberRubric>,
    pub(super) check_rubrics: Vec<MemberRubric>,
    /// The numbers in each column, one for each valid conversation.
    pub(super) numbers: Vec<(String, Vec<ResponseNumber>)>,
}

/// The model of a part or of a check, by its index among the reward's models of that kind.
#[derive(Clone, Copy)]
pub(super) enum RewardMember {
    Part(usize),
    Check(usize),
}

type MemberRubric = Result<Option<Arc<Rubric>>, ItemError>;

/// The sizes of an input's texts in bytes. A single conversation counts as one response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TextSizes {
    /// The part that all conversations have: the prompt of a group, tools and documents.
    pub(super) prompt: usize,
    pub(super) all_responses: usize,
    pub(super) longest_response: usize,
}

/// Typical bytes that a template adds to a message. Without them, thousands of empty messages would cost nothing.
const TURN_MARKER_BYTES: usize = 32;

// === impl ScoreInput ===

impl ScoreInput {
    /// Creates an input with this number of conversations.
    pub(crate) fn new(conversations: usize, content: Result<Input, ItemError>) -> Self {
        let json_bytes = content.as_ref().map_or(0, json_bytes);
        if let Err(error) = check_json_size(json_bytes) {
            return Self::new(conversations, Err(error));
        }

        Self {
            conversations,
            json_bytes,
            texts: content.as_ref().map(TextSizes::new).unwrap_or_default(),
            content: content.map(Arc::new),
            steps: Steps::None,
            rubric: None,
            is_state: false,
            labels: Arc::default(),
            unread: Unread::default(),
            members: None,
            first_conversation: 0,
        }
    }

    /// Creates an input that was parsed without an error.
    pub(crate) fn valid(content: Input) -> Self {
        Self::new(content.conversation_count(), Ok(content))
    }

    /// Creates an input of any text, about which a judge answers the questions of a rubric.
    pub(crate) fn state(text: String, rubric: Rubric) -> Self {
        Self { rubric: Some(Arc::new(rubric)), is_state: true, ..Self::valid(Input::text(text)) }
    }

    /// Returns it as the model of a part or of a check gets it.
    pub(super) fn for_member(&self, member: RewardMember) -> Self {
        match self.member_rubric(member) {
            Ok(rubric) => Self { rubric: rubric.cloned(), members: None, steps: Steps::None, ..self.clone() },
            Err(error) => Self::new(self.conversations, Err(error.clone())),
        }
    }

    pub(super) fn member_rubric(&self, member: RewardMember) -> Result<Option<&Arc<Rubric>>, &ItemError> {
        let Some(fields) = &self.members else { return Ok(None) };
        let rubric = match member {
            RewardMember::Part(index) => &fields.part_rubrics[index],
            RewardMember::Check(index) => &fields.check_rubrics[index],
        };
        rubric.as_ref().map(Option::as_ref)
    }

    /// Returns the number that the caller has sent for one of its conversations.
    pub(super) fn number(&self, column: &str, conversation: usize) -> &ResponseNumber {
        let found = self.members.iter().flat_map(|fields| &fields.numbers).find(|(name, _)| name == column);
        found
            .and_then(|(_, numbers)| numbers.get(self.first_conversation + conversation))
            .unwrap_or(&ResponseNumber::Absent)
    }

    /// Returns it with messages in place of a rendered text. Token ids become an error with this reason.
    pub(super) fn to_messages(&self, options: ReadOptions, reason: &str) -> Self {
        let Some(content) = self.content.iter().find_map(|input| to_messages(input, options, reason)) else {
            return self.clone();
        };
        let Self { content, texts, json_bytes, .. } = Self::new(self.conversations, content);
        Self { content, texts, json_bytes, ..self.clone() }
    }

    /// Sets the parts of its row that are not in its conversations.
    pub(crate) fn with_unread(self, unread: Unread) -> Self {
        Self { unread, ..self }
    }

    /// Sets the token ids whose logits a call for labels reads.
    pub(crate) fn with_labels(self, labels: Arc<[u32]>) -> Self {
        Self { labels, ..self }
    }

    /// Reads scores after these numbers of tokens as well, if there are any.
    pub(crate) fn with_step_positions(self, positions: Vec<u32>) -> Self {
        let steps = if positions.is_empty() { Steps::None } else { Steps::At(positions.into()) };
        Self { steps, ..self }
    }

    /// Returns an error if a call has more conversations than fit into memory. Call it before parsing them.
    pub(crate) fn check_memory(conversations: usize) -> Result<(), Problem> {
        let min_bytes = conversations.saturating_mul(CONVERSATION_BYTES);
        if min_bytes > MEMORY_LIMIT { Err(Problem::too_large(min_bytes)) } else { Ok(()) }
    }

    /// Returns the memory of its texts or token ids, in all readings.
    pub(super) fn stored_bytes(&self) -> usize {
        let readings = iter::successors(self.content.as_deref().ok(), |input| input.fallback.as_deref());
        readings.map(TextSizes::new).map(|sizes| sizes.prompt + sizes.all_responses).sum()
    }

    /// Returns the number of token ids that the caller has sent in place of a text.
    pub(super) fn given_token_ids(&self) -> usize {
        match self.content.as_deref() {
            Ok(Input { content: Content::TokenIds(ids), .. }) => ids.len(),
            _ => 0,
        }
    }

    /// Returns true if there is nothing to tokenize.
    pub(super) fn is_tokenized(&self) -> bool {
        matches!(self.content.as_deref(), Ok(Input { content: Content::TokenIds(_), .. }) | Err(_))
    }
}

// === impl TextSizes ===

impl TextSizes {
    fn new(input: &Input) -> Self {
        let sizes = match &input.content {
            Content::Messages(messages) => Self::single(message_bytes(messages)),
            Content::Text(text) => Self::single(text.len()),
            Content::TokenIds(ids) => Self::single(size_of_val(ids.as_slice())),
            Content::Group { prompt, responses } => Self {
                prompt: message_bytes(prompt),
                all_responses: responses.iter().map(String::len).sum(),
                longest_response: responses.iter().map(String::len).max().unwrap_or_default(),
            },
        };

        // either reading may be the one that is rendered
        let fallback = input.fallback.as_deref().map(Self::new).unwrap_or_default();
        Self {
            prompt: fallback.prompt.max(sizes.prompt + input.variables.bytes() + input.start.prefill.len()),
            all_responses: fallback.all_responses.max(sizes.all_responses),
            longest_response: fallback.longest_response.max(sizes.longest_response),
        }
    }

    fn single(bytes: usize) -> Self {
        Self { prompt: 0, all_responses: bytes, longest_response: bytes }
    }
}

/// Returns the memory of the lists and objects in an input's messages and variables.
fn json_bytes(input: &Input) -> usize {
    let messages = match &input.content {
        Content::Messages(messages) | Content::Group { prompt: messages, .. } => &messages[..],
        Content::Text(_) | Content::TokenIds(_) => &[],
    };
    let fields = messages.iter().flat_map(|message| message.fields().values());
    fields.chain(input.variables.values().values()).map(value_bytes).sum()
}

fn value_bytes(value: &serde_json::Value) -> usize {
    if value.is_array() || value.is_object() { proto::estimate_json_bytes(value.to_string().as_bytes()) } else { 0 }
}

/// Returns the size of messages when they are rendered.
fn message_bytes(messages: &[Message]) -> usize {
    messages.iter().map(|message| message.bytes() + TURN_MARKER_BYTES).sum()
}

#[cfg(test)]
mod tests;
