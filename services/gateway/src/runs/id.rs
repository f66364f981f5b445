//! The identity of a run: a tenant, a reward, and a name that the caller may choose, or else the pin of its key.

use proto::v1;
use serde::{Deserialize, Serialize};

use crate::metrics::Owner;
use crate::tenants::{KeyPolicy, OTHER_TENANTS};

/// A run. The registry stores it under the names of these fields.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub(crate) struct RunId {
    pub(crate) tenant: String,
    pub(crate) model: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<RunName>,
    /// The pin of the callers' keys, such as `generation 1`. Empty without one, and in a run with a name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) pin: String,
}

/// The name of a run: one line of limited length. It is any text, so whatever shows it must escape it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub(crate) struct RunName(String);

const MAX_NAME_CHARS: usize = 128;
/// Number of hexadecimal digits that end a shortened name.
const HASH_DIGITS: usize = 8;
/// The name of all runs of a tenant that have found no room for their own.
const OTHER_RUNS: &str = "(other)";

// === impl RunId ===

impl RunId {
    pub(crate) fn new(owner: Owner, name: Option<RunName>, key: Option<&KeyPolicy>) -> Self {
        let pin = if name.is_none() { key.map(describe_pin).unwrap_or_default() } else { String::new() };
        Self { tenant: owner.tenant, model: owner.model, name, pin }
    }

    /// Returns the run whose statistics belong into a row of the status.
    pub(super) fn of_row(row: &v1::Usage) -> Self {
        let name = RunName::new(&row.run_name);
        Self { tenant: row.tenant.clone(), model: row.model.clone(), name, pin: row.run_pin.clone() }
    }

    /// Returns its row in the status, without any figures.
    pub(super) fn into_row(self) -> v1::Usage {
        let run_name = self.name.map(|name| name.0).unwrap_or_default();
        v1::Usage { tenant: self.tenant, model: self.model, run_name, run_pin: self.pin, ..v1::Usage::default() }
    }

    pub(crate) fn name(&self) -> Option<&str> {
        self.name.as_ref().map(RunName::as_str)
    }

    /// Returns true if it mixes the runs of a tenant that have found no room. A fall of its checks means nothing.
    pub(super) fn mixes_names(&self) -> bool {
        self.name() == Some(OTHER_RUNS)
    }

    /// Returns true if it mixes the tenants that have found no room.
    pub(super) fn mixes_tenants(&self) -> bool {
        self.tenant == OTHER_TENANTS && self.name.is_none()
    }
}

/// Returns the pin of a key as text. The registry stores it, so other words would start other runs.
fn describe_pin(key: &KeyPolicy) -> String {
    let terms = [
        key.generation.map(|generation| format!("generation {generation}")),
        key.fingerprint.as_ref().map(|fingerprint| format!("fingerprint {:.12}", fingerprint.to_string())),
        key.reward_digest.as_ref().map(|digest| format!("digest {}", digest.as_str())),
    ];
    Vec::from_iter(terms.into_iter().flatten()).join(", ")
}

// === impl RunName ===

impl RunName {
    /// Reads a name; None if it is empty. No name is an error, because that would cost a score.
    ///
    /// A long name keeps its start, and ends with a hash of the whole. The runs of a sweep often differ only at the end.
    pub(crate) fn new(text: &str) -> Option<Self> {
        let line = text.replace(char::is_control, " ");
        let name = line.trim();
        if name.is_empty() {
            return None;
        }
        if name.chars().count() <= MAX_NAME_CHARS {
            return Some(Self(name.to_owned()));
        }

        let start: String = name.chars().take(MAX_NAME_CHARS - HASH_DIGITS - 1).collect();
        Some(Self(format!("{start}~{}", &blake3::hash(name.as_bytes()).to_hex()[..HASH_DIGITS])))
    }

    pub(super) fn other() -> Self {
        Self(OTHER_RUNS.to_owned())
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_gives_one_short_line_that_names_the_same_run_again() {
        let long = "é".repeat(500);
        let texts = [" a\nb\u{1b} ".to_owned(), format!("{long}-seed1"), format!("{long}-seed2")];
        let [short, first, second] = texts.map(|text| RunName::new(&text).unwrap());

        assert_eq!(short.as_str(), "a b");
        assert_ne!(first, second);
        assert_eq!(first.as_str().chars().count(), MAX_NAME_CHARS);
        assert_eq!(RunName::new(first.as_str()), Some(first));
        assert_eq!(RunName::new(" \t"), None);
    }
}
