//! The ranks of a process, as text in flags and settings.

use std::ops::Range;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A range of consecutive ranks, as text `0..2`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RankRange(pub(crate) Range<usize>);

// === impl RankRange ===

impl FromStr for RankRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (first, end) = text.split_once("..")?;
            let range = first.trim().parse().ok()?..end.trim().parse().ok()?;
            (!range.is_empty()).then_some(Self(range))
        };
        parse().ok_or_else(|| format!("{text:?} is not a range of ranks, expected first..last+1, such as 0..2"))
    }
}

impl<'de> Deserialize<'de> for RankRange {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl Serialize for RankRange {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{}..{}", self.0.start, self.0.end))
    }
}
