//! Reads a file of results: the scores that `assay eval` has stored, those of a benchmark's own tools, or published
//! results without individual scores.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use conversation::{ColumnNames, Conversations};
use evaluate::{Benchmark, CLASSIFIER, GENERATIVE, ScoredComparison, Standing, Table};
use job::FinishedFile;
use records::{BadRow, BadRows, Row, Rows};
use serde::{Deserialize, Serialize};

use crate::research::InputFile;

/// Name of the file of scores in an output folder.
pub(crate) const SCORES_FILE: &str = "scores.jsonl";

/// The end of the error for samples, whose order says nothing.
pub(super) const SAMPLES_ADVICE: &str = "samples without chosen and rejected: if a column says which responses are \
                                         right, use `assay eval samples --label COLUMN`";

/// The origin of the scores: the first line of the file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) benchmark: String,
    pub(super) data: Vec<InputFile>,
    /// The columns of the prompt and both responses, then any others as `NAME=COLUMN`. Older releases do not record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) columns: Option<Vec<String>>,
    /// Number of comparisons in the data, if that was recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) comparisons: Option<usize>,
    /// Name of the model.
    pub(super) model: String,
    /// Digest of the judge; empty for a reward model.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) judge: String,
    /// The JSON of the rubric that replaces those of the rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) rubric: Option<String>,
    /// The column with the rubrics, if a flag names it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) rubric_column: Option<String>,
    /// Fingerprint of everything else that determines the scores.
    pub(super) fingerprint: String,
    /// Number format of the model, if it ran in this process.
    pub(super) dtype: Option<String>,
    /// Handling of the BOS token in the first conversation. The template treats all conversations the same.
    pub(super) bos: String,
    /// Maximum number of tokens in a conversation.
    pub(super) max_length: u32,
    /// The side on which longer conversations are truncated.
    pub(super) truncate: String,
    pub(super) strict_special_tokens: bool,
    /// True if a judge has read the rubrics of the rows. Older releases may have asked its own criteria instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) reads_row_rubrics: bool,
    /// The treatment of system messages and of reasoning, without defaults.
    #[serde(flatten)]
    pub(super) messages: conversation::MessageOptions,
    /// The readers that have made the scores.
    #[serde(flatten)]
    pub(super) readers: reward::Readers,
    /// The identity of the reward. Results that were stored before 0.6.0 have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) reward: Option<reward::RewardIdentity>,
}

/// The contents of a file of scores or results.
pub(super) struct Results {
    /// The path, as in the flag.
    pub(super) path: PathBuf,
    /// `None` for files of other tools.
    pub(super) header: Option<Header>,
    pub(super) model_name: String,
    pub(super) scored: Vec<ScoredComparison>,
    /// Published results without individual scores.
    pub(super) published: Vec<Row>,
    pub(super) bad_rows: BadRows,
}

// === impl Results ===

impl Results {
    /// Reads a file, or the scores in a folder.
    pub(super) fn read(path: &Path) -> Result<Self> {
        let file = if path.is_dir() { path.join(SCORES_FILE) } else { path.to_owned() };

        let mut results = Self::new(path);
        let mut has_samples = FinishedFile::open(file.clone()).has_unranked_rows();
        for row in Rows::open(&file)? {
            let row = row?;
            has_samples |= row.as_ref().is_ok_and(is_scored_sample);
            ensure!(!has_samples, "{} has {SAMPLES_ADVICE}", file.display());
            results.add(row);
        }
        results.sort();
        Ok(results)
    }

    /// Creates empty results. The model is named after the file until a row names it.
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            header: None,
            model_name: path.file_stem().unwrap_or_default().to_string_lossy().into_owned(),
            scored: Vec::new(),
            published: Vec::new(),
            bad_rows: BadRows::default(),
        }
    }

    /// Adds the next row of the file.
    pub(super) fn add(&mut self, row: Result<Row, BadRow>) {
        if let Err(bad_row) = row.and_then(|row| self.try_add(row)) {
            self.bad_rows.add(bad_row);
        }
    }

    fn try_add(&mut self, row: Row) -> Result<(), BadRow> {
        let is_header = self.scored.is_empty() && row.json_text("fingerprint").is_some();
        let has_scores = row.columns().any(|column| column.starts_with("score"));

        if is_header {
            let mut header: Header = serde_json::from_str(row.text()).map_err(|error| row.error(error.to_string()))?;
            header.readers = header.readers.with_gateway(header.reward.as_ref());
            self.model_name.clone_from(&header.model);
            self.header = Some(header);
        } else if row.json_text("model").is_some() && !has_scores {
            self.published.push(row);
        } else {
            self.scored.extend(ScoredComparison::read(&row)?);
            if let (None, Ok(Some(model_name))) = (&self.header, row.get("model")) {
                self.model_name = model_name;
            }
        }
        Ok(())
    }

    /// Sorts the comparisons by their numbers. Those of other tools have none, and get their position in the file.
    pub(super) fn sort(&mut self) {
        for (comparison, position) in self.scored.iter_mut().zip(1..) {
            if comparison.number == 0 {
                comparison.number = position;
            }
        }
        self.scored.sort_by_key(|comparison| comparison.number);
    }

    /// Returns the benchmark that the file names, if it does.
    pub(super) fn benchmark(&self) -> Option<&'static Benchmark> {
        evaluate::find_benchmark(&self.header.as_ref()?.benchmark)
    }

    /// Returns the number of comparisons in its data, as far as it is known.
    pub(super) fn comparisons(&self) -> usize {
        self.header.as_ref().and_then(|header| header.comparisons).unwrap_or(self.scored.len())
    }

    /// Refuses scores of another benchmark.
    pub(super) fn check_benchmark(&self, expected: &Benchmark) -> Result<()> {
        if let Some(actual) = self.benchmark()
            && actual.name != expected.name
        {
            bail!("{} has scores for {}, not for {}", self.path.display(), actual.title, expected.title);
        }
        Ok(())
    }
}

/// Returns true for a row of `assay score --with-input` that does not say which of its responses are better.
fn is_scored_sample(row: &Row) -> bool {
    row.json_text("status").is_some() && Conversations::are_unranked(row, &ColumnNames::default())
}

/// Returns the files that the scores in an output folder were made from; none if it has no readable scores.
pub(super) fn stored_data(folder: &Path) -> Vec<InputFile> {
    match Results::read(&folder.join(SCORES_FILE)) {
        Ok(Results { header: Some(header), scored, .. }) if !scored.is_empty() => header.data,
        _ => Vec::new(),
    }
}

/// Returns the line of a leaderboard for scores with this header.
pub(super) fn standing(model: &str, header: Option<&Header>, table: &Table) -> Standing {
    let reward_digest = header.and_then(|header| Some(header.reward.as_ref()?.digest().to_owned()));
    Standing { kind: model_type(header).to_owned(), reward_digest, ..Standing::new(model, table) }
}

/// Returns RewardBench's name for the type of model that has computed scores with this header.
pub(super) fn model_type(header: Option<&Header>) -> &'static str {
    if header.is_some_and(Header::is_judge) { GENERATIVE } else { CLASSIFIER }
}

// === impl Header ===

impl Header {
    pub(super) fn is_judge(&self) -> bool {
        !self.judge.is_empty()
    }

    /// Returns true if the data is the same, even if the files have other names.
    pub(super) fn has_same_data(&self, other: &Self) -> bool {
        let hashes = self.data.iter().map(|file| &file.sha256);
        let has_other_columns = matches!((&self.columns, &other.columns), (Some(own), Some(other)) if own != other);
        !has_other_columns && hashes.eq(other.data.iter().map(|file| &file.sha256))
    }
}
