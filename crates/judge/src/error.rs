//! The error of a judge's file, and the errors of items that this crate creates.

use conversation::{ItemError, ItemErrorKind};

/// A judge cannot be used. The message names the line or the field, and not the file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The file is not TOML, or has an unknown key or a value of the wrong type.
    #[error("line {line}: {message}")]
    Syntax {
        /// Number of the line, from 1.
        line: usize,
        /// Description of the problem.
        message: String,
    },
    /// A field has an invalid value, or does not work with the model's tokenizer or template.
    #[error("{field}: {message}")]
    Field {
        /// The field or the section, as in `yes_no.labels`.
        field: String,
        /// Description of the problem.
        message: String,
    },
}

impl Error {
    pub(crate) fn field(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::Field { field: field.into(), message: message.into() }
    }
}

/// The errors of a file's criteria are those of a rubric.
impl From<ItemError> for Error {
    fn from(error: ItemError) -> Self {
        Self::field(error.path.to_string(), error.kind.to_string())
    }
}

/// Returns the error for a rubric that is invalid, or that the judge cannot ask.
pub(crate) fn invalid(message: impl Into<String>) -> ItemErrorKind {
    ItemErrorKind::Rubric(message.into())
}

/// Refuses a count above its limit. `unit` names what is counted.
pub(crate) fn check_limit(count: usize, limit: usize, unit: &str) -> Result<(), ItemErrorKind> {
    if count > limit {
        return Err(ItemErrorKind::TooManyQuestions(format!("{count} {unit} exceed the limit of {limit}")));
    }
    Ok(())
}
