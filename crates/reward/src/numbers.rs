//! Reads the numbers that a caller sends beside its responses, such as the results of a verifier.

use serde_json::Value;

/// Returns the number of each response from the value of a column. A single response needs no list.
///
/// A list of another length gives no numbers, because it is unknown to which responses they belong.
pub fn read_numbers(column: Option<&Value>, responses: usize) -> Vec<Option<f32>> {
    let numbers = match column {
        Some(Value::Array(entries)) => entries.iter().map(read_number).collect(),
        // a table has lists as text, also in Python's notation
        Some(Value::String(text)) => match text.trim().strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            Some(entries) => entries.split(',').map(parse_number).collect(),
            None => vec![parse_number(text)],
        },
        Some(entry) => vec![read_number(entry)],
        None => Vec::new(),
    };
    if numbers.len() == responses { numbers } else { vec![None; responses] }
}

fn read_number(entry: &Value) -> Option<f32> {
    match entry {
        Value::String(text) => parse_number(text),
        other => parse_number(&other.to_string()),
    }
}

fn parse_number(text: &str) -> Option<f32> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" => Some(1.0),
        "false" => Some(0.0),
        number => number.parse().ok().filter(|number: &f32| number.is_finite()),
    }
}
