//! Splits a row of JSON Lines into its columns, without parsing their values.
//!
//! Rows contain the caller's own keys. Python writes values there that JSON does not allow: NaN, Infinity, numbers
//! beyond the range of floats, lone surrogates, a hundred levels of lists. None of these should make the conversation
//! unreadable, so a value is only checked when it is read.

use memchr::memchr2;

/// A row of a data set. Its columns are read by name.
pub trait Record {
    /// The error for a row that cannot be used.
    type Bad;

    /// Returns the names of the columns, in order.
    fn columns(&self) -> impl Iterator<Item = &str>;

    /// Returns the JSON text of a column's value; `None` if it is missing or null.
    fn written(&self, column: &str) -> Option<&str>;

    /// Creates the error for this row.
    fn bad(&self, problem: String) -> Self::Bad;
}

/// A row that borrows its text.
#[derive(Debug, PartialEq)]
pub struct JsonRow<'a>(Vec<(String, &'a str)>);

const BOM: &[u8] = b"\xef\xbb\xbf";

/// A position in the text of a row.
struct JsonCursor<'a> {
    text: &'a str,
    at: usize,
}

// === impl JsonRow ===

impl<'a> JsonRow<'a> {
    /// Parses a row. The values of its columns are not checked until they are read.
    ///
    /// # Errors
    /// A description of the problem, if the text is not a JSON object.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, String> {
        columns(bytes).map(Self)
    }
}

impl Record for JsonRow<'_> {
    type Bad = String;

    fn columns(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    fn written(&self, column: &str) -> Option<&str> {
        let (_, value) = self.0.iter().rfind(|(name, _)| name == column)?;
        (*value != "null").then_some(*value)
    }

    fn bad(&self, problem: String) -> String {
        problem
    }
}

/// Returns all keys of a row in order, each with the JSON text of its value. Values are not checked.
///
/// # Errors
/// A description of the problem, if the text is not a JSON object.
pub fn columns(bytes: &[u8]) -> Result<Vec<(String, &str)>, String> {
    let bytes = bytes.strip_prefix(BOM).unwrap_or(bytes);
    let text = std::str::from_utf8(bytes).map_err(|error| format!("not a JSON object: not UTF-8: {error}"))?;
    let mut reader = JsonCursor { text, at: 0 };
    match reader.next() {
        Some('{') => reader.object(),
        Some('[') => {
            Err("not a JSON object but an array: write one object per line, as jq -c '.[]' writes them".to_owned())
        }
        Some(other) => Err(format!("not a JSON object: it begins with {other:?}")),
        None => Err("the line is empty".to_owned()),
    }
}

/// Returns the JSON text of each element of an array. The elements are not checked.
///
/// # Errors
/// A description of the problem, if the text is not a JSON array.
pub fn elements(text: &str) -> Result<Vec<&str>, String> {
    let mut reader = JsonCursor { text, at: 0 };
    match reader.next() {
        Some('[') => reader.array().map_err(|error| error.replacen("object", "array", 1)),
        _ => Err("not a JSON array".to_owned()),
    }
}

// === impl JsonCursor ===

impl<'a> JsonCursor<'a> {
    /// Returns the next character that is not whitespace, and moves past it.
    fn next(&mut self) -> Option<char> {
        let rest = self.text[self.at..].trim_start_matches([' ', '\t', '\n', '\r']);
        let next = rest.chars().next();
        self.at = self.text.len() - rest.len() + next.map_or(0, char::len_utf8);
        next
    }

    fn wrong<T>(&self, expected: &str) -> Result<T, String> {
        Err(format!("not a JSON object: expected {expected} at column {}", self.at))
    }

    /// Parses the fields after the opening brace.
    fn object(mut self) -> Result<Vec<(String, &'a str)>, String> {
        let mut columns = Vec::new();
        let mut next = self.next();
        while next != Some('}') {
            if next != Some('"') {
                return self.wrong("a key");
            }
            let start = self.at - 1;
            self.skip_string()?;
            let key: String = serde_json::from_str(&self.text[start..self.at]).unwrap_or_default();
            if self.next() != Some(':') {
                return self.wrong("':'");
            }
            let value = self.value()?;
            columns.push((key, value));
            next = match self.next() {
                Some(',') => match self.next() {
                    Some('"') => Some('"'),
                    _ => return self.wrong("a key"),
                },
                Some('}') => Some('}'),
                _ => return self.wrong("',' or '}'"),
            };
        }
        if self.next().is_some() { self.wrong("the end of the line") } else { Ok(columns) }
    }

    /// Parses the elements after the opening bracket.
    fn array(mut self) -> Result<Vec<&'a str>, String> {
        let (mut elements, start) = (Vec::new(), self.at);
        let mut next = self.next();
        if next != Some(']') {
            self.at = start;
            next = Some(',');
        }
        while next == Some(',') {
            elements.push(self.value()?);
            next = self.next();
        }
        match (next, self.next()) {
            (Some(']'), None) => Ok(elements),
            (Some(']'), _) => self.wrong("the end of the text"),
            _ => self.wrong("',' or ']'"),
        }
    }

    /// Moves to the end of a string. The position is after the opening quote.
    fn skip_string(&mut self) -> Result<(), String> {
        let bytes = self.text.as_bytes();
        while let Some(found) = memchr2(b'"', b'\\', bytes.get(self.at..).unwrap_or_default()) {
            self.at += found + 1;
            match bytes[self.at - 1] {
                b'"' => return Ok(()),
                // skip the escaped character, which may be a quote
                _ => self.at += 1,
            }
        }
        self.at = self.text.len();
        self.wrong("the end of a string")
    }

    /// Returns the text of the next value, without checking it.
    fn value(&mut self) -> Result<&'a str, String> {
        let first = self.next();
        let start = self.at - first.map_or(0, char::len_utf8);
        match first {
            Some('"') => self.skip_string()?,
            Some('[' | '{') => {
                let mut open = 1usize;
                while open > 0 {
                    let rest = &self.text[self.at..];
                    let Some(found) = rest.find(['"', '[', ']', '{', '}']) else {
                        return self.wrong("the end of a value");
                    };
                    self.at += found + 1;
                    match rest.as_bytes()[found] {
                        b'"' => self.skip_string()?,
                        b'[' | b'{' => open += 1,
                        _ => open -= 1,
                    }
                }
            }
            Some(',' | '}' | ':' | ']') | None => return self.wrong("a value"),
            Some(_) => {
                let rest = &self.text[self.at..];
                self.at += rest.find([',', '}', ']', ' ', '\t', '\n', '\r']).unwrap_or(rest.len());
            }
        }
        Ok(&self.text[start..self.at])
    }
}

#[cfg(test)]
mod tests;
