//! The readings that come from the words of a row, and not from its caller. Each is named in the result.

mod advice;

use std::sync::atomic::AtomicU32;

use crate::{NameSet, Named};

/// A reading that may not be the intended one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guess {
    /// The prompt has markers or labels of turns, but Assay kept it as one user message. This happens if the prompt
    /// only quotes a dialogue, if it cannot be parsed, or if the reward model's template rejects its turns.
    PromptText,
    /// A rendered prompt defines tools, and Assay left them out. They are not JSON, or the model has no place for
    /// them in this conversation.
    PromptTools,
    /// A rendered text has markers that the reward model does not know. Assay scored it as it is, so the score means
    /// little.
    ForeignTemplate,
    /// One text holds both prompt and response, and the response may start at several places, so Assay chose one. Or
    /// the prompt ends with an assistant message, and Assay continued that message.
    ResponseStart,
    /// The response contains turn markers of the prompt's template, so Assay split it into turns. This never happens
    /// with `strict_special_tokens`.
    ResponseTurns,
    /// The response contains a special token of the reward model. Assay tokenized it as that special token, as
    /// transformers does. Tokens that could end the turn stay text instead, wherever Assay renders the messages.
    ControlToken,
    /// The response looks like turns or messages. Assay kept it as one message.
    ResponseText,
    /// The answer contains a second `<think>` block, turn markers although the policy's format has no `,turns`, or the
    /// names of gpt-oss channels without their special tokens. Or it starts with a block that `reasoning = "drop"` does
    /// not know, such as `<reasoning>`. Assay kept this markup in the answer.
    ResponseMarkup,
    /// A user message contains a whole rendered prompt. Assay kept it, so the reward model reads one template inside
    /// another.
    PromptMarkup,
    /// The policy's turn contains a tool call that Assay has not parsed, or a tool's result, such as Search-R1's
    /// `<information>` or ReAct's `Observation:`. Assay kept it as the policy's text, so a length penalty counts it.
    CallText,
    /// With `reasoning = "drop"`, the tags do not form a single leading block, or the prompt may have opened the block.
    /// Assay dropped what looks like the leading block.
    Reasoning,
    /// The response has no reasoning tags, and Assay cannot see whether the prompt opened a block of reasoning. If
    /// the result also names `no_answer`, Assay took the response as reasoning that was cut off, and otherwise as an answer.
    OpenReasoning,
    /// A rubric is one string with a list. Assay made each item a criterion, although the items may be levels of one
    /// scale.
    RubricLines,
    /// A criterion in a string has a number that may be its weight or a part of its text.
    RubricWeights,
    /// A rubric is one string with numbers that may describe a scale. Assay kept it as one criterion.
    RubricLevels,
    /// A string is the JSON of a list of messages. Assay read it as these messages.
    JsonMessages,
    /// The prompt starts like a known format, so Assay split it into turns.
    PromptTurns,
    /// The response ends with something like an end token, such as `</s>`. Assay removed the token.
    EndToken,
    /// A judge's critique did not end with a verdict. Assay appended the verdict's marker, and read the labels after
    /// it.
    AppendedMarker,
    /// A judge of pairs gave no verdict in several comparisons of this response. Assay took the response for the cause,
    /// and counted these comparisons as lost.
    Forfeit,
    /// The reward model's template cannot show the rollout as it is. Assay wrote tool calls and their results as text,
    /// joined neighbours of one role, or left out the definitions of tools.
    TemplateFit,
    /// The reward has a length penalty, and `,turns` has split the response's text. Assay did not count the turns of the
    /// environment, although the policy may have forged them.
    SplitLength,
    /// A `text` has none of the markers of the reward model's chat template. Assay scored it as it is, although the model
    /// was trained on rendered conversations.
    NoTemplate,
    /// The prompt is a plain string, and Assay rendered it with the chat template. TRL has trained the model, and reads
    /// pairs of strings without that template.
    AddedTemplate,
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
        (Self::TemplateFit, "template_fit"),
        (Self::SplitLength, "split_length"),
        (Self::NoTemplate, "no_template"),
        (Self::AddedTemplate, "added_template"),
    ];
}

impl Guess {
    fn advice(self) -> &'static str {
        match self {
            Self::PromptText => advice::PROMPT_TEXT,
            Self::PromptTools => advice::PROMPT_TOOLS,
            Self::PromptTurns => advice::PROMPT_TURNS,
            Self::PromptMarkup => advice::PROMPT_MARKUP,
            Self::JsonMessages => advice::JSON_MESSAGES,
            Self::ForeignTemplate => advice::FOREIGN_TEMPLATE,
            Self::NoTemplate => advice::NO_TEMPLATE,
            Self::AddedTemplate => advice::ADDED_TEMPLATE,
            Self::TemplateFit => advice::TEMPLATE_FIT,
            Self::ResponseStart => advice::RESPONSE_START,
            Self::ResponseTurns => advice::RESPONSE_TURNS,
            Self::ResponseText => advice::RESPONSE_TEXT,
            Self::ResponseMarkup => advice::RESPONSE_MARKUP,
            Self::ControlToken => advice::CONTROL_TOKEN,
            Self::EndToken => advice::END_TOKEN,
            Self::Reasoning => advice::REASONING,
            Self::OpenReasoning => advice::OPEN_REASONING,
            Self::CallText => advice::CALL_TEXT,
            Self::SplitLength => advice::SPLIT_LENGTH,
            Self::RubricLines => advice::RUBRIC_LINES,
            Self::RubricWeights => advice::RUBRIC_WEIGHTS,
            Self::RubricLevels => advice::RUBRIC_LEVELS,
            Self::AppendedMarker => advice::APPENDED_MARKER,
            Self::Forfeit => advice::FORFEIT,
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
