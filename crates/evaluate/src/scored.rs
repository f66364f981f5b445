//! Comparisons with their scores, and parsers for the score files of several tools.

use records::{BadRow, Row};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::benchmarks::judgebench;

/// A comparison with its scores. Tables are computed from these.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ScoredComparison {
    /// The number of the comparison in the data, from 1.
    pub number: u64,
    /// The id in the data.
    pub id: Value,
    /// The subset of the benchmark.
    pub subset: String,
    /// True if the right response wins when both have the same score.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub wins_ties: bool,
    /// The number of right responses. Their scores come first.
    pub chosen: usize,
    /// The scores, one for each response.
    pub scores: Vec<f64>,
    /// The length of each conversation in tokens, if known.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<u32>,
    /// The number of conversations that were truncated.
    #[serde(skip_serializing_if = "is_zero")]
    pub truncated: usize,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

// === impl ScoredComparison ===

impl ScoredComparison {
    /// Returns the scores of the right responses.
    pub fn right(&self) -> &[f64] {
        self.scores.split_at_checked(self.chosen).unwrap_or_default().0
    }

    /// Returns the scores of the wrong responses.
    pub fn wrong(&self) -> &[f64] {
        self.scores.split_at_checked(self.chosen).unwrap_or_default().1
    }

    /// Returns the score of the best right response minus that of the best wrong one.
    pub fn margin(&self) -> f64 {
        highest(self.right()) - highest(self.wrong())
    }

    /// Returns true if a right and a wrong response have the same score.
    pub fn is_tied(&self) -> bool {
        self.right().iter().any(|score| self.wrong().contains(score))
    }

    /// Returns the mean length of the right responses minus that of the wrong ones, in tokens; `None` if lengths are
    /// not known.
    pub(crate) fn longer_by(&self) -> Option<f64> {
        let (right, wrong) =
            self.tokens.split_at_checked(self.chosen).filter(|_| self.tokens.len() == self.scores.len())?;
        let mean = |tokens: &[u32]| tokens.iter().copied().map(f64::from).sum::<f64>() / tokens.len() as f64;
        Some(mean(right) - mean(wrong)).filter(|by| by.is_finite())
    }

    /// Reads the comparisons of a row of a score file. There is one for each row, or all of them in a file that is one
    /// object with a list for each column.
    ///
    /// The file may come from this project, RewardBench (1 and 2), JudgeBench or RewardMATH.
    ///
    /// # Errors
    /// If the format is unknown, or a score is not a number.
    pub fn read(row: &Row) -> Result<Vec<Self>, BadRow> {
        let has = |column: &str| row.columns().any(|known| known == column);
        let read = if has("scores_chosen") {
            pairs_of_rewardbench(row)?
        } else if has("num_correct") {
            groups_of_rewardbench(row)?
        } else if has("judgments") {
            vec![judgebench::judged(row)?]
        } else if has("solution_reference") {
            vec![Self { id: row.need("problem")?, chosen: 1, scores: numbers(row, "score")?, ..Self::default() }]
        } else if has("rejected") && !has("scores") {
            vec![pair_of_rewardbench(row)?]
        } else {
            vec![own(row)?]
        };
        match read.iter().find(|one| one.chosen == 0 || one.chosen >= one.scores.len()) {
            Some(one) => Err(row.bad(format!("{}: {} scores, {} of them right", one.id, one.scores.len(), one.chosen))),
            None => Ok(read),
        }
    }
}

/// Returns the highest score.
pub(crate) fn highest(scores: &[f64]) -> f64 {
    scores.iter().copied().fold(f64::NEG_INFINITY, f64::max)
}

/// Returns the lowest score.
pub(crate) fn lowest(scores: &[f64]) -> f64 {
    scores.iter().copied().fold(f64::INFINITY, f64::min)
}

// === files ===

fn own(row: &Row) -> Result<ScoredComparison, BadRow> {
    // read first: files of unknown formats lack this column, and the error names it
    let scores = numbers(row, "scores")?;
    Ok(ScoredComparison {
        number: row.get("number")?.unwrap_or_default(),
        id: row.get("id")?.unwrap_or_default(),
        subset: row.get("subset")?.unwrap_or_default(),
        wins_ties: row.get("wins_ties")?.unwrap_or_default(),
        chosen: row.get("chosen")?.unwrap_or(1),
        scores,
        tokens: row.get("tokens")?.unwrap_or_default(),
        truncated: row.get("truncated")?.unwrap_or_default(),
    })
}

/// Reads `scores_chosen`, `scores_rejected`, `subset` and `id`. Each is a list with an entry for each pair, or the
/// value of one pair.
fn pairs_of_rewardbench(row: &Row) -> Result<Vec<ScoredComparison>, BadRow> {
    let (chosen, rejected) = (numbers(row, "scores_chosen")?, numbers(row, "scores_rejected")?);
    let scores = chosen.iter().zip(&rejected).map(|(chosen, rejected)| vec![*chosen, *rejected]).collect();
    if chosen.len() != rejected.len() {
        return Err(row.bad("scores_chosen and scores_rejected have different lengths"));
    }
    let chosen = vec![1; chosen.len()];
    of_columns(row, scores, chosen)
}

/// Reads `chosen` and `rejected`, one row for each pair, as the `rewardbench` command writes them with `--save_all`.
fn pair_of_rewardbench(row: &Row) -> Result<ScoredComparison, BadRow> {
    let (right, wrong) = (numbers(row, "chosen")?, numbers(row, "rejected")?);
    let (id, subset) = (row.get("id")?.unwrap_or_default(), row.get("subset")?.unwrap_or_default());
    Ok(ScoredComparison {
        id,
        subset,
        chosen: right.len(),
        scores: [right, wrong].concat(),
        ..ScoredComparison::default()
    })
}

/// Reads `scores`, `num_correct`, `subset` and `id`, each a list with an entry for each prompt.
fn groups_of_rewardbench(row: &Row) -> Result<Vec<ScoredComparison>, BadRow> {
    let scores: Vec<Vec<Box<RawValue>>> = row.need("scores")?;
    let scores = scores.iter().map(|group| group.iter().map(|score| number(score)).collect::<Result<Vec<_>, _>>());
    let scores = scores.collect::<Result<Vec<_>, _>>().map_err(|problem| row.bad(format!("scores: {problem}")))?;
    of_columns(row, scores, row.need("num_correct")?)
}

fn of_columns(row: &Row, scores: Vec<Vec<f64>>, chosen: Vec<usize>) -> Result<Vec<ScoredComparison>, BadRow> {
    let subsets: Vec<String> = listed(row, "subset")?.unwrap_or_else(|| vec![String::new(); scores.len()]);
    let ids = listed(row, "id")?.unwrap_or_else(|| vec![Value::Null; scores.len()]);
    if [subsets.len(), ids.len(), chosen.len()] != [scores.len(); 3] {
        return Err(row.bad("its columns have different lengths"));
    }
    let rows = scores.into_iter().zip(chosen).zip(subsets.into_iter().zip(ids));
    let scored = rows.map(|((scores, chosen), (subset, id))| ScoredComparison {
        id,
        subset,
        chosen,
        scores,
        ..ScoredComparison::default()
    });
    Ok(scored.collect())
}

/// Reads a column with a list of values, or with a single one.
fn listed<T: DeserializeOwned>(row: &Row, column: &str) -> Result<Option<Vec<T>>, BadRow> {
    match row.written(column) {
        Some(text) if !text.starts_with('[') => Ok(row.get(column)?.map(|one| vec![one])),
        _ => row.get(column),
    }
}

/// Reads a column with scores.
pub(crate) fn numbers(row: &Row, column: &str) -> Result<Vec<f64>, BadRow> {
    let values: Vec<Box<RawValue>> = listed(row, column)?.map_or_else(|| row.need(column), Ok)?;
    let numbers = values.iter().map(|value| number(value)).collect::<Result<_, _>>();
    numbers.map_err(|problem| row.bad(format!("{column}: {problem}")))
}

/// Parses a score without rounding, which serde_json does not guarantee. Some tools write each score as a list of one.
fn number(value: &RawValue) -> Result<f64, String> {
    let text = value.get().trim_start_matches('[').trim_end_matches(']').trim();
    let number = text.parse().ok().filter(|number: &f64| number.is_finite());
    number.ok_or_else(|| format!("{:?} is not a score", text.chars().take(40).collect::<String>()))
}

#[cfg(test)]
mod tests;
