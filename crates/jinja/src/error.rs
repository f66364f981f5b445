//! Errors of compiling and of rendering a template.

use std::borrow::Cow;
use std::error::Error as _;

/// The result of an operation inside a template.
pub(crate) type Result<T> = std::result::Result<T, minijinja::Error>;

/// A template is invalid, too large, or uses a construct that is not supported. The message says which.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CompileError(pub(crate) String);

/// A template cannot be rendered with the variables that it was given.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RenderError {
    /// The template called `raise_exception` with this message.
    #[error("{0}")]
    Raised(String),
    /// An operation of the template failed, or the template exceeded its limits.
    #[error("{0}")]
    Failed(String),
}

/// The message of a call of `raise_exception`. It passes through minijinja as the source of an error.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct RaisedException(pub(crate) String);

/// Creates the error for an operation that raises an exception in Python.
pub(crate) fn invalid_operation(message: impl Into<Cow<'static, str>>) -> minijinja::Error {
    minijinja::Error::new(minijinja::ErrorKind::InvalidOperation, message)
}

// === impl CompileError ===

impl CompileError {
    pub(crate) fn from_engine(error: minijinja::Error) -> Self {
        Self(error.to_string())
    }
}

// === impl RenderError ===

impl RenderError {
    pub(crate) fn from_engine(error: minijinja::Error) -> Self {
        // minijinja may have wrapped the error of `raise_exception` in others
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        match causes.find_map(|cause| cause.downcast_ref()) {
            Some(RaisedException(message)) => Self::Raised(message.clone()),
            None => Self::Failed(error.to_string()),
        }
    }
}
