//! The date that templates get as today's date.

use std::fmt;
use std::str::FromStr;

use jiff::civil;

/// A date in the Gregorian calendar, with the text form `2024-07-26`. This date is the default, because Llama's
/// templates fall back to it, so the published scores of their models were computed with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Date(civil::Date);

// === impl Date ===

impl Date {
    /// Formats midnight of this date like Python's `strftime`.
    pub(crate) fn strftime(self, format: &str) -> Result<String, jiff::Error> {
        let midnight = self.0.at(0, 0, 0, 0);
        jiff::fmt::strtime::format(format, midnight)
    }
}

impl Default for Date {
    fn default() -> Self {
        Self(civil::date(2024, 7, 26))
    }
}

impl FromStr for Date {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let date = civil::Date::strptime("%Y-%m-%d", text);
        date.map(Self).map_err(|_| format!("not a date such as 2024-07-26: {text:?}"))
    }
}

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
