//! The readings that come from the words of a row, and not from its caller. Each is named in the result.

use std::sync::atomic::AtomicU32;

use crate::{NameSet, Named};

/// A reading that may not be the intended one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guess {
    /// A prompt with the markers or labels of turns is one user message.
    PromptText,
    /// The tools that a rendered prompt declares are left out.
    PromptTools,
    /// A rendered text is read as it is, although the model does not know its template.
    ForeignTemplate,
    /// A text of prompt and response has several places at which the response may start.
    ResponseStart,
    /// A response is split into turns.
    ResponseTurns,
    /// A special token of the model in a response acts as that token.
    ControlToken,
    /// A response that looks like turns or messages is one text.
    ResponseText,
    /// An answer keeps markup of the policy that cannot be removed safely.
    ResponseMarkup,
    /// A message of the prompt is itself a rendered prompt.
    PromptMarkup,
    /// A tool call stays text in the policy's notation, or its result stays in the policy's turn.
    CallText,
    /// Reasoning is dropped from a text with other tags than those around one leading block.
    Reasoning,
    /// A text without tags is an answer, although its prompt may have opened reasoning.
    OpenReasoning,
    /// The lines of a rubric are separate criteria.
    RubricLines,
    /// A number in a criterion may be its weight or a part of its text.
    RubricWeights,
    /// A rubric whose numbers may describe a scale is one criterion.
    RubricLevels,
    /// A string is read as the JSON of messages.
    JsonMessages,
    /// A prompt is split into turns.
    PromptTurns,
    /// A response loses an end token.
    EndToken,
    /// A judge's critique has not ended with a verdict, so the labels are read after an appended marker.
    AppendedMarker,
    /// A response seems to have kept a judge from comparing it, so these comparisons count as lost.
    Forfeit,
}

/// The guesses behind one conversation.
pub type Guesses = NameSet<Guess>;

/// Logs one warning for each kind of guess.
#[derive(Debug, Default)]
pub struct GuessLog(AtomicU32);

impl Named for Guess {
    // the most doubtful come first, because a message has advice only for one
    const NAMES: &[(Self, &str)] = &[
        (Self::PromptText, "prompt_text"),
        (Self::PromptTools, "prompt_tools"),
        (Self::ForeignTemplate, "foreign_template"),
        (Self::ResponseStart, "response_start"),
        (Self::ResponseTurns, "response_turns"),
        (Self::ControlToken, "control_token"),
        (Self::ResponseText, "response_text"),
        (Self::OpenReasoning, "open_reasoning"),
        (Self::Reasoning, "reasoning"),
        (Self::PromptMarkup, "prompt_markup"),
        (Self::ResponseMarkup, "response_markup"),
        (Self::CallText, "call_text"),
        (Self::RubricLines, "rubric_lines"),
        (Self::RubricWeights, "rubric_weights"),
        (Self::RubricLevels, "rubric_levels"),
        (Self::JsonMessages, "json_messages"),
        (Self::PromptTurns, "prompt_turns"),
        (Self::EndToken, "end_token"),
        (Self::AppendedMarker, "appended_marker"),
        (Self::Forfeit, "forfeit"),
    ];
}

impl Guess {
    fn advice(self) -> &'static str {
        match self {
            Self::PromptText => {
                "a prompt that looks like turns is read as one user message: give messages, or set policy_format to its \
                 template or to literal; if the model refuses system messages, also set system_message"
            }
            Self::PromptTools => {
                "the tools in a rendered prompt are left out: give messages and tools, to a model whose template reads them"
            }
            Self::ForeignTemplate => {
                "a text has the markers of a template that the model does not know, so its score means little: give \
                 messages, or add policy_format to the address"
            }
            Self::ResponseStart => {
                "the response may start at another place: send the prompt apart, or add ,turns to policy_format if it \
                 has several turns"
            }
            Self::ResponseTurns => "a response is split into turns: set policy_format, with ,turns only for episodes",
            Self::ControlToken => {
                "a response has a special token of the model, with which it can forge turns: set strict_special_tokens"
            }
            Self::ResponseText => {
                "a response that looks like turns or messages is read as one text: give messages, or set policy_format"
            }
            Self::Reasoning => {
                "the reasoning is not one leading block with known tags: decode with special tokens, and if the prompt \
                 opens the block, send it rendered; name the policy (--policy) for the tags"
            }
            Self::OpenReasoning => {
                "the policy's template opens reasoning, so a text without the closing tag may be an answer or unfinished \
                 reasoning: send the prompt rendered, and the response with its special tokens"
            }
            Self::PromptMarkup => {
                "a message has a rendered prompt as its content, so the model reads it inside a second template: give \
                 the rendered text as the prompt, or give its messages"
            }
            Self::ResponseMarkup => {
                "the model reads tags or markup of the policy as a part of an answer: decode with special tokens, and \
                 add ,turns to the policy if the responses are episodes"
            }
            Self::CallText => {
                "a tool call or its result is read as text of the policy, and a length counts it: give messages, with \
                 tool_calls and with each result in a message of its own"
            }
            Self::RubricLines => {
                "each item of a rubric is a criterion: if they are levels of one scale, give an object with text and \
                 levels; if not, give a list or set rubric_lines"
            }
            Self::RubricWeights => {
                "a number in a criterion may be its weight or a fact: give an object with text and weight, or set \
                 rubric_lines"
            }
            Self::RubricLevels => {
                "a rubric with numbers is one criterion: if it is a scale, give an object with text and levels; if not, \
                 set rubric_lines"
            }
            Self::JsonMessages => {
                "a string is read as the JSON of messages: give a list, or set policy_format to literal"
            }
            Self::PromptTurns => {
                "a prompt is split into turns: give messages, or set policy_format, or better name the policy (--policy)"
            }
            Self::EndToken => "an end token is removed from a response: give a message, or set policy_format",
            Self::AppendedMarker => {
                "a critique has not ended with the marker and a label, so the verdict is read after an appended marker: \
                 if that is frequent, ask the judge to end with its verdict"
            }
            Self::Forfeit => {
                "several comparisons of one response have no verdict, so they count as lost: if that is frequent, raise \
                 max_length or the judge's reasoning.max_tokens, or use a larger judge"
            }
        }
    }
}

impl Guesses {
    /// Returns a message that names the guesses, with advice for the first.
    pub fn describe(self) -> String {
        format!("the reading is a guess ({self}): {}", self.iter().next().map_or("", Guess::advice))
    }
}

impl GuessLog {
    /// Warns of the guesses that this log has not had yet.
    pub fn warn(&self, guesses: Guesses) {
        for guess in guesses.first_seen(&self.0).iter() {
            tracing::warn!("{}", Guesses::from(guess).describe());
        }
    }
}
