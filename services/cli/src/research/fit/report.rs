//! The report of `assay fit`, as JSON and as tables.

use evaluate::wilson_interval;
use fit::{Histogram, Judgement, Objective, Proportion};
use records::BadRows;
use serde::Serialize;

use super::args::Penalty;
use super::features::Origin;
use crate::research::learning::HeldOutShares;
use crate::research::percent;
use crate::screen;

/// Characters of the longest bar in the histogram.
const MAX_BAR_WIDTH: usize = 40;

/// The contents of fit.json. The same files, flags and features give the same report.
#[derive(Debug, Serialize)]
pub(super) struct FitReport<'a> {
    #[serde(flatten)]
    pub(super) objective: Objective,
    /// The margin of pairs that have none of their own.
    pub(super) margin: f64,
    /// The remaining gradient or gap at the optimum.
    #[serde(rename = "rest")]
    pub(super) residual: f64,
    #[serde(flatten)]
    pub(super) origin: &'a Origin,
    #[serde(rename = "features")]
    pub(super) features_fingerprint: String,
    pub(super) held_out: Judgement,
    /// Rows that could not be used.
    pub(super) bad_rows: &'a BadRows,
}

// === impl FitReport ===

impl FitReport<'_> {
    /// Formats the report as tables.
    pub(super) fn text(&self, penalty: Penalty) -> String {
        let judgement = &self.held_out;
        let Judgement { loss, coin_loss, folds, .. } = judgement;
        let choice = match penalty {
            Penalty::Auto => format!(" Of the penalties tried, it is lowest with --l2 {}.", self.objective.l2),
            Penalty::Fixed(_) => String::new(),
        };
        format!(
            "{}\n{}\nThe held-out loss is {loss:.3}, and a coin's is {coin_loss:.3}.{choice}\nMeasured with {folds} \
             folds. fit.json has all results.\n",
            accuracy_table(judgement),
            histogram_table(&judgement.differences),
        )
    }

    /// Warns if the head may have learned nothing, or is too sure of itself.
    pub(super) fn warn(&self, penalty: Penalty) {
        let Judgement { prompts, accuracy, loss, coin_loss, shorter_wins, longer_wins, .. } = self.held_out;
        let interval = wilson_interval(accuracy.share, prompts as f64);
        HeldOutShares { interval, shorter_wins: shorter_wins.share, longer_wins: longer_wins.share }
            .warn_unless_learned();

        if loss > coin_loss && penalty != Penalty::Auto {
            tracing::warn!("the head is overconfident, since its loss is higher than a coin's: pass --l2 auto");
        }
    }
}

/// Formats the accuracy of the head beside those of choices by length.
fn accuracy_table(judgement: &Judgement) -> String {
    let Judgement { pairs, prompts, accuracy, shorter_wins, longer_wins, .. } = judgement;

    let mut table = screen::table(&["HELD OUT", "PAIRS", "RIGHT", "95 % INTERVAL"], &[1, 2, 3]);
    for (name, Proportion { share, .. }) in
        [("the head", accuracy), ("shorter wins", shorter_wins), ("longer wins", longer_wins)]
    {
        let [low, high] = wilson_interval(*share, *prompts as f64).map(percent);
        table.add_row([name.to_owned(), pairs.to_string(), percent(*share), format!("{low} - {high}")]);
    }
    screen::render_table(&table)
}

/// Formats a histogram, one line for each bin. The first and the last bin are open-ended.
fn histogram_table(histogram: &Histogram) -> String {
    let Histogram { from, counts } = histogram;
    let max_count = counts.iter().copied().max().unwrap_or_default().max(1);

    let mut table = screen::table(&["CHOSEN - REJECTED", "PAIRS", ""], &[1]);
    for (index, (upper, count)) in (*from..).zip(counts).enumerate() {
        let lower = upper - 1;
        let range = if index == 0 {
            format!("below {upper}")
        } else if index == counts.len() - 1 {
            format!("{lower} and above")
        } else {
            format!("{lower} to {upper}")
        };
        table.add_row([range, count.to_string(), "#".repeat((count * MAX_BAR_WIDTH).div_ceil(max_count))]);
    }
    screen::render_table(&table)
}
