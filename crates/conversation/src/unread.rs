//! The names for the parts of an input that were sent and do not reach the model.

use std::fmt;
use std::ops::{BitAnd, BitOr, Sub};
use std::sync::atomic::{AtomicU32, Ordering};

use serde::{Serialize, Serializer};

/// A kind of text in an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The last message of the user before the response.
    Prompt,
    /// The last message of the assistant.
    Response,
    /// A system or developer message.
    System,
    /// Any other message of the user or the assistant.
    OtherTurns,
    /// The reasoning of the response, in a field or between tags.
    Reasoning,
    /// The reasoning of the assistant's other messages.
    EarlierReasoning,
    /// The names and arguments of tool calls.
    ToolCalls,
    /// The content of a message that also has tool calls.
    TextBesideToolCalls,
    /// The message of a tool.
    ToolResults,
    /// The definitions of tools.
    Tools,
    /// The documents for the template.
    Documents,
    /// The criteria for a judge.
    Rubric,
    /// A further prompt or response beside a complete conversation.
    SecondText,
    /// Images, videos or sounds in columns of a row.
    Media,
    /// Text in fields of a message that neither the reader nor the template knows.
    OtherFields,
    /// `token_type_ids` that are all 0, for a model that gives the second text of a pair the type 1.
    TokenTypes,
    /// An end token in a message or a document. The model gets it as a part of that text, and not as its end.
    EndToken,
}

/// The parts of which some text does not reach the model. Truncation is reported apart from them.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Unread(u32);

// === impl Part ===

impl Part {
    /// All parts.
    pub const ALL: [Self; 17] = [
        Self::Prompt,
        Self::Response,
        Self::System,
        Self::OtherTurns,
        Self::Reasoning,
        Self::EarlierReasoning,
        Self::ToolCalls,
        Self::TextBesideToolCalls,
        Self::ToolResults,
        Self::Tools,
        Self::Documents,
        Self::Rubric,
        Self::SecondText,
        Self::Media,
        Self::OtherFields,
        Self::TokenTypes,
        Self::EndToken,
    ];

    /// Returns the name in results, headers and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Prompt => "prompt",
            Self::Response => "response",
            Self::System => "system",
            Self::OtherTurns => "other_turns",
            Self::Reasoning => "reasoning",
            Self::EarlierReasoning => "earlier_reasoning",
            Self::ToolCalls => "tool_calls",
            Self::TextBesideToolCalls => "text_beside_tool_calls",
            Self::ToolResults => "tool_results",
            Self::Tools => "tools",
            Self::Documents => "documents",
            Self::Rubric => "rubric",
            Self::SecondText => "second_text",
            Self::Media => "media",
            Self::OtherFields => "other_fields",
            Self::TokenTypes => "token_types",
            Self::EndToken => "end_token",
        }
    }

    /// Returns the part with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.as_str() == name)
    }

    fn advice(self) -> &'static str {
        match self {
            Self::System => {
                "give it as the only system message; if the template leaves that out, set system_message to join or drop"
            }
            Self::Reasoning | Self::EarlierReasoning => {
                "set reasoning to drop if that is intended, or use a template or a judge that shows it"
            }
            Self::Rubric => "use a judge that shows it (--judge), and give the row one column rubric with all of it",
            Self::SecondText => "give the row one conversation, or a prompt with its responses",
            Self::Media => "the model reads only text, so leave out rows that need more",
            Self::OtherFields => {
                "a message or document has text in a field of unknown meaning: move it to the content, or leave it out"
            }
            Self::TokenTypes => "the model gets the type 1 after the first separator, whatever token_type_ids says",
            Self::EndToken => "decode with skip_special_tokens=True, or give the response as a text beside its prompt",
            _ => "use a template (--chat-template) or a judge that shows it, or leave it out",
        }
    }
}

// === impl Unread ===

impl Unread {
    /// Adds a part.
    pub fn insert(&mut self, part: Part) {
        *self = *self | part.into();
    }

    /// True if the part is unread.
    pub fn contains(self, part: Part) -> bool {
        !(self & part.into()).is_empty()
    }

    /// True if the model reads everything.
    pub fn is_empty(&self) -> bool {
        self.0 == 0
    }

    /// Returns the parts in the order of [`Part::ALL`].
    pub fn iter(self) -> impl Iterator<Item = Part> {
        Part::ALL.into_iter().filter(move |part| self.contains(*part))
    }

    /// Returns the names of the parts.
    pub fn names(self) -> Vec<String> {
        self.iter().map(|part| part.as_str().to_owned()).collect()
    }

    /// Returns a message that names the parts, with advice for the first.
    pub fn describe(self) -> String {
        let advice = self.iter().next().map_or("", Part::advice);
        if self == Part::EndToken.into() {
            return format!("the model reads an end token as a part of the text ({self}): {advice}");
        }
        format!("some of the input does not reach the model ({self}): {advice}")
    }

    /// Logs a warning for each part, once in the life of the process: a trainer sends the same parts in every request.
    pub fn warn_once(self) {
        static WARNED: AtomicU32 = AtomicU32::new(0);

        if self.is_empty() {
            return;
        }
        let warned = Self(WARNED.fetch_or(self.0, Ordering::Relaxed));
        for part in (self - warned).iter() {
            tracing::warn!("{}; --unread refuse makes this an error", Self::from(part).describe());
        }
    }
}

impl From<Part> for Unread {
    fn from(part: Part) -> Self {
        Self(1 << part as u32)
    }
}

impl<T: Into<Self>> FromIterator<T> for Unread {
    fn from_iter<I: IntoIterator<Item = T>>(parts: I) -> Self {
        parts.into_iter().fold(Self::default(), |all, part| all | part.into())
    }
}

impl BitOr for Unread {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for Unread {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl Sub for Unread {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl fmt::Display for Unread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().join(", "))
    }
}

impl fmt::Debug for Unread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl Serialize for Unread {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().map(Part::as_str))
    }
}
