//! The manifest of a dataset: its inputs, steps and results.

use std::collections::BTreeMap;

use records::BadRows;
use serde::Serialize;

use crate::research::warn_of_bad_rows;
use crate::screen;

/// The contents of manifest.json. The same recipe and files give the same manifest.
#[derive(Debug, Default, Serialize)]
pub(super) struct Manifest {
    /// SHA-256 of the recipe.
    pub(super) recipe: String,
    /// Sources that were left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) without: Vec<String>,
    /// SHA-256 of every input file, by its name in the recipe.
    pub(super) files: BTreeMap<String, String>,
    /// Fingerprint of the model behind each file of scores; null if it is unknown.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) scores: BTreeMap<String, Option<String>>,
    /// Rows and pairs of each source.
    pub(super) sources: Vec<StageCounts>,
    /// Pairs of all sources before and after each step.
    pub(super) steps: Vec<StageCounts>,
    /// Pairs in the output, by source.
    #[serde(rename = "kept")]
    pub(super) pairs_by_source: BTreeMap<String, usize>,
    /// SHA-256 of pairs.jsonl.
    pub(super) pairs: String,
    /// Pairs that the reward model could not score; they are left out.
    pub(super) unscored: usize,
    /// Rows that could not be read.
    pub(super) bad_rows: BadRows,
}

/// The counts of a source or a step.
#[derive(Debug, Serialize)]
pub(super) struct StageCounts {
    pub(super) name: String,
    #[serde(rename = "in")]
    pub(super) before: usize,
    #[serde(rename = "out")]
    pub(super) after: usize,
    /// The published count, as the recipe states it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) published: Option<usize>,
}

// === impl Manifest ===

impl Manifest {
    /// Formats the counts as tables.
    pub(super) fn text(&self) -> String {
        let mut stages = screen::table(&["STAGE", "IN", "OUT", "PUBLISHED"], &[1, 2, 3]);
        for StageCounts { name, before, after, published } in self.sources.iter().chain(&self.steps) {
            let published = published.map_or_else(|| "-".to_owned(), |count| count.to_string());
            stages.add_row([name.clone(), before.to_string(), after.to_string(), published]);
        }

        let mut sources = screen::table(&["SOURCE", "PAIRS"], &[1]);
        for (source, pairs) in &self.pairs_by_source {
            sources.add_row([source.clone(), pairs.to_string()]);
        }

        format!("{}\n{}", screen::render_table(&stages), screen::render_table(&sources))
    }

    /// Warns of rows and pairs that are missing from the dataset, and of counts that differ from published ones.
    pub(super) fn log_warnings(&self) {
        warn_of_bad_rows(&self.bad_rows, "manifest.json");
        if self.unscored > 0 {
            tracing::warn!("{} pairs could not be scored, and are left out", self.unscored);
        }

        // published counts apply only if the sources match
        if self.sources.iter().all(StageCounts::is_as_published) {
            for StageCounts { name, after, published, .. } in self.steps.iter().filter(|step| !step.is_as_published()) {
                let published = published.unwrap_or_default();
                tracing::warn!("{name} leaves {after} pairs, but {published} were published for the same sources");
            }
        }
    }
}

// === impl StageCounts ===

impl StageCounts {
    fn is_as_published(&self) -> bool {
        self.published.is_none_or(|published| published == self.after)
    }
}
