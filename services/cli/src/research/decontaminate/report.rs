//! The report of `assay decontaminate`, as tables and as JSON.

use std::cmp::Reverse;
use std::collections::HashMap;

use curate::Contamination;
use records::{BadRows, RowLocation};
use serde::Serialize;

use super::args::Decontaminate as Args;
use crate::screen;

/// Maximum number of evaluation prompts in the table.
const MAX_LISTED_PROMPTS: usize = 10;
/// Maximum number of characters of an n-gram in the table.
const MAX_NGRAM_CHARS: usize = 80;

/// The contents of report.json.
#[derive(Debug, Serialize)]
pub(super) struct DecontaminationReport {
    /// Number of consecutive words that must match.
    ngram: usize,
    /// Share of an evaluation prompt that the matches must cover.
    covered: f64,
    /// The evaluation sets, as the flag names them.
    against: Vec<String>,
    /// Number of evaluation prompts.
    prompts: usize,
    pub(super) training: Vec<FileCounts>,
    /// Unreadable rows, including those of the evaluation sets.
    pub(super) bad_rows: BadRows,
    /// The removed rows, by the index of the evaluation prompt that they match best.
    #[serde(skip)]
    hits_by_prompt: HashMap<usize, PromptHits>,
}

/// The number of rows in a training file, by outcome.
#[derive(Debug, Default, Serialize)]
pub(super) struct FileCounts {
    pub(super) file: String,
    pub(super) rows: u64,
    pub(super) clean: u64,
    pub(super) removed: u64,
    pub(super) bad: u64,
}

/// The removed rows that match an evaluation prompt best.
#[derive(Debug)]
struct PromptHits {
    rows: u64,
    /// The words that the first of these rows shares with the prompt.
    first_ngram: String,
}

/// A line of matches.jsonl.
#[derive(Debug, Serialize)]
pub(super) struct MatchesLine<'a> {
    /// The place of the removed row.
    row: String,
    matches: Vec<Match<'a>>,
    /// True if the row matches further prompts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    more: bool,
}

#[derive(Debug, Serialize)]
struct Match<'a> {
    /// The place of the evaluation prompt.
    prompt: String,
    words: usize,
    covered: f64,
    ngram: &'a str,
}

// === impl MatchesLine ===

impl<'a> MatchesLine<'a> {
    pub(super) fn new(row: &RowLocation, contamination: &'a Contamination, prompt_places: &[RowLocation]) -> Self {
        let matches = contamination.matches.iter().map(|overlap| Match {
            prompt: prompt_places[overlap.prompt].to_string(),
            words: overlap.words,
            covered: (overlap.covered * 1e3).round() / 1e3,
            ngram: &overlap.ngram,
        });

        Self { row: row.to_string(), matches: matches.collect(), more: contamination.more }
    }
}

// === impl DecontaminationReport ===

impl DecontaminationReport {
    pub(super) fn new(args: &Args, prompts: usize, bad_rows: BadRows) -> Self {
        Self {
            ngram: args.ngram.get(),
            covered: args.covered,
            against: args.against.iter().map(|path| path.display().to_string()).collect(),
            prompts,
            training: Vec::new(),
            bad_rows,
            hits_by_prompt: HashMap::new(),
        }
    }

    /// Counts a removed row for the prompt that it matches best.
    pub(super) fn count_best_match(&mut self, contamination: Contamination) {
        let Some(best) = contamination.matches.into_iter().next() else { return };

        let hits = self.hits_by_prompt.entry(best.prompt).or_insert(PromptHits { rows: 0, first_ngram: best.ngram });
        hits.rows += 1;
    }

    /// Formats the report as tables.
    pub(super) fn text(&self, prompt_places: &[RowLocation]) -> String {
        if self.hits_by_prompt.is_empty() {
            return self.files_table();
        }
        format!("{}\n{}", self.files_table(), self.prompts_table(prompt_places))
    }

    fn files_table(&self) -> String {
        let mut table = screen::table(&["TRAINING", "ROWS", "CLEAN", "REMOVED", "BAD"], &[1, 2, 3, 4]);
        for FileCounts { file, rows, clean, removed, bad } in &self.training {
            table.add_row([file.clone(), rows.to_string(), clean.to_string(), removed.to_string(), bad.to_string()]);
        }
        screen::render_table(&table)
    }

    /// Lists the evaluation prompts that have removed the most rows, and sums up the others.
    fn prompts_table(&self, prompt_places: &[RowLocation]) -> String {
        let mut ranking: Vec<_> = self.hits_by_prompt.iter().collect();
        ranking.sort_by_key(|(prompt, hits)| (Reverse(hits.rows), **prompt));
        let (listed, unlisted) = ranking.split_at(ranking.len().min(MAX_LISTED_PROMPTS));

        let mut table = screen::table(&["REMOVED", "LIKE", "SHARED WORDS"], &[0]);
        for (prompt, hits) in listed {
            let ngram = hits.first_ngram.chars().take(MAX_NGRAM_CHARS).collect();
            table.add_row([hits.rows.to_string(), prompt_places[**prompt].to_string(), ngram]);
        }

        let mut text = screen::render_table(&table);
        if !unlisted.is_empty() {
            let rows: u64 = unlisted.iter().map(|(_, hits)| hits.rows).sum();
            text += &format!("and {rows} more rows that match {} other prompts: see matches.jsonl\n", unlisted.len());
        }
        text
    }
}
