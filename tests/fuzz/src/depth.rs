//! The depth of all tests that repeat a check for many mutations, seeds, templates or models.

use std::env::{self, VarError};

/// The value of the variable `TEST_DEPTH`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// The default, for every change.
    Quick,
    /// The depth before a release.
    Full,
    /// The depth of `make fuzz`: like `Full`, with millions of mutations on all cores.
    Fuzz,
}

impl Depth {
    /// Reads the variable.
    ///
    /// # Panics
    /// If its value is unknown.
    #[expect(clippy::disallowed_methods, reason = "only tests read this variable")]
    pub fn from_env() -> Self {
        match env::var("TEST_DEPTH").as_deref() {
            Err(VarError::NotPresent) | Ok("" | "quick") => Self::Quick,
            Ok("full") => Self::Full,
            Ok("fuzz") => Self::Fuzz,
            _ => panic!("TEST_DEPTH has an unknown value: set it to quick, full or fuzz"),
        }
    }
}

/// Returns the value for the depth of this run.
pub fn by_depth<T>(quick: T, full: T) -> T {
    if Depth::from_env() == Depth::Quick { quick } else { full }
}
