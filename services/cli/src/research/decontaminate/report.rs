//! The report of `assay decontaminate`, as tables and as JSON.

use std::collections::HashMap;

use curate::Contamination;
use records::{BadRows, RowLocation};
use serde::Serialize;

use super::Args;
use crate::screen::{shown, table};

/// The contents of report.json.
#[derive(Debug, Serialize)]
pub(super) struct DecontaminationReport {
    /// Number of consecutive words that must match.
    ngram: usize,
    /// Share of an evaluation prompt that the matches must cover.
    covered: f64,
    against: Vec<String>,
    prompts: usize,
    pub(super) training: Vec<Counts>,
    /// Unreadable rows, including those of the evaluation sets.
    pub(super) bad_rows: BadRows,
    /// For each evaluation prompt: the number of removed rows that it matches best, and the first shared words.
    #[serde(skip)]
    found: HashMap<usize, (u64, String)>,
}

/// The number of rows in a file, by outcome.
#[derive(Debug, Default, Serialize)]
pub(super) struct Counts {
    pub(super) file: String,
    pub(super) rows: u64,
    pub(super) clean: u64,
    pub(super) removed: u64,
    pub(super) bad: u64,
}

/// A line of matches.jsonl.
#[derive(Debug, Serialize)]
pub(super) struct Matches<'a> {
    row: String,
    matches: Vec<Match<'a>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    more: bool,
}

#[derive(Debug, Serialize)]
struct Match<'a> {
    prompt: String,
    words: usize,
    covered: f64,
    ngram: &'a str,
}

/// Maximum number of evaluation prompts in the table.
const SHOWN: usize = 10;
/// Maximum number of characters of an n-gram in the table.
const WIDTH: usize = 80;

// === impl Matches ===

impl<'a> Matches<'a> {
    pub(super) fn new(row: &RowLocation, found: &'a Contamination, places: &[RowLocation]) -> Self {
        let matches = found.matches.iter().map(|one| Match {
            prompt: places[one.prompt].to_string(),
            words: one.words,
            covered: (one.covered * 1e3).round() / 1e3,
            ngram: &one.ngram,
        });
        Self { row: row.to_string(), matches: matches.collect(), more: found.more }
    }
}

// === impl DecontaminationReport ===

impl DecontaminationReport {
    pub(super) fn new(args: &Args, prompts: usize, bad_rows: BadRows) -> Self {
        let against = args.against.iter().map(|path| path.display().to_string()).collect();
        let (ngram, covered, found) = (args.ngram.get(), args.covered, HashMap::new());
        Self { ngram, covered, against, prompts, training: Vec::new(), bad_rows, found }
    }

    /// Counts a removed row for its best match.
    pub(super) fn count(&mut self, found: Contamination) {
        if let Some(best) = found.matches.into_iter().next() {
            self.found.entry(best.prompt).or_insert((0, best.ngram)).0 += 1;
        }
    }

    /// Formats the report as tables.
    pub(super) fn text(&self, places: &[RowLocation]) -> String {
        let mut files = table(&["TRAINING", "ROWS", "CLEAN", "REMOVED", "BAD"], &[1, 2, 3, 4]);
        for Counts { file, rows, clean, removed, bad } in &self.training {
            let numbers = [rows, clean, removed, bad].map(ToString::to_string);
            files.add_row([std::slice::from_ref(file), &numbers].concat());
        }
        let mut found: Vec<_> = self.found.iter().map(|(prompt, (rows, ngram))| (rows, prompt, ngram)).collect();
        found.sort_by(|one, other| other.0.cmp(one.0).then(one.1.cmp(other.1)));
        let mut most = table(&["REMOVED", "LIKE", "SHARED WORDS"], &[0]);
        for (rows, prompt, ngram) in found.iter().take(SHOWN) {
            most.add_row([rows.to_string(), places[**prompt].to_string(), ngram.chars().take(WIDTH).collect()]);
        }
        let text = shown(&files);
        let more = match found.iter().skip(SHOWN).map(|(rows, ..)| **rows).sum::<u64>() {
            0 => String::new(),
            rows => {
                format!("and {rows} more rows that match {} other prompts: see matches.jsonl\n", found.len() - SHOWN)
            }
        };
        if found.is_empty() { text } else { format!("{text}\n{}{more}", shown(&most)) }
    }
}
