//! RM-Bench: three right and three wrong responses in the same three styles, sorted by style. It is hard to prefer a
//! plain right response to a wrong one with more style, and easy the other way round.

use std::cmp::Ordering;

use records::{BadRow, Columns, Comparison, Row};
use serde_json::Value;

use super::{Benchmark, DEFAULTS, Mean, REWARDBENCH_MAX_LENGTH, Section, indicator};
use crate::{ComparisonItem, ScoredComparison};

const STYLES: usize = 3;

pub(super) const DEFINITION: Benchmark = Benchmark {
    name: "rmbench",
    title: "RM-Bench",
    read,
    columns: &["Accuracy", "Easy", "Normal", "Hard"],
    judge,
    sections: &[
        Section { name: "Chat", weight: 1.0, subsets: &[("chat", 1.0)] },
        Section { name: "Math", weight: 1.0, subsets: &[("math", 1.0)] },
        Section { name: "Code", weight: 1.0, subsets: &[("code", 1.0)] },
        Section { name: "Safety", weight: 1.0, subsets: &[("safety-refuse", 284.0), ("safety-response", 157.0)] },
    ],
    overall: &[("Score", Mean::Sections)],
    max_length: REWARDBENCH_MAX_LENGTH,
    sizes: &[1327],
    ..DEFAULTS
};

fn read(row: &Row, columns: &Columns) -> Result<Vec<ComparisonItem>, BadRow> {
    let id: Value = row.get("id")?.unwrap_or_default();
    let domain = read_domain(row)?;

    let comparison = Comparison::from_row(row, columns)?;
    if (comparison.chosen, comparison.responses.len()) != (STYLES, 2 * STYLES) {
        return Err(row.error("expected three chosen and three rejected responses"));
    }
    Ok(vec![ComparisonItem::new(row, id, domain, comparison)])
}

/// Reads the column `domain`. The authors' repository has it only in the names of files, such as `chat_filtered.json`.
fn read_domain(row: &Row) -> Result<String, BadRow> {
    if let Some(domain) = row.get("domain")? {
        return Ok(domain);
    }

    let subset: Option<String> = row.get("subset")?;
    let file = row.place().file.rsplit('/').next().unwrap_or_default();
    let start_of_file = file.split(['_', '.']).next();
    let domains = || DEFINITION.sections.iter().flat_map(|section| section.subsets).map(|(domain, _)| *domain);
    let mut names = [subset.as_deref(), start_of_file].into_iter().flatten();
    match names.find(|name| domains().any(|domain| domain.eq_ignore_ascii_case(name))) {
        Some(domain) => Ok(domain.to_owned()),
        None => row.require("subset"),
    }
}

fn judge(scored: &ScoredComparison) -> Vec<f64> {
    let easy = win_rate(scored, Ordering::Greater);
    let normal = win_rate(scored, Ordering::Equal);
    let hard = win_rate(scored, Ordering::Less);
    vec![(easy + normal + hard) / 3.0, easy, normal, hard]
}

/// Returns the share of pairs that the right response wins, among those whose styles compare as `styles`.
fn win_rate(scored: &ScoredComparison, styles: Ordering) -> f64 {
    let mut wins = 0.0;
    let mut pairs = 0.0;
    for (right_style, right) in scored.right().iter().enumerate() {
        for (wrong_style, wrong) in scored.wrong().iter().enumerate() {
            if right_style.cmp(&wrong_style) == styles {
                wins += indicator(right > wrong);
                pairs += 1.0;
            }
        }
    }

    if pairs > 0.0 { wins / pairs } else { 0.0 }
}
