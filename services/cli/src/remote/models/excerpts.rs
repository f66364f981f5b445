//! Short forms of the prompt and the responses of a row, for a terminal.

use conversation::{Content, Input, Message, RowReader, parse_rendered};
use curate::GroupKey;
use job::JobRow;
use records::Unparsed;

use super::groups::group_key;

/// The tag of a row whose texts are shown.
pub(super) struct RowExcerpts {
    pub(super) place: String,
    /// The key that the rows of one group share; None for a row that is a group of its own.
    pub(super) group: Option<GroupKey>,
    /// The last message of the prompt.
    pub(super) prompt: String,
    /// One for each conversation; empty if it is invalid.
    pub(super) responses: Vec<String>,
}

const MAX_EXCERPT_CHARS: usize = 240;

impl RowExcerpts {
    /// Parses a row, and tags it with its excerpts.
    pub(super) fn parse_row(row: Unparsed, reader: &RowReader) -> JobRow<Self> {
        let row = job::parse_row(row, reader);
        let mut excerpts = Self {
            place: row.tag.place.to_string(),
            group: group_key(&row, reader),
            prompt: String::new(),
            responses: Vec::new(),
        };

        for input in &row.inputs {
            excerpts.add(input);
        }
        for (index, conversation) in row.conversations.iter().enumerate() {
            if conversation.is_err() {
                excerpts.responses.insert(index, String::new());
            }
        }
        row.with_tag(excerpts)
    }

    fn add(&mut self, input: &Input) {
        match &input.content {
            Content::Group { prompt, responses } => {
                self.prompt = last_excerpt(prompt);
                self.responses.extend(responses.iter().map(|response| excerpt(response)));
            }
            Content::Messages(messages) => {
                self.prompt = last_excerpt(&messages[..messages.len().saturating_sub(1)]);
                self.responses.push(last_excerpt(messages));
            }
            Content::Text(text) => match parse_rendered(text) {
                Ok((_, messages)) => self.add(&Input::messages(messages)),
                Err(_) => self.responses.push(excerpt(text)),
            },
            Content::TokenIds(ids) => self.responses.push(format!("{} token ids", ids.len())),
        }
    }
}

fn last_excerpt(messages: &[Message]) -> String {
    let Some(last) = messages.last() else { return String::new() };
    match last.fields().get("tool_calls") {
        Some(calls) => excerpt(format!("{} {calls}", last.text()).trim_start()),
        None => excerpt(last.text()),
    }
}

/// Leaves out the middle of a long text. Responses to one prompt often differ only at their end.
fn excerpt(text: &str) -> String {
    let half = MAX_EXCERPT_CHARS / 2;
    match (text.char_indices().nth(half), text.char_indices().nth_back(half)) {
        (Some((head_end, _)), Some((tail_start, _))) if head_end < tail_start => {
            format!("{} [...] {}", &text[..head_end], &text[tail_start..])
        }
        _ => text.to_owned(),
    }
}
