//! The table of a calibration, and its verdict.

use evaluate::wilson_interval;
use fit::CombinedAccuracy;
use reward::Combination;

use crate::research::percent;
use crate::screen;

/// Number of standard errors on each side of a 95 % interval.
const INTERVAL_ERRORS: f64 = 1.96;

/// Describes the `fitted` parts of a reward, and names those of `all` that had no scores.
pub(super) fn describe(all: &Combination, fitted: &Combination, accuracy: &CombinedAccuracy) -> String {
    let CombinedAccuracy { pairs, prompts, held_out, .. } = *accuracy;
    let accuracy_cells = |name: &str, share: f64| {
        let [low, high] = wilson_interval(share, prompts as f64);
        vec![name.to_owned(), percent(share), format!("{:.1} to {:.1}", 100.0 * low, 100.0 * high)]
    };

    let mut table =
        screen::table(&["PART", "ACCURACY", "95 % INTERVAL", "OFFSET", "SCALE", "WEIGHT"], &[1, 2, 3, 4, 5]);
    for (part, share) in fitted.parts.iter().zip(&accuracy.parts) {
        let mut cells = accuracy_cells(&part.name, *share);
        cells.extend([part.offset, part.scale, part.weight].map(|number| format!("{number:.3}")));
        table.add_row(cells);
    }
    table.add_row(accuracy_cells("combined, held out", held_out));

    let mut text = format!("{pairs} pairs of {prompts} prompts\n\n{}\n\n", screen::render_table(&table).trim_end());
    text += &verdict(&fitted.parts[accuracy.best_part].name, accuracy);
    for part in &all.parts {
        let name = &part.name;
        match fitted.parts.iter().find(|each| each.name == *name) {
            None => {
                text += &format!("The rows have no scores of {name}: it keeps its numbers, and is not counted above.\n")
            }
            Some(each) if each.weight == 0.0 => {
                text += &format!("{name} has the weight 0: remove it to save its time.\n")
            }
            Some(_) => {}
        }
    }
    text
}

fn verdict(best: &str, accuracy: &CombinedAccuracy) -> String {
    let gain = 100.0 * accuracy.gain.share;
    let margin = 100.0 * INTERVAL_ERRORS * accuracy.gain.error;
    let comparison = if gain > margin {
        "better than"
    } else if gain < -margin {
        "worse than"
    } else {
        "no better than"
    };
    format!(
        "The combination is {comparison} {best} alone: {gain:+.1} points ({:+.1} to {:+.1}).\n",
        gain - margin,
        gain + margin
    )
}
