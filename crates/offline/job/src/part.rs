//! Divides the rows of an input between independent jobs.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// One of several ranges of consecutive rows. Neighbors stay together, because they often share a prompt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InputPart {
    /// The number of the part, from 0.
    pub(crate) index: u32,
    pub(crate) count: u32,
}

/// The rows of a part, counted from 0. Field names are a file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowRange {
    /// The first row.
    pub start: usize,
    /// The row after the last one.
    pub end: usize,
    /// The number of rows in the whole input.
    pub total: usize,
}

impl InputPart {
    /// The only part of an input that is not divided.
    pub(crate) const WHOLE: Self = Self { index: 0, count: 1 };

    /// Returns its rows. The sizes of parts differ by at most one row.
    pub fn rows(self, total_rows: usize) -> RowRange {
        let count = self.count as usize;
        let start = |index: usize| index * (total_rows / count) + index.min(total_rows % count);
        RowRange { start: start(self.index as usize), end: start(self.index as usize + 1), total: total_rows }
    }
}

impl FromStr for InputPart {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some((index, count)) = text.split_once('/')
            && let Ok(index) = index.parse()
            && let Ok(count) = count.parse()
            && index < count
        {
            return Ok(Self { index, count });
        }
        Err("expected I/N with I from 0 to N-1: four parts are 0/4 to 3/4, as with sbatch --array=0-3")
    }
}

impl fmt::Display for RowRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rows {} to {} of {}", self.start + 1, self.end, self.total)
    }
}

impl fmt::Display for InputPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index, self.count)
    }
}
