//! JudgeBench: pairs of which one response is objectively right. Its own score counts all pairs equally (micro
//! average). Papers also quote the mean of the four categories (macro average).
//!
//! The official judge answers "A>B" if A has the higher score, and "B>A" otherwise. B therefore wins ties.

use prompt::{Message, Role};
use records::{BadRow, Columns, Comparison, Row};
use serde_json::Value;
use serde_json::value::RawValue;

use super::{Benchmark, Mean, PLAIN};
use crate::scored::numbers;
use crate::{ComparisonItem, ScoredComparison};

pub(super) const DEFINITION: Benchmark = Benchmark {
    name: "judgebench",
    title: "JudgeBench",
    read,
    overall: &[("Micro", Mean::Rows), ("Macro", Mean::Sections)],
    ..PLAIN
};

/// Prefixes of the sources' names, with their categories.
const CATEGORIES: [(&str, &str); 4] = [
    ("mmlu-pro", "Knowledge"),
    ("livebench-reasoning", "Reasoning"),
    ("livebench-math", "Math"),
    ("livecodebench", "Coding"),
];

fn read(row: &Row, _: &Columns) -> Result<Vec<ComparisonItem>, BadRow> {
    let mut responses: Vec<String> = vec![row.need("response_A")?, row.need("response_B")?];
    let wins_ties = is_b(row)?;
    if wins_ties {
        responses.swap(0, 1);
    }
    let question = Message::new(Role::User, row.need::<String>("question")?);
    let comparison = Comparison::texts(vec![question], responses, 1);
    let id: Value = row.get("pair_id")?.unwrap_or_default();
    Ok(vec![ComparisonItem { wins_ties, ..ComparisonItem::new(row, id, category(row)?, comparison) }])
}

/// Reads a row of JudgeBench's own output: the row of the data, with the scores of a reward model.
pub(crate) fn judged(row: &Row) -> Result<ScoredComparison, BadRow> {
    let judgments: Vec<Box<RawValue>> = row.need("judgments")?;
    let first = judgments.first().ok_or_else(|| row.bad("judgments is an empty list"))?;
    let first = Row::parse(row.place().clone(), first.get().as_bytes().to_vec())?;
    let mut scores = numbers(&first, "judgment.scores")?;
    let wins_ties = is_b(row)?;
    if wins_ties {
        scores.reverse();
    }
    let id = row.get("pair_id")?.unwrap_or_default();
    Ok(ScoredComparison {
        id,
        subset: category(row)?.to_owned(),
        wins_ties,
        chosen: 1,
        scores,
        ..ScoredComparison::default()
    })
}

/// Returns true if response B is the right one.
fn is_b(row: &Row) -> Result<bool, BadRow> {
    match row.need::<String>("label")?.as_str() {
        "A>B" => Ok(false),
        "B>A" => Ok(true),
        other => Err(row.bad(format!("label: expected A>B or B>A, found {other:?}"))),
    }
}

fn category(row: &Row) -> Result<&'static str, BadRow> {
    let source: String = row.need("source")?;
    let found = CATEGORIES.iter().find(|(start, _)| source.starts_with(start));
    found
        .map(|(_, category)| *category)
        .ok_or_else(|| row.bad(format!("source: {source:?} belongs to no known category")))
}
