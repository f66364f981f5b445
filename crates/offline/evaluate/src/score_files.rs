//! Parsers for the score files of several tools.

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
    ///
    /// # Errors
    /// If the format is unknown, or a score is not a number.
    pub fn read(row: &Row) -> Result<Vec<Self>, BadRow> {
        let has = |column: &str| row.columns().any(|known| known == column);

        let comparisons = if has("scores_chosen") {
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
        };

        match comparisons
            .iter()
            .find(|comparison| comparison.chosen == 0 || comparison.chosen >= comparison.scores.len())
        {
            Some(comparison) => Err(row.error(format!(
                "{}: {} scores, {} of them right",
                comparison.id,
                comparison.scores.len(),
                comparison.chosen
            ))),
            None => Ok(comparisons),
        }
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
        disagreement: row
            .json_text("disagreement")
            .map(|_| numbers(row, "disagreement"))
            .transpose()?
            .and_then(|mut values| values.pop()),
        // the output of `assay score` has a column of this name too
        criteria: if row.json_text("status").is_some() { Vec::new() } else { row.get("criteria")?.unwrap_or_default() },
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
    let scores: Vec<Vec<Box<RawValue>>> = row.require("scores")?;
    let scores = scores.iter().map(|group| group.iter().map(|score| parse_score(score)).collect::<Result<Vec<_>, _>>());
    let scores = scores.collect::<Result<Vec<_>, _>>().map_err(|problem| row.error(format!("scores: {problem}")))?;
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
    let values: Vec<Box<RawValue>> = list_or_single(row, column)?.map_or_else(|| row.require(column), Ok)?;
    let numbers = values.iter().map(|value| parse_score(value)).collect::<Result<_, _>>();
    numbers.map_err(|problem| row.error(format!("{column}: {problem}")))
}

/// Parses a score without rounding, which serde_json does not guarantee. Some tools write each score as a list of one.
fn parse_score(value: &RawValue) -> Result<f64, String> {
    let text = value.get().trim_start_matches('[').trim_end_matches(']').trim();
    let score = text.parse().ok().filter(|score: &f64| score.is_finite());
    score.ok_or_else(|| format!("{:?} is not a score", text.chars().take(40).collect::<String>()))
}

#[cfg(test)]
mod tests;
