//! Converts cells to JSON values. Tables have no types, so the type follows from the column's name and the cell's text.

use serde::de::IgnoredAny;
use serde_json::Value;

/// A column of a table.
pub(super) struct Column {
    /// Name of the column, which is its key in the JSON object.
    name: String,
    kind: Kind,
}

enum Kind {
    /// A column without a name, such as the index that pandas writes.
    Unnamed,
    Id,
    Number,
    Text,
    /// Text, or a list of messages.
    Messages,
    /// A list, or an object.
    List,
    Numbers,
    /// A column of the caller: text, or JSON.
    Custom,
}

pub(super) const NOT_UTF8: &str = "is not UTF-8: save the file as \"CSV UTF-8\", or convert it with iconv";
const PYTHON_LIST: &str =
    "holds a Python list instead of JSON: write the column with json.dumps, or the file as JSON Lines";

// === impl Column ===

impl Column {
    pub(super) fn new(name: &str) -> Self {
        let kind = match name {
            "" => Kind::Unnamed,
            "id" => Kind::Id,
            "margin" => Kind::Number,
            "text" => Kind::Text,
            "prompt" | "response" | "chosen" | "rejected" => Kind::Messages,
            "messages" | "responses" | "conversations" | "tools" | "documents" | "chat_template_kwargs" => Kind::List,
            "input_ids" | "attention_mask" | "step_positions" => Kind::Numbers,
            _ => Kind::Custom,
        };
        Self { name: name.to_owned(), kind }
    }

    pub(super) fn is_unnamed(&self) -> bool {
        matches!(self.kind, Kind::Unnamed)
    }

    /// Appends the column and its value to an object. Empty cells are skipped.
    pub(super) fn write(&self, cell: &[u8], row: &mut Vec<u8>) -> Result<(), String> {
        let invalid = |problem: &str| format!("the column {} {problem}", self.name);
        let text = std::str::from_utf8(cell).map_err(|_| invalid(NOT_UTF8))?;
        if text.is_empty() || self.is_unnamed() {
            return Ok(());
        }

        let value = self.kind.value(text).map_err(invalid)?.unwrap_or_else(|| Value::from(text).to_string());
        if row.len() > 1 {
            row.push(b',');
        }
        row.extend(Value::from(self.name.as_str()).to_string().bytes());
        row.push(b':');
        row.extend(value.bytes());
        Ok(())
    }
}

// === impl Kind ===

impl Kind {
    /// Returns the JSON value of a cell; `None` if the cell is text.
    fn value(&self, text: &str) -> Result<Option<String>, &'static str> {
        let is_list = text.trim_start().starts_with(['[', '{']);
        match self {
            Self::Id => Ok(text.parse::<i64>().ok().map(|number| number.to_string()).filter(|number| number == text)),
            Self::Number => Ok(one_line_json(text).filter(|text| text.parse::<f64>().is_ok())),
            Self::Numbers => Ok(parse_numbers(text)),
            Self::Messages if is_list && is_messages(text) => Ok(one_line_json(text)),
            Self::Messages if text.trim_start().starts_with("[{'") => Err(PYTHON_LIST),
            Self::List if is_list => one_line_json(text).map(Some).ok_or(PYTHON_LIST),
            Self::Custom if is_list => Ok(one_line_json(text)),
            Self::Text | Self::Messages | Self::List | Self::Custom | Self::Unnamed => Ok(None),
        }
    }
}

/// Returns the text on one line if it is JSON.
fn one_line_json(text: &str) -> Option<String> {
    serde_json::from_str::<IgnoredAny>(text).ok().map(|_| text.trim().replace(['\n', '\r'], " "))
}

/// True for a list of messages. Other text can happen to be JSON too.
fn is_messages(text: &str) -> bool {
    let Ok(Value::Array(list)) = serde_json::from_str(text) else { return false };
    !list.is_empty() && list.iter().all(|message| message.get("role").is_some_and(Value::is_string))
}

/// Parses a list of numbers, such as token ids. NumPy prints them with spaces instead of commas.
fn parse_numbers(text: &str) -> Option<String> {
    let list = text.trim();
    let list = list.strip_prefix('[').and_then(|list| list.strip_suffix(']')).unwrap_or(list);
    let ids = list.split(|char: char| char == ',' || char.is_ascii_whitespace()).filter(|id| !id.is_empty());
    let ids: Option<Vec<&str>> = ids.map(|id| id.parse::<u32>().ok().map(|_| id)).collect();
    Some(format!("[{}]", ids?.join(",")))
}
