//! JudgeBench: pairs of which one response is objectively right. Its own score counts all pairs equally (micro
//! average). Papers also quote the mean of the four categories (macro average).
//!
//! The official judge answers "A>B" if A has the higher score, and "B>A" otherwise. B therefore wins ties.

use conversation::{Message, Role};
use records::{BadRow, Columns, Comparison, Row};
use serde_json::Value;

use super::{Benchmark, DEFAULTS, Mean};
use crate::ComparisonItem;

pub(super) const DEFINITION: Benchmark = Benchmark {
    name: "judgebench",
    title: "JudgeBench",
    read,
    overall: &[("Micro", Mean::Rows), ("Macro", Mean::Sections)],
    sizes: &[350, 270],
    ..DEFAULTS
};

/// Prefixes of the sources' names, with their categories.
const CATEGORIES: [(&str, &str); 4] = [
    ("mmlu-pro", "Knowledge"),
    ("livebench-reasoning", "Reasoning"),
    ("livebench-math", "Math"),
    ("livecodebench", "Coding"),
];

fn read(row: &Row, columns: &Columns) -> Result<Vec<ComparisonItem>, BadRow> {
    let mut responses: Vec<String> = vec![row.require("response_A")?, row.require("response_B")?];
    let wins_ties = is_b_right(row)?;
    if wins_ties {
        responses.swap(0, 1);
    }

    let question = Message::new(Role::User, row.require::<String>("question")?);
    let comparison = Comparison::from_texts(vec![question], responses, 1, columns.options);
    let id: Value = row.get("pair_id")?.unwrap_or_default();
    Ok(vec![ComparisonItem { wins_ties, ..ComparisonItem::new(row, id, category(row)?, comparison) }])
}

/// Returns true if response B is the right one.
pub(crate) fn is_b_right(row: &Row) -> Result<bool, BadRow> {
    match row.require::<String>("label")?.as_str() {
        "A>B" => Ok(false),
        "B>A" => Ok(true),
        other => Err(row.error(format!("label: expected A>B or B>A, found {other:?}"))),
    }
}

/// Returns the category of a row, which its source determines.
pub(crate) fn category(row: &Row) -> Result<&'static str, BadRow> {
    let source: String = row.require("source")?;
    let found = CATEGORIES.iter().find(|(prefix, _)| source.starts_with(prefix));
    found
        .map(|(_, category)| *category)
        .ok_or_else(|| row.error(format!("source: {source:?} belongs to no known category")))
}
