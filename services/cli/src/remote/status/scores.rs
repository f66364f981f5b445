//! The statistics of a run's scores as a text table. They help to detect reward hacking.

use std::fmt::Write as _;
use std::iter;

use comfy_table::Table;
use gateway::tenants::Moment;
use proto::v1::{RunStatus, ScoreSpread, Usage};

use crate::screen::{render_table, table, visible};

/// A row of the table.
struct Figure {
    name: &'static str,
    /// Formats the value; None if it is undefined.
    format: fn(&ScoreSpread) -> Option<String>,
}

const FIGURES: [Figure; 9] = [
    Figure { name: "scores", format: |spread| Some(spread.scores.to_string()) },
    Figure { name: "mean", format: |spread| Some(format!("{:.2}", spread.mean)) },
    Figure { name: "deviation", format: |spread| Some(format!("{:.2}", spread.deviation)) },
    Figure {
        name: "characters in a response",
        format: |spread| Some(format!("{:.0}", spread.mean_response_characters?)),
    },
    Figure { name: "repeated responses", format: |spread| spread.repeated.map(percent) },
    Figure { name: "groups without spread", format: |spread| spread.without_spread.map(percent) },
    Figure { name: "longest response wins", format: |spread| spread.longest_wins.map(percent) },
    Figure { name: "  expected by chance", format: |spread| spread.longest_wins_by_chance.map(percent) },
    Figure { name: "truncated", format: |spread| Some(percent(spread.truncated)) },
];

/// Maximum number of generations with a column. More would not fit into 80 columns.
const MAX_GENERATION_COLUMNS: usize = 2;

/// Returns the table of a run, and the lines about the whole of it.
pub(super) fn describe_run(usage: &Usage) -> Option<String> {
    Some(render_table(&scores_table(usage)?) + &usage.run.as_ref().map(whole_run).unwrap_or_default())
}

fn whole_run(run: &RunStatus) -> String {
    let Some(ScoreSpread { scores: scores @ 1.., mean, .. }) = run.spread else { return String::new() };
    let mut text = format!("whole run since {}: {scores} scores, mean {mean:.2}", Moment::new(run.started_at as u64));
    if run.gateways.len() > 1 {
        let _ = write!(text, ", {} gateways", run.gateways.len());
    }
    text.push('\n');

    for part in &run.parts {
        let _ = writeln!(text, "  part {}: mean {:.2}", visible(&part.name), part.mean);
    }
    for check in &run.checks {
        let mean = check.mean.map(|mean| format!("mean {mean:.2} of ")).unwrap_or_default();
        let doubt =
            if check.has_too_few_groups { "; it has differed within too few groups to show a hack" } else { "" };
        let _ = writeln!(
            text,
            "  check {}: {mean}{} scores, {} skipped{doubt}",
            visible(&check.name),
            check.scores,
            check.skipped
        );
    }
    for gateway in &run.unreachable_gateways {
        let _ = writeln!(text, "WARNING: {} became unreachable, so its last scores may be missing", visible(gateway));
    }
    text
}

/// Returns a table with a column for the last minutes, and one for each of the newest generations.
fn scores_table(usage: &Usage) -> Option<Table> {
    let recent =
        usage.lately.iter().filter(|recent| recent.scores > 0).map(|recent| ("LAST MINUTES".to_owned(), recent));
    let generations = usage.generations.iter().rev().take(MAX_GENERATION_COLUMNS);
    let generations = generations.map(|spread| (format!("GENERATION {}", spread.generation), spread));
    let (titles, spreads): (Vec<_>, Vec<_>) = recent.chain(generations).unzip();
    if spreads.is_empty() {
        return None;
    }

    let mut owner = format!("SCORES OF {}\nFOR TENANT {}", visible(&usage.model), visible(&usage.tenant));
    if !usage.run_name.is_empty() {
        let _ = write!(owner, "\nIN RUN {}", visible(&usage.run_name));
    }
    if !usage.run_pin.is_empty() {
        let _ = write!(owner, "\nPINNED TO {}", visible(&usage.run_pin));
    }
    let header: Vec<_> = iter::once(&owner).chain(&titles).map(String::as_str).collect();
    let mut table = table(&header, &[1, 2, 3]);
    // the owner's line breaks are meant, and `table` has escaped them
    table.set_header(header);

    for Figure { name, format } in FIGURES {
        let values = spreads.iter().map(|spread| format(spread).unwrap_or_else(|| "-".to_owned()));
        table.add_row(iter::once(name.to_owned()).chain(values).collect::<Vec<_>>());
    }
    Some(table)
}

fn percent(share: f64) -> String {
    format!("{:.1}%", 100.0 * share)
}
