//! PPE: human preferences from an arena, without ties, and sets of 32 responses whose correctness can be verified. Of
//! the latter, only the pairs that the data names are compared. Each data set is a subset.

use conversation::{Message, Role};
use records::{BadRow, Columns, Comparison, Row};
use serde_json::Value;

use super::{Benchmark, DEFAULTS, Mean, indicator};
use crate::ComparisonItem;

pub(super) const DEFINITION: Benchmark = Benchmark {
    name: "ppe",
    title: "PPE",
    read,
    overall: &[("Micro", Mean::Rows), ("Macro", Mean::Sections)],
    ..DEFAULTS
};

fn read(row: &Row, columns: &Columns) -> Result<Vec<ComparisonItem>, BadRow> {
    let pairs: Vec<(usize, usize)> = match row.json_text("sampled_conflict_pairs") {
        Some(_) => conflict_pairs(row)?,
        None => match row.require::<String>("winner")?.as_str() {
            "model_a" => vec![(0, 1)],
            "model_b" => vec![(1, 0)],
            _ => vec![],
        },
    };

    let prompt = Message::new(Role::User, row.require::<String>("prompt")?);
    let id: Value = row.get("question_id")?.unwrap_or_default();
    let subset = data_set_name(&row.place().file);

    let response = |number: usize| row.require::<String>(&format!("response_{}", number + 1));
    let item = |(right, wrong)| {
        let responses = vec![response(right)?, response(wrong)?];
        Ok(ComparisonItem::new(
            row,
            id.clone(),
            subset,
            Comparison::from_texts(vec![prompt.clone()], responses, 1, columns.options),
        ))
    };
    pairs.into_iter().map(item).collect()
}

/// Returns the name of the data set: from folders such as `PPE-MATH-Best-of-K` on the hub, otherwise from the file.
fn data_set_name(file: &str) -> &str {
    let parts = || file.rsplit('/').map(|part| part.split('.').next().unwrap_or(part));
    parts().find_map(|part| Some(part.split_once("PPE-")?.1)).or_else(|| parts().next()).unwrap_or(file)
}

/// Returns the pairs that the data names, the right response first.
fn conflict_pairs(row: &Row) -> Result<Vec<(usize, usize)>, BadRow> {
    let scores: Vec<Value> = row.require("scores")?;
    // true and false in some sets, numbers in others
    let correctness = |index: usize| scores.get(index).map(|score| score.as_f64().unwrap_or(indicator(*score == true)));

    let pair = |(first, second)| match (correctness(first), correctness(second)) {
        (Some(a), Some(b)) if a > b => Ok((first, second)),
        (Some(a), Some(b)) if a < b => Ok((second, first)),
        _ => Err(row.error(format!("sampled_conflict_pairs: exactly one of {first} and {second} must be right"))),
    };
    row.require::<Vec<(usize, usize)>>("sampled_conflict_pairs")?.into_iter().map(pair).collect()
}
