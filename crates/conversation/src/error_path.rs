//! The place of an error in an input. Each entrance turns it into the names that its own requests have.

use std::fmt;

/// A place such as `messages[3].role`; empty for the whole input.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErrorPath(Vec<PathStep>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum PathStep {
    Field(String),
    Index(usize),
}

/// Maximum number of fields in a path. A name from a request can have any number of dots.
const MAX_FIELDS: usize = 16;
const RESPONSES: &str = "responses";

impl ErrorPath {
    /// True for the whole input.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True for this field of the input, and for places within it.
    pub fn starts_with(&self, field: &str) -> bool {
        matches!(self.0.first(), Some(PathStep::Field(first)) if first == field)
    }

    /// Returns the index of the entry, for a place in the list `field`.
    pub fn index_in(&self, field: &str) -> Option<usize> {
        match self.0.get(1) {
            Some(PathStep::Index(index)) if self.starts_with(field) => Some(*index),
            _ => None,
        }
    }

    /// True for a place in a response of a group.
    pub fn is_in_response(&self) -> bool {
        self.index_in(RESPONSES).is_some()
    }

    /// Changes the index of the response, if the place is in one.
    pub fn renumber_response(&mut self, index: usize) {
        if self.is_in_response() {
            self.0[1] = PathStep::Index(index);
        }
    }

    /// Returns the same place in a request that has the conversation in `field`, or in its entry `index`.
    #[must_use]
    pub fn moved_to(&self, field: &str, index: Option<usize>) -> Self {
        let within = self.0.iter().skip(if self.is_in_response() { 2 } else { 1 }).cloned();
        Self(index.map(PathStep::Index).into_iter().chain(within).collect()).within(field)
    }

    /// Returns the same place with the names of a row's columns.
    #[must_use]
    pub fn in_row(self) -> Self {
        if self.starts_with("token_ids") { self.moved_to("input_ids", None) } else { self }
    }

    /// Prepends the place of the containing field.
    #[must_use]
    pub fn within(self, parent: &str) -> Self {
        Self([Self::from(parent).0, self.0].concat())
    }
}

/// Reads the form that [`fmt::Display`] writes, in which the code and the protocol name places.
impl<T: AsRef<str>> From<T> for ErrorPath {
    fn from(text: T) -> Self {
        let text = text.as_ref();
        if text.is_empty() {
            return Self::default();
        }

        let mut steps = Vec::new();
        for mut field in text.splitn(MAX_FIELDS, '.') {
            let start = steps.len();
            while let Some((list, digits)) = field.strip_suffix(']').and_then(|rest| rest.rsplit_once('['))
                && let Ok(index) = digits.parse()
            {
                steps.push(PathStep::Index(index));
                field = list;
            }
            if start > 0 || !field.is_empty() || !text.starts_with('[') {
                steps.push(PathStep::Field(field.to_owned()));
            }
            steps[start..].reverse();
        }
        Self(steps)
    }
}

impl fmt::Display for ErrorPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(position, step)| match step {
            PathStep::Field(name) if position == 0 => f.write_str(name),
            PathStep::Field(name) => write!(f, ".{name}"),
            PathStep::Index(index) => write!(f, "[{index}]"),
        })
    }
}
