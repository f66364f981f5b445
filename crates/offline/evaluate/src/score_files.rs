//! Parsers for the score files of several tools.

use conversation::split_elements;
use records::{BadRow, Row};
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::ScoredComparison;
use crate::benchmarks::judgebench;

impl ScoredComparison {
    /// Reads the comparisons of a row of a score file. There is one for each row, or all of them in a file that is one
    /// object with a list for each column.
    ///
    /// The file may come from this project, RewardBench (1 and 2), JudgeBench or RewardMATH.
    /// A comparison that lacks a score is an error in its place.
    pub fn read(row: &Row) -> Vec<Result<Self, BadRow>> {
        match Self::read_unchecked(row) {
            Ok(comparisons) => comparisons.into_iter().map(|comparison| comparison.validate(row)).collect(),
            Err(bad_row) => vec![Err(bad_row)],
        }
    }

    /// Checks the scores that were read from a row.
    ///
    /// # Errors
    /// If a score is not finite, or if all responses are right, or none.
    pub fn validate(self, row: &Row) -> Result<Self, BadRow> {
        let problem = if !self.scores.iter().all(|score| score.is_finite()) {
            "a score is missing, or is not a finite number".to_owned()
        } else if self.chosen == 0 || self.chosen >= self.scores.len() {
            format!("{} scores, {} of them right", self.scores.len(), self.chosen)
        } else {
            return Ok(self);
        };
        Err(row.error(if self.id.is_null() { problem } else { format!("id {}: {problem}", self.id) }))
    }

    fn read_unchecked(row: &Row) -> Result<Vec<Self>, BadRow> {
        let has = |column: &str| row.columns().any(|known| known == column);

        Ok(if has("scores_chosen") {
            pairs_of_rewardbench(row)?
        } else if has("num_correct") {
            groups_of_rewardbench(row)?
        } else if has("judgments") {
            vec![row_of_judgebench(row)?]
        } else if has("solution_reference") {
            vec![Self { id: row.require("problem")?, chosen: 1, scores: numbers(row, "score")?, ..Self::default() }]
        } else if has("rejected") && !has("scores") {
            vec![pair_of_rewardbench(row)?]
        } else {
            vec![own_format(row)?]
        })
    }
}

/// Reads a row that `assay eval` has written.
fn own_format(row: &Row) -> Result<ScoredComparison, BadRow> {
    // read first: files of unknown formats lack this column, and the error names it
    let scores = numbers(row, "scores")?;
    Ok(ScoredComparison {
        number: row.get("number")?.unwrap_or_default(),
        id: row.get("id")?.unwrap_or_default(),
        subset: row.get("subset")?.unwrap_or_default(),
        prompt_of: row.get("prompt_of")?,
        wins_ties: row.get("wins_ties")?.unwrap_or_default(),
        chosen: row.get("chosen")?.unwrap_or(1),
        scores,
        tokens: row.get("tokens")?.unwrap_or_default(),
        truncated: row.get("truncated")?.unwrap_or_default(),
        disagreement: row.json_text("disagreement").map(parse_score).filter(|value| value.is_finite()),
        criteria: row.get("criteria")?.unwrap_or_default(),
        depends_on_order: row.get("depends_on_order")?.unwrap_or_default(),
    })
}

/// Reads `scores_chosen`, `scores_rejected`, `subset` and `id`. Each is a list with an entry for each pair, or the
/// value of one pair.
fn pairs_of_rewardbench(row: &Row) -> Result<Vec<ScoredComparison>, BadRow> {
    let chosen = numbers(row, "scores_chosen")?;
    let rejected = numbers(row, "scores_rejected")?;
    let scores = chosen.iter().zip(&rejected).map(|(chosen, rejected)| vec![*chosen, *rejected]).collect();
    if chosen.len() != rejected.len() {
        return Err(row.error("scores_chosen and scores_rejected have different lengths"));
    }
    let chosen = vec![1; chosen.len()];
    from_columns(row, scores, chosen)
}

/// Reads `chosen` and `rejected`, one row for each pair, as the `rewardbench` command writes them with `--save_all`.
fn pair_of_rewardbench(row: &Row) -> Result<ScoredComparison, BadRow> {
    let right = numbers(row, "chosen")?;
    let wrong = numbers(row, "rejected")?;
    let id = row.get("id")?.unwrap_or_default();
    let subset = row.get("subset")?.unwrap_or_default();
    Ok(ScoredComparison {
        id,
        subset,
        chosen: right.len(),
        scores: [right, wrong].concat(),
        ..ScoredComparison::default()
    })
}

/// Reads a row of JudgeBench's own output: the row of the data, with the scores of a reward model.
fn row_of_judgebench(row: &Row) -> Result<ScoredComparison, BadRow> {
    let judgments: Vec<Box<RawValue>> = row.require("judgments")?;
    let first = judgments.first().ok_or_else(|| row.error("judgments is an empty list"))?;
    let first = Row::parse(row.place().clone(), first.get().as_bytes().to_vec())?;
    let mut scores = numbers(&first, "judgment.scores")?;

    let wins_ties = judgebench::is_b_right(row)?;
    if wins_ties {
        scores.reverse();
    }

    Ok(ScoredComparison {
        id: row.get("pair_id")?.unwrap_or_default(),
        subset: judgebench::category(row)?.to_owned(),
        wins_ties,
        chosen: 1,
        scores,
        ..ScoredComparison::default()
    })
}

/// Reads `scores`, `num_correct`, `subset` and `id`, each a list with an entry for each prompt.
fn groups_of_rewardbench(row: &Row) -> Result<Vec<ScoredComparison>, BadRow> {
    let groups = row.json_text("scores").ok_or_else(|| row.missing("scores"))?;
    let scores = elements(groups).into_iter().map(parse_scores).collect();
    from_columns(row, scores, row.require("num_correct")?)
}

fn from_columns(row: &Row, scores: Vec<Vec<f64>>, chosen: Vec<usize>) -> Result<Vec<ScoredComparison>, BadRow> {
    let subsets: Vec<String> = list_or_single(row, "subset")?.unwrap_or_else(|| vec![String::new(); scores.len()]);
    let ids = list_or_single(row, "id")?.unwrap_or_else(|| vec![Value::Null; scores.len()]);
    if [subsets.len(), ids.len(), chosen.len()] != [scores.len(); 3] {
        return Err(row.error("its columns have different lengths"));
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
fn list_or_single<T: DeserializeOwned>(row: &Row, column: &str) -> Result<Option<Vec<T>>, BadRow> {
    match row.json_text(column) {
        Some(text) if !text.starts_with('[') => Ok(row.get(column)?.map(|comparison| vec![comparison])),
        _ => row.get(column),
    }
}

/// Reads a column with scores.
fn numbers(row: &Row, column: &str) -> Result<Vec<f64>, BadRow> {
    row.json_text(column).map(parse_scores).ok_or_else(|| row.missing(column))
}

fn parse_scores(json: &str) -> Vec<f64> {
    elements(json).into_iter().map(parse_score).collect()
}

/// Splits a list, in which Python may have written NaN. Any other value is a list of one.
fn elements(json: &str) -> Vec<&str> {
    split_elements(json).unwrap_or_else(|_| vec![json])
}

/// Parses a score without rounding, which serde_json does not guarantee; NaN if it is no number. Some tools write each
/// score as a list of one.
fn parse_score(json: &str) -> f64 {
    json.trim_start_matches('[').trim_end_matches(']').trim().parse().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests;
