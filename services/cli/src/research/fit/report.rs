//! The report of `assay fit`, as JSON and as tables.

use fit::{Histogram, Judgement, Objective, Proportion};
use records::BadRows;
use serde::Serialize;

use super::Origin;
use crate::research::percent;
use crate::screen::{shown, table};

/// The contents of fit.json. The same files, flags and features give the same report.
#[derive(Debug, Serialize)]
pub(super) struct FitReport<'a> {
    #[serde(flatten)]
    pub(super) objective: Objective,
    /// The margin of pairs that have none of their own.
    pub(super) margin: f64,
    /// The remaining gradient or gap at the optimum.
    pub(super) rest: f64,
    #[serde(flatten)]
    pub(super) origin: &'a Origin,
    /// The fingerprint of the features.
    pub(super) features: String,
    pub(super) held_out: Judgement,
    /// Rows that could not be used.
    pub(super) bad_rows: &'a BadRows,
}

/// Characters of the longest bar.
const BAR: usize = 40;

// === impl FitReport ===

impl FitReport<'_> {
    /// Formats the report as tables.
    pub(super) fn text(&self) -> String {
        let Judgement { pairs, folds, accuracy, shorter_wins, longer_wins, differences, uncertainty } = &self.held_out;
        let mut shares = table(&["HELD OUT", "PAIRS", "RIGHT", "+-"], &[1, 2, 3]);
        for (name, Proportion { share, error }) in
            [("the head", accuracy), ("shorter wins", shorter_wins), ("longer wins", longer_wins)]
        {
            shares.add_row([name.to_owned(), pairs.to_string(), percent(*share), percent(*error)]);
        }
        let unsure = uncertainty.map_or_else(String::new, |unsure| {
            let (deviation, open) = (unsure.deviation, 100.0 * unsure.open);
            format!(
                "Across samples of such pairs, a reward difference varies by {deviation:.2} (standard deviation). \
                 Another sample might reverse {open:.0} % of the pairs, whose difference is less than twice that.\n"
            )
        });
        let simple = [(shorter_wins, "shorter"), (longer_wins, "longer")];
        let better = simple.into_iter().find(|(rule, _)| rule.share >= accuracy.share);
        let better = better.map_or_else(String::new, |(_, which)| {
            format!(
                "The head is no better than always choosing the {which} response: use more pairs, or another backbone.\n"
            )
        });
        format!(
            "{}\n{}\n{better}{unsure}Measured with {folds} folds. fit.json has all results.\n",
            shown(&shares),
            bars(differences)
        )
    }
}

/// Formats a histogram, one line for each bin.
fn bars(Histogram { from, counts }: &Histogram) -> String {
    let most = counts.iter().copied().max().unwrap_or_default().max(1);
    let mut bins = table(&["CHOSEN - REJECTED", "PAIRS", ""], &[1]);
    for (bin, count) in (*from..).zip(counts) {
        let name = match bin - from {
            0 => format!("below {from}"),
            last if last as usize == counts.len() - 1 => format!("{} and above", bin - 1),
            _ => format!("{} to {bin}", bin - 1),
        };
        bins.add_row([name, count.to_string(), "#".repeat((count * BAR).div_ceil(most))]);
    }
    shown(&bins)
}
