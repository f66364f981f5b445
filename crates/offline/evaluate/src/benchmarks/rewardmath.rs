//! RewardMATH: one right solution of a problem among nine wrong ones, each in a row of its own. The metrics are whether
//! it beats all of them, and its reciprocal rank. Wrong solutions with the same score rank before it.

use conversation::{Message, Role};
use records::{BadRow, Columns, Comparison, Row};
use serde_json::Value;

use super::{Benchmark, DEFAULTS, REWARDBENCH_MAX_LENGTH, indicator};
use crate::scored::lowest;
use crate::{ComparisonItem, ScoredComparison};

pub(super) const DEFINITION: Benchmark = Benchmark {
    name: "rewardmath",
    title: "RewardMATH",
    read,
    joins_rows: true,
    columns: &["Accuracy", "Reciprocal rank"],
    judge,
    max_length: REWARDBENCH_MAX_LENGTH,
    sizes: &[483],
    ..DEFAULTS
};

fn read(row: &Row, columns: &Columns) -> Result<Vec<ComparisonItem>, BadRow> {
    let chosen = match row.require::<String>("solution_type")?.as_str() {
        "chosen" => 1,
        "rejected" => 0,
        other => return Err(row.error(format!("solution_type: expected chosen or rejected, found {other:?}"))),
    };

    let problem = Message::new(Role::User, row.require::<String>("problem")?);
    let solution = row.require::<Vec<String>>("eval_solution")?.join("\n");
    let id: Value = row.get("problem_id")?.unwrap_or_default();
    Ok(vec![ComparisonItem::new(
        row,
        id,
        "",
        Comparison::from_texts(vec![problem], vec![solution], chosen, columns.options),
    )])
}

fn judge(scored: &ScoredComparison) -> Vec<f64> {
    let right = lowest(scored.right());
    let ranked_before = scored.wrong().iter().filter(|score| **score >= right).count();
    vec![indicator(ranked_before == 0), 1.0 / (ranked_before + 1) as f64]
}
