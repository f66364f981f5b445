//! A prompt with better and worse responses, read from the formats of data sets: a pair, or several responses of each
//! kind.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde_json::Value;

use crate::{Input, ItemError, ItemErrorKind, Message, Record, Role};

/// A prompt and its responses, some of which are better than the others.
#[derive(Debug, Clone, PartialEq)]
pub struct Comparison {
    /// The messages that all conversations start with.
    pub prompt: Vec<Message>,
    /// The remaining messages of each conversation, the better responses first. The last message is the assistant's.
    pub responses: Vec<Vec<Message>>,
    /// Number of better responses.
    pub chosen: usize,
}

/// Names of the columns of a comparison. A dot selects a field of an object, as in `chosen.answer`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Columns {
    /// Column with the text of one user message, or a list of messages. It may be missing if the responses are whole
    /// conversations.
    pub prompt: String,
    /// Column with the better response: a text, or a list of messages that follow or include the prompt. Or a list of
    /// these.
    pub chosen: String,
    /// Column with the worse response, or several.
    pub rejected: String,
}

// === impl Columns ===

impl Default for Columns {
    /// The names that most data sets use.
    fn default() -> Self {
        Self { prompt: "prompt".to_owned(), chosen: "chosen".to_owned(), rejected: "rejected".to_owned() }
    }
}

// === impl Comparison ===

impl Comparison {
    /// Reads the comparison in a row.
    ///
    /// # Errors
    /// If a column is missing or has another format, or if the responses belong to different prompts.
    pub fn of<R: Record>(row: &R, columns: &Columns) -> Result<Self, R::Bad> {
        Self::read(row, columns).map_err(|error| row.bad(error.to_string()))
    }

    /// Reads a row with one better and one worse response.
    ///
    /// # Errors
    /// Those of [`of`](Self::of), or if there are more responses, or if the comparison is [doubtful](Self::doubt).
    pub fn pair<R: Record>(row: &R) -> Result<Self, R::Bad> {
        let pair = Self::of(row, &Columns::default())?;
        match pair.doubt() {
            Some(doubt) => Err(row.bad(doubt.to_owned())),
            None if (pair.chosen, pair.responses.len()) == (1, 2) => Ok(pair),
            None => Err(row.bad("a pair has one chosen and one rejected response".to_owned())),
        }
    }

    pub(crate) fn read(row: &impl Record, columns: &Columns) -> Result<Self, ItemError> {
        let prompt = written(row, &columns.prompt).map(|text| turns(&columns.prompt, value(&columns.prompt, text)?));
        let prompt = prompt.transpose()?;
        let all = |column: &str| {
            let text = row.written(column).ok_or_else(|| missing(row, column))?;
            conversations(column, value(column, text)?, prompt.as_deref())
        };
        let (chosen, rejected) = (all(&columns.chosen)?, all(&columns.rejected)?);
        let count = chosen.len();
        Self::new(chosen.into_iter().chain(rejected).collect(), count)
            .ok_or_else(|| row_fault(format!("{} and {} answer different prompts", columns.chosen, columns.rejected)))
    }

    /// Creates a comparison of single-message responses. The first `chosen` of them are the better ones.
    pub fn texts(prompt: Vec<Message>, responses: Vec<String>, chosen: usize) -> Self {
        let responses = responses.into_iter().map(|text| vec![Message::new(Role::Assistant, text)]).collect();
        Self { prompt, responses, chosen }
    }

    /// Splits conversations, the better ones first, into their shared prompt and the responses; `None` if they share no
    /// prompt.
    fn new(mut conversations: Vec<Vec<Message>>, chosen: usize) -> Option<Self> {
        let first = conversations.first()?;
        let shared = |other: &Vec<Message>| {
            let most = first.len().min(other.len()).saturating_sub(1);
            first.iter().zip(other).take(most).take_while(|(one, two)| one == two).count()
        };
        let shared = conversations.iter().map(shared).min().filter(|shared| *shared > 0)?;
        let responses = conversations.iter_mut().map(|it| it.split_off(shared)).collect();
        Some(Self { prompt: conversations.swap_remove(0), responses, chosen })
    }

    /// Returns a hash of the prompt, to group comparisons by it. Another build may give another hash, so it must not be
    /// stored.
    pub fn prompt_hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for field in self.prompt.iter().flat_map(Message::fields) {
            field.hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Returns the whole conversation with one of the responses.
    pub fn conversation(&self, response: usize) -> Vec<Message> {
        self.prompt.iter().chain(self.responses.get(response).into_iter().flatten()).cloned().collect()
    }

    /// Returns the inputs to score. If each response is a single message of plain text, this is one group, so that the
    /// prompt is computed once. Otherwise it is one conversation for each response.
    pub fn inputs(&self) -> Vec<Input> {
        let texts = self.responses.iter().map(|turns| match turns.as_slice() {
            [turn] => plain(turn),
            _ => None,
        });
        match texts.collect() {
            Some(responses) => vec![Input::Group { prompt: self.prompt.clone(), responses }],
            None => (0..self.responses.len()).map(|response| Input::Messages(self.conversation(response))).collect(),
        }
    }

    /// Returns the reason why the comparison cannot be judged reliably, if there is one. It can still be scored.
    pub fn doubt(&self) -> Option<&'static str> {
        let (right, wrong) = self.responses.split_at(self.chosen.min(self.responses.len()));
        if right.iter().any(|one| wrong.contains(one)) {
            return Some("a right response is equal to a wrong one");
        }
        let empty = |turn: &Message| turn.bytes() == 0;
        self.responses.iter().flatten().any(empty).then_some("a response is empty")
    }
}

/// Returns the text of an assistant message that has no other fields.
fn plain(turn: &Message) -> Option<String> {
    let is_plain = turn.role() == Role::Assistant && turn.parts().is_none() && turn.fields().len() == 2;
    turn.fields().get("content").filter(|_| is_plain)?.as_str().map(str::to_owned)
}

/// Returns the JSON text of a column's value. Null means that it is missing, as does NaN, which pandas writes.
pub(crate) fn written<'a>(row: &'a impl Record, column: &str) -> Option<&'a str> {
    // a table can have a column without a name
    if column.is_empty() { None } else { row.written(column).filter(|text| *text != "NaN") }
}

/// Parses the value of a column.
pub(crate) fn value(column: &str, text: &str) -> Result<Value, ItemError> {
    serde_json::from_str(text).map_err(|error| row_fault(format!("not a JSON object: {column}: {error}")))
}

/// Returns the error for a column without a value.
pub(crate) fn missing(row: &impl Record, column: &str) -> ItemError {
    let columns: Vec<_> = row.columns().take(20).collect();
    row_fault(match columns.contains(&column) {
        true => format!("{column} is null"),
        false => format!("no column {column}, it has {}", columns.join(", ")),
    })
}

fn row_fault(problem: String) -> ItemError {
    ItemErrorKind::Row(problem).into()
}

/// Parses a prompt: the text of one user message, or a list of messages.
pub(crate) fn turns(at: &str, value: Value) -> Result<Vec<Message>, ItemError> {
    match value {
        Value::String(text) => Ok(vec![Message::new(Role::User, text)]),
        list => Message::list_from_json(at, list),
    }
}

/// Parses one response or a list of them, each with its prompt.
fn conversations(at: &str, value: Value, prompt: Option<&[Message]>) -> Result<Vec<Vec<Message>>, ItemError> {
    match value {
        Value::Array(all) if !all.first().is_some_and(Value::is_object) => {
            let each = all.into_iter().enumerate().map(|(i, one)| conversation(&format!("{at}[{i}]"), one, prompt));
            let each = each.collect::<Result<Vec<_>, _>>()?;
            if each.is_empty() { Err(row_fault(format!("{at} is an empty list"))) } else { Ok(each) }
        }
        one => Ok(vec![conversation(at, one, prompt)?]),
    }
}

fn conversation(at: &str, value: Value, prompt: Option<&[Message]>) -> Result<Vec<Message>, ItemError> {
    let list = match (value, prompt) {
        (Value::String(text), Some(prompt)) => {
            return Ok([prompt, &[Message::new(Role::Assistant, text)]].concat());
        }
        (Value::String(_), None) => {
            return Err(row_fault(format!("{at} is text, but the row has no prompt")));
        }
        (list, _) => Message::list_from_json(at, list)?,
    };
    if list.last().is_none_or(|last| last.role() != Role::Assistant) {
        return Err(row_fault(format!("{at} does not end with the assistant's turn")));
    }
    match prompt {
        Some(prompt) if list[0].role() == Role::Assistant => Ok([prompt, &list].concat()),
        Some(prompt) if !list.windows(prompt.len()).any(|turns| turns == prompt) => {
            Err(row_fault(format!("{at} is a conversation that does not contain the row's prompt")))
        }
        _ => Ok(list),
    }
}

#[cfg(test)]
mod tests;
