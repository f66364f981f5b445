//! The table of a calibration, and its verdict.

use evaluate::wilson_interval;
use fit::CombinedAccuracy;
use reward::{Combination, FittedRange, RewardPart, ScoreSource};

use crate::research::percent;
use crate::screen;

/// Number of standard errors on each side of a 95 % interval.
const INTERVAL_ERRORS: f64 = 1.96;
/// The gain in points that is not worth another part.
const NEGLIGIBLE_GAIN: f64 = 2.0;
/// Number of prompts below which a narrow interval may be luck.
const MIN_PROMPTS_FOR_TIE: usize = 50;

/// The result of a calibration.
pub(super) struct Report<'a> {
    pub(super) draft: &'a Combination,
    /// The parts that had scores.
    pub(super) fitted: &'a Combination,
    /// The parts of `fitted` whose scaling was calibrated, and not kept from the draft.
    pub(super) measured: &'a [RewardPart],
    pub(super) accuracy: &'a CombinedAccuracy,
}

impl Report<'_> {
    pub(super) fn describe(&self) -> String {
        let CombinedAccuracy { pairs, prompts, .. } = self.accuracy;
        let mut text = format!("{pairs} pairs of {prompts} prompts\n\n{}\n\n", self.table().trim_end());
        for line in self.verdict().into_iter().chain(self.draft.parts.iter().filter_map(|part| self.remark(part))) {
            text.extend([&line, "\n"]);
        }
        text
    }

    fn table(&self) -> String {
        let header = ["PART", "ACCURACY", "95 % INTERVAL", "TIES", "OFFSET", "SCALE", "WEIGHT", "RANGE"];
        let mut table = screen::table(&header, &[1, 2, 3, 4, 5, 6, 7]);
        for (index, part) in self.fitted.parts.iter().enumerate() {
            let ties = self.accuracy.ties[index];
            let mut cells = self.accuracy_cells(&part.name, self.accuracy.parts[index]);
            if ties == 1.0 {
                cells[1..].fill("-".to_owned());
            }
            cells.push(percent(ties));
            cells.extend([part.offset, part.scale, part.weight].map(|number| format!("{number:.3}")));
            cells.extend(part.range.map(|FittedRange(low, high)| format!("{low:.2} to {high:.2}")));
            table.add_row(cells);
        }
        table.add_row(self.accuracy_cells("combined, held out", self.accuracy.held_out));
        screen::render_table(&table)
    }

    fn accuracy_cells(&self, name: &str, share: f64) -> Vec<String> {
        let [low, high] = wilson_interval(share, self.accuracy.prompts as f64);
        vec![name.to_owned(), percent(share), format!("{:.1} to {:.1}", 100.0 * low, 100.0 * high)]
    }

    /// Compares the combination with its best part; None if no other part was measured.
    fn verdict(&self) -> Option<String> {
        let best = &self.fitted.parts[self.accuracy.best_part].name;
        let others = Vec::from_iter(self.measured.iter().filter(|part| part.name != *best));
        if others.is_empty() {
            return None;
        }

        let gain = 100.0 * self.accuracy.gain.share;
        let margin = 100.0 * INTERVAL_ERRORS * self.accuracy.gain.error;
        let figures = format!("{best} alone: {gain:+.1} points ({:+.1} to {:+.1})", gain - margin, gain + margin);
        let advice = advise_on_weak_parts(best, &others);

        Some(if gain > margin {
            format!("The combination is better than {figures}.")
        } else if gain < -margin {
            format!("The combination is worse than {figures}.\n{advice}")
        } else if gain + margin <= NEGLIGIBLE_GAIN && self.accuracy.prompts >= MIN_PROMPTS_FOR_TIE {
            format!("The combination is no better than {figures}.\n{advice}")
        } else {
            format!("There are too few pairs to tell whether the combination beats {figures}.")
        })
    }

    fn remark(&self, part: &RewardPart) -> Option<String> {
        let name = &part.name;
        let Some(index) = self.fitted.parts.iter().position(|scored| scored.name == *name) else {
            return Some(format!("The rows have no scores of {name}: it keeps its numbers, and is not counted above."));
        };
        match self.measured.iter().find(|measured| measured.name == *name) {
            Some(measured) if measured.weight == 0.0 => Some(format!(
                "{name} has the weight 0, because it does not help on these pairs. If it is a guard, copy its table from the draft."
            )),
            None if !matches!(part.source, ScoreSource::Length(_)) => {
                let pairs = if self.accuracy.ties[index] == 1.0 { "all" } else { "nearly all" };
                Some(format!("{name} ties on {pairs} pairs, so it is a guard and keeps its numbers."))
            }
            _ => None,
        }
    }
}

/// A model costs computation. A column costs none, and may be a verifier that a policy cannot fool.
fn advise_on_weak_parts(best: &str, others: &[&RewardPart]) -> String {
    let mut columns = Vec::new();
    let mut models = Vec::new();
    for part in others {
        let names = if matches!(part.source, ScoreSource::Column(_)) { &mut columns } else { &mut models };
        names.push(part.name.as_str());
    }

    let keep =
        format!("Keep {} if it verifies answers: pairs cannot show its worth against hacks.", columns.join(" or "));
    match (&models[..], &columns[..]) {
        (_, []) => format!("Recommended: use {best} alone, without {}.", models.join(", ")),
        ([], _) => keep,
        _ => format!("Recommended: leave out {}.\n{keep}", models.join(", ")),
    }
}
