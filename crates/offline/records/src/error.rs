//! Errors of rows, and of the files that contain them.

use std::fmt;
use std::io;
use std::sync::Arc;

use serde::{Serialize, Serializer};

/// The reason why a file of rows cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The file cannot be read, unpacked or written.
    #[error("{file}: {problem}")]
    File {
        /// Path of the file, as the caller gave it.
        file: String,
        /// Error of the system or of the decompressor.
        problem: io::Error,
    },
    /// The file's format or compression is not supported.
    #[error("{file} is {form}: {hint}")]
    Form {
        /// Path of the file, as the caller gave it.
        file: String,
        /// Description of the format.
        form: &'static str,
        /// Advice on how to convert the file.
        hint: String,
    },
}

/// The position of a row in a data set.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RowLocation {
    /// Path of the file, as the caller gave it.
    pub file: Arc<str>,
    /// Number of the line or array element, starting at 1.
    pub number: u64,
}

/// A row that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {problem}")]
pub struct BadRow {
    /// Position of the row.
    pub place: RowLocation,
    /// Description of the problem, including the column.
    pub problem: String,
}

/// The number of unusable rows, and the first thousand of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct BadRows {
    count: u64,
    /// The first thousand rows.
    first: Vec<BadRow>,
}

/// Maximum number of rows that are kept. All others are only counted.
const MAX_KEPT_ROWS: usize = 1000;

// === impl Error ===

impl Error {
    /// Creates the error for an unsupported format. FILE in the hint is replaced with the file's name.
    pub(crate) fn form(file: &str, form: &'static str, hint: &str) -> Self {
        // standard input has no name for a command, so FILE stays
        let hint = if file == "-" { hint.replace("'FILE'", "FILE") } else { hint.replace("FILE", file) };
        Self::Form { file: file.to_owned(), form, hint }
    }

    /// Returns the error for a Parquet file if the build has no Parquet support.
    #[cfg(not(feature = "parquet"))]
    pub(crate) fn no_parquet(file: &str) -> Self {
        let hint = "this build has no Parquet: build it with its default features, or use JSON Lines";
        Self::form(file, "a Parquet file", hint)
    }

    /// Returns the path of the file, as the caller gave it.
    pub(crate) fn file(&self) -> &str {
        match self {
            Self::File { file, .. } | Self::Form { file, .. } => file,
        }
    }

    /// Returns the reason, without the path.
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::File { problem, .. } => problem.to_string(),
            Self::Form { form, hint, .. } => format!("it is {form}: {hint}"),
        }
    }
}

// === impl RowLocation ===

impl fmt::Display for RowLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.number)
    }
}

// === impl BadRow ===

impl Serialize for BadRow {
    /// Serializes the row as its error message.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

// === impl BadRows ===

impl BadRows {
    /// Adds a row.
    pub fn add(&mut self, row: BadRow) {
        self.count += 1;
        if self.first.len() < MAX_KEPT_ROWS {
            self.first.push(row);
        }
    }

    /// Returns the number of rows.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the first thousand rows.
    pub fn first(&self) -> &[BadRow] {
        &self.first
    }
}
