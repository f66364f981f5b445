//! Tables of text for a terminal and for Markdown, in the form that model cards use.

use std::fmt::Write as _;

use serde::Serialize;

use crate::standing::{columns, ranked};
use crate::{Difference, Gap, Kind, Standing, Table, TableLine};

/// A table of text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Grid {
    /// The title; empty if the header is sufficient.
    pub title: String,
    /// The names of the columns.
    pub header: Vec<String>,
    /// The number of leading columns that contain text. The others contain numbers.
    pub names: usize,
    /// The cells. Each row is as long as the header.
    pub rows: Vec<Vec<String>>,
}

/// The prefix of a subset's name below its section.
const INDENT: &str = "  ";

/// Lists models with their scores and sections, the best first, as model cards do. A single one has no rank or type.
pub fn leaderboard(standings: &[Standing]) -> Grid {
    let columns = columns(standings);
    let is_ranking = standings.len() > 1;
    let has_digests = standings.iter().any(|standing| standing.reward_digest.is_some());
    let row = |(rank, standing): (String, &Standing)| {
        let model = standing.marked_name();
        let mut cells = if is_ranking { vec![rank, model, standing.kind.clone()] } else { vec![model] };
        cells.extend(columns.iter().map(|column| standing.value(column).map_or("-".to_owned(), percent)));
        if has_digests {
            cells.push(standing.reward_digest.as_deref().unwrap_or("-").to_owned());
        }
        cells
    };

    let names: &[&str] = if is_ranking { &["Rank", "Model", "Model Type"] } else { &["Model"] };
    let header =
        names.iter().chain(&columns).copied().chain(has_digests.then_some("Reward")).map(display_name).collect();
    Grid { title: String::new(), header, names: names.len(), rows: ranked(standings).into_iter().map(row).collect() }
}

/// Lists all lines of a table, with the numbers of rows and ties.
pub fn details(table: &Table) -> Grid {
    let mut header = vec!["", "Rows", "Ties"];
    header.extend(table.columns);
    header.insert(4, "95 % CI");

    // a single subset without a name repeats the score
    let repeats_score = |line: &&TableLine| line.name.is_empty() && line.rows == table.lines[0].rows;
    let lines = table.lines.iter().filter(|line| !repeats_score(line)).chain(&table.by_length);
    let rows = lines.map(|line| {
        let indent = if line.kind == Kind::Subset { INDENT } else { "" };
        cells(line, indent)
    });

    let mut rows = Vec::from_iter(rows);
    // this table is also copied alone
    rows[0][0] = table.marked_name(&rows[0][0]);

    let header = header.into_iter().map(str::to_owned).collect();
    Grid { title: String::new(), rows, names: 1, header }
}

/// Lists the accuracy of each criterion of a judge.
pub fn criteria_grid(lines: &[TableLine]) -> Grid {
    let header = ["Criterion alone", "Rows", "Ties", "Accuracy", "95 % CI"].map(str::to_owned).into();
    Grid { title: String::new(), rows: lines.iter().map(|line| cells(line, "")).collect(), names: 1, header }
}

fn cells(line: &TableLine, indent: &str) -> Vec<String> {
    let mut cells = vec![format!("{indent}{}", display_name(&line.name)), line.rows.to_string(), line.ties.to_string()];
    cells.extend(line.values.iter().map(|value| percent(*value)));
    cells.insert(4, line.interval.map_or_else(|| "-".to_owned(), percent_interval));
    cells
}

/// Lists the differences between the first model and each of the others.
pub fn differences(first: &str, others: &[(&str, Difference)]) -> Grid {
    let header = ["Against", "Rows", "Difference", "95 % CI", "Length-controlled", "95 % CI", "Better", "Worse", "p"];
    let gap = |gap: Option<Gap>| {
        let cells =
            |Gap { value, interval: [low, high] }| [signed(value), format!("{} to {}", signed(low), signed(high))];
        gap.map_or(["-", "-"].map(str::to_owned), cells)
    };

    let rows = others.iter().map(|(model, difference)| {
        let [score, interval] = gap(Some(difference.score));
        let [controlled, controlled_interval] = gap(difference.length_controlled);
        let rows = difference.rows.to_string();
        let better = difference.better.to_string();
        let worse = difference.worse.to_string();
        vec![
            (*model).to_owned(),
            rows,
            score,
            interval,
            controlled,
            controlled_interval,
            better,
            worse,
            p_value(difference.p),
        ]
    });

    let title = format!("{first} against the others");
    Grid { title, rows: rows.collect(), names: 1, header: header.map(str::to_owned).to_vec() }
}

/// Formats a share as a percentage with one decimal.
pub(crate) fn percent(share: f64) -> String {
    format!("{:.1}", 100.0 * share)
}

/// Formats an interval of shares.
pub(crate) fn percent_interval([low, high]: [f64; 2]) -> String {
    format!("{} - {}", percent(low), percent(high))
}

/// Formats the difference of two shares, with its sign.
pub(crate) fn signed(difference: f64) -> String {
    format!("{:+.1}", 100.0 * difference)
}

/// Formats a p-value.
pub(crate) fn p_value(p: f64) -> String {
    if p < 0.0001 { "< 0.0001".to_owned() } else { format!("{p:.4}") }
}

/// Returns a name, or `(all)` for an empty one.
pub(crate) fn display_name(name: &str) -> String {
    if name.is_empty() { "(all)" } else { name }.to_owned()
}

// === impl Grid ===

impl Grid {
    /// Formats the table as Markdown.
    pub fn markdown(&self) -> String {
        let line = |cells: &[String]| {
            // blanks at the start of a cell are not shown in Markdown
            let indented =
                |cell: &String| cell.strip_prefix(INDENT).map_or_else(|| cell.clone(), |cell| format!("- {cell}"));
            let escaped = |cell: String| escape_html(cell.trim()).replace('|', "\\|").replace('\n', "<br>");
            let cells: Vec<_> = cells.iter().map(indented).map(escaped).collect();
            format!("| {} |\n", cells.join(" | "))
        };

        let alignments = (0..self.header.len()).map(|column| if column < self.names { "---" } else { "---:" });
        let title = if self.title.is_empty() { String::new() } else { escape_html(&self.title) + "\n\n" };
        let mut text = title + &line(&self.header);
        let _ = writeln!(text, "| {} |", alignments.collect::<Vec<_>>().join(" | "));
        for row in &self.rows {
            text.push_str(&line(row));
        }
        text
    }
}

/// Escapes the text of a cell or a title, because Markdown passes HTML on. `< 0.1` starts no tag, and stays.
fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace("&lt; ", "< ")
}

#[cfg(test)]
mod tests;
