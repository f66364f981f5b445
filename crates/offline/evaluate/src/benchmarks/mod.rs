//! Definitions of the benchmarks as data: how to read their rows, judge a row, and compute the score.

pub(crate) mod judgebench;
mod ppe;
mod rewardbench;
mod rewardbench2;
mod rewardmath;
mod rmb;
mod rmbench;

use std::num::NonZeroUsize;

use conversation::Truncate;
use records::{BadRow, Columns, Comparison, Row};
use serde_json::Value;

use crate::scored::highest;
use crate::{ComparisonItem, ScoredComparison};

/// The definition of a benchmark.
#[derive(Debug, Clone, Copy)]
pub struct Benchmark {
    /// The name on the command line.
    pub name: &'static str,
    /// The name in reports.
    pub title: &'static str,
    /// Reads the comparisons of a row; none if the benchmark's rules leave the row out.
    pub(crate) read: fn(&Row, &Columns) -> Result<Vec<ComparisonItem>, BadRow>,
    /// True if adjacent rows with the same prompt form one comparison.
    pub(crate) joins_rows: bool,
    /// The names of a row's values, which are from 0 to 1. The first one makes the score.
    pub columns: &'static [&'static str],
    /// Computes a row's values.
    pub(crate) judge: fn(&ScoredComparison) -> Vec<f64>,
    /// A subset whose rows are judged together.
    pub(crate) joint_subset: Option<JointSubset>,
    /// Subsets that are shown as one. Without sections, each subset is shown by itself.
    pub(crate) sections: &'static [Section],
    /// The names of the overall scores, and how each is averaged.
    pub(crate) overall: &'static [(&'static str, Mean)],
    /// Maximum length of a conversation in tokens, by the benchmark's rules.
    pub max_length: Option<NonZeroUsize>,
    /// The side from which longer conversations are truncated.
    pub truncate: Truncate,
    /// The number of rows in each split of the complete benchmark; empty if that is not known.
    pub(crate) sizes: &'static [usize],
    /// The subsets that a complete run has, besides those of its sections.
    pub(crate) subsets: &'static [&'static str],
}

/// Several subsets that are shown as one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Section {
    pub(crate) name: &'static str,
    pub(crate) weight: f64,
    /// The subsets, with their weights.
    pub(crate) subsets: &'static [(&'static str, f64)],
}

/// The way in which a score is averaged over all subsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mean {
    /// All rows have the same weight.
    Rows,
    /// All sections have their own weight, however many rows they have.
    Sections,
}

/// The rules for a subset whose rows are judged together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JointSubset {
    pub(crate) subset: &'static str,
    /// Computes the values of each prompt, in several parts. A part without a value is left out of its mean.
    pub(crate) units: fn(&[&ScoredComparison]) -> Vec<Vec<Option<f64>>>,
    /// The weights of the parts' means, for each column.
    pub(crate) weights: &'static [&'static [f64]],
}

/// All benchmarks.
pub static BENCHMARKS: [Benchmark; 8] = [
    rewardbench::DEFINITION,
    rewardbench2::DEFINITION,
    rmbench::DEFINITION,
    judgebench::DEFINITION,
    rmb::DEFINITION,
    ppe::DEFINITION,
    rewardmath::DEFINITION,
    Benchmark { name: "pairs", title: "Pairs", read: read_own_pair, ..DEFAULTS },
];

/// A benchmark for comparisons of any origin. Most other benchmarks take their defaults from it.
const DEFAULTS: Benchmark = Benchmark {
    name: "",
    title: "",
    read: read_comparison,
    joins_rows: false,
    columns: &["Accuracy"],
    judge: judge_best_response,
    joint_subset: None,
    sections: &[],
    overall: &[("Score", Mean::Rows)],
    max_length: None,
    truncate: Truncate::Left,
    sizes: &[],
    subsets: &[],
};

/// The limit in RewardBench's scripts, which other benchmarks have adopted.
const REWARDBENCH_MAX_LENGTH: Option<NonZeroUsize> = NonZeroUsize::new(2048);

/// Returns the benchmark with this name.
pub fn find_benchmark(name: &str) -> Option<&'static Benchmark> {
    BENCHMARKS.iter().find(|benchmark| benchmark.name == name)
}

// === impl Benchmark ===

impl Benchmark {
    /// Returns the value of a row, unless it is judged together with others.
    pub fn result(&self, scored: &ScoredComparison) -> Option<f64> {
        let is_joint =
            self.joint_subset.as_ref().is_some_and(|joint| joint.subset.eq_ignore_ascii_case(&scored.subset));
        (self.judge)(scored).first().copied().filter(|_| !is_joint)
    }
}

/// Reads a row with prompt, chosen and rejected, and optionally `id` and `subset`.
fn read_comparison(row: &Row, columns: &Columns) -> Result<Vec<ComparisonItem>, BadRow> {
    let subset: String = row.get("subset")?.unwrap_or_default();
    let id: Value = row.get("id")?.unwrap_or_default();
    Ok(vec![ComparisonItem::new(row, id, subset, Comparison::from_row(row, columns)?)])
}

/// Reads a row in the same way, and checks its prompt. Those of published benchmarks are known to be texts.
fn read_own_pair(row: &Row, columns: &Columns) -> Result<Vec<ComparisonItem>, BadRow> {
    let items = read_comparison(row, columns)?;
    items.iter().try_for_each(|item| records::check_prompt(row, &item.comparison, columns))?;
    Ok(items)
}

/// Reads a row in the same way, but requires `subset`.
fn read_with_subset(row: &Row, columns: &Columns) -> Result<Vec<ComparisonItem>, BadRow> {
    row.require::<String>("subset")?;
    read_comparison(row, columns)
}

/// Returns 1 if the best response is a right one. A tie counts as wrong, unless the benchmark says otherwise.
fn judge_best_response(scored: &ScoredComparison) -> Vec<f64> {
    let right = highest(scored.right());
    let wrong = highest(scored.wrong());
    vec![indicator(right > wrong || (scored.wins_ties && right >= wrong))]
}

/// Returns 1 for true and 0 for false.
fn indicator(is_right: bool) -> f64 {
    f64::from(u8::from(is_right))
}

#[cfg(test)]
mod tests;
