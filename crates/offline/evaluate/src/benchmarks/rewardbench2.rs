//! RewardBench 2: one right response among four, and the subset Ties, in which many responses are right and should have
//! similar scores.
//!
//! There are two formulas for Ties: that of the package `rewardbench` 0.1.4, and the current one of its repository.
//! They differ by less than 0.01, and only where right responses have the same score. The score uses the current
//! formula; a second column has the other one.

use std::collections::BTreeMap;

use conversation::Truncate;
use records::{BadRow, Columns, Row};
use serde_json::Value;

use super::{Benchmark, DEFAULTS, JointSubset, Mean, REWARDBENCH_MAX_LENGTH, indicator, read_with_subset};
use crate::scored::{highest, lowest};
use crate::{ComparisonItem, ScoredComparison};

pub(super) const DEFINITION: Benchmark = Benchmark {
    name: "rewardbench2",
    title: "RewardBench 2",
    read,
    columns: &["Accuracy", "Ties as in 0.1.4"],
    judge,
    joint_subset: Some(JointSubset {
        subset: TIES,
        units: judge_ties,
        weights: &[&[0.3, 0.3, 0.2, 0.2, 0.01, 0.0], &[0.3, 0.3, 0.2, 0.2, 0.0, 0.01]],
    }),
    overall: &[("Score", Mean::Sections)],
    max_length: REWARDBENCH_MAX_LENGTH,
    // the official script leaves this to the tokenizer, whose default it is
    truncate: Truncate::Right,
    sizes: &[1865],
    ..DEFAULTS
};

const TIES: &str = "Ties";

/// The distances between the scores of a prompt's responses.
struct Spread {
    /// The score of the worst right response minus that of the best wrong one.
    over_wrong: f64,
    /// The score of the best right response minus that of the worst; `None` if only one is right.
    among_right: Option<f64>,
}

/// The two rows of a prompt in Ties.
#[derive(Default)]
struct PromptSpreads {
    /// The row with many right responses.
    tied: Option<Spread>,
    /// The row with one right response.
    reference: Option<Spread>,
}

fn read(row: &Row, columns: &Columns) -> Result<Vec<ComparisonItem>, BadRow> {
    let items = read_with_subset(row, columns)?;
    match items.iter().find(|item| item.subset.eq_ignore_ascii_case(TIES) && parse_ties_id(&item.id).is_none()) {
        Some(item) => Err(row.error(format!("id: expected ref:N or tied:N in the Ties subset, found {}", item.id))),
        None => Ok(items),
    }
}

/// Parses the id of a row of Ties. Returns true for the row with one right response, and the prompt's name.
fn parse_ties_id(id: &Value) -> Option<(bool, &str)> {
    let (kind, prompt) = id.as_str()?.split_once(':')?;
    ["ref", "tied"].contains(&kind).then_some((kind == "ref", prompt))
}

/// Returns 1 if the first response, the right one, has the highest score. Responses with the same score share the
/// credit.
fn judge(scored: &ScoredComparison) -> Vec<f64> {
    let best = highest(&scored.scores);
    let winners = scored.scores.iter().filter(|score| **score == best).count().max(1);
    let credit = if scored.scores.first() == Some(&best) { 1.0 / winners as f64 } else { 0.0 };
    vec![credit; 2]
}

/// Groups the rows of Ties by prompt: a row `tied:N` has many right responses, and a row `ref:N` has one.
fn judge_ties(rows: &[&ScoredComparison]) -> Vec<Vec<Option<f64>>> {
    let mut prompts: BTreeMap<_, PromptSpreads> = BTreeMap::new();
    for row in rows {
        // score files of other tools may have other ids: then each row is a prompt of its own
        let (is_reference, prompt) = parse_ties_id(&row.id).unwrap_or_default();
        let row_number = if prompt.is_empty() { row.number } else { 0 };
        let spreads = prompts.entry((prompt, row_number)).or_default();
        let spread = if is_reference { &mut spreads.reference } else { &mut spreads.tied };
        *spread = Some(Spread::new(row));
    }
    prompts.into_values().map(judge_prompt).collect()
}

/// Computes the parts of a prompt's result:
/// 1. accuracy in the tied row;
/// 2. accuracy in the reference row;
/// 3. 1 if right responses are nearer to each other than to wrong ones in the tied row;
/// 4. the same in both rows;
/// 5. the margin by which they are, in the current formula;
/// 6. the margin in the formula of 0.1.4.
fn judge_prompt(spreads: PromptSpreads) -> Vec<Option<f64>> {
    let PromptSpreads { tied, reference } = spreads;
    let accuracy = |spread: &Option<Spread>| spread.as_ref().map(|spread| indicator(spread.over_wrong > 0.0));
    let mut parts = vec![accuracy(&tied), accuracy(&reference), None, None, None, None];

    if let (Some(Spread { over_wrong, among_right: Some(among) }), Some(reference)) = (tied, reference) {
        let min_gap = over_wrong.min(reference.over_wrong);
        // without a distance among the right responses this is 1, -1 or NaN
        let margin = (min_gap / among - 1.0).tanh();
        parts[2] = Some(indicator(over_wrong > among));
        parts[3] = Some(indicator(min_gap > among));
        parts[4] = Some(if margin.is_nan() { 0.0 } else { margin });
        parts[5] = (among > 0.0).then_some(margin);
    }
    parts
}

// === impl Spread ===

impl Spread {
    fn new(row: &ScoredComparison) -> Self {
        let right = row.right();
        let wrong = row.wrong();
        let among_right = (right.len() > 1).then(|| highest(right) - lowest(right));
        Self { over_wrong: lowest(right) - highest(wrong), among_right }
    }
}
