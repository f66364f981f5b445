//! The accuracy of each criterion of a judge: the share of comparisons in which it alone prefers a right response.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::interval::wilson_interval;
use crate::{Kind, ScoredComparison, TableLine};

/// Maximum number of criteria with a line of their own. Each row of a data set may have other ones.
const MAX_LISTED_CRITERIA: usize = 40;

/// Returns a line for each criterion, the most frequent first. Rare ones share the last line if there are too many.
pub fn criterion_lines(scored: &[ScoredComparison]) -> Vec<TableLine> {
    let mut margins = BTreeMap::<&str, Vec<f64>>::new();
    for comparison in scored {
        for criterion in &comparison.criteria {
            margins.entry(&criterion.name).or_default().push(comparison.margin_by(criterion));
        }
    }

    let mut listed = Vec::from_iter(margins);
    listed.sort_by_key(|(_, margins)| Reverse(margins.len()));
    let others = listed.split_off(listed.len().min(MAX_LISTED_CRITERIA));

    let mut lines: Vec<_> = listed.iter().map(|(name, margins)| line(name, margins)).collect();
    if !others.is_empty() {
        let name = format!("{} other criteria", others.len());
        let margins: Vec<_> = others.into_iter().flat_map(|(_, margins)| margins).collect();
        // the criteria of one row are not independent
        lines.push(TableLine { kind: Kind::Section, interval: None, ..line(&name, &margins) });
    }
    lines
}

fn line(name: &str, margins: &[f64]) -> TableLine {
    let rows = margins.len();
    let accuracy = margins.iter().filter(|margin| **margin > 0.0).count() as f64 / rows as f64;
    TableLine {
        kind: Kind::Subset,
        name: name.to_owned(),
        rows,
        ties: margins.iter().filter(|margin| **margin == 0.0).count(),
        values: vec![accuracy],
        interval: Some(wilson_interval(accuracy, rows as f64)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CriterionScores;

    fn pair(name: &str, weight: f32, values: [f32; 2]) -> ScoredComparison {
        let criteria = vec![CriterionScores { name: name.to_owned(), weight, values: values.into() }];
        ScoredComparison { chosen: 1, criteria, ..ScoredComparison::default() }
    }

    #[test]
    fn a_penalty_is_right_if_it_is_lower_and_rare_criteria_share_a_line() {
        let mut scored =
            [[0.1, 0.9], [0.2, 0.3], [0.5, 0.5], [0.9, 0.1]].map(|values| pair("rude", -1.0, values)).to_vec();
        scored.extend((0..50).map(|number| pair(&number.to_string(), 1.0, [0.9, 0.1])));

        let [first, .., last] = &criterion_lines(&scored)[..] else { panic!() };
        assert_eq!((&*first.name, first.rows, first.ties, first.values[0]), ("rude", 4, 1, 0.5));
        assert_eq!((&*last.name, last.rows, last.values[0]), ("11 other criteria", 11, 1.0));
    }
}
