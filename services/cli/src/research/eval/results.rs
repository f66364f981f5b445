//! Reads a file of results: the scores that `assay eval` has stored, those of a benchmark's own tools, or published
//! results without individual scores.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use conversation::Conversations;
use evaluate::{Benchmark, CLASSIFIER, GENERATIVE, ScoredComparison, Standing, Table};
use job::{FinishedFile, RowResults, ScoredFile};
use records::{BadRow, BadRows, Columns, Comparison, Row};
use serde::{Deserialize, Serialize};
use serde_json::Value;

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
    /// The number of the comparison before each unreadable row of the data. Other tools count these rows too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) unreadable_after: Vec<u64>,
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
    /// Number of comparisons in the file, with those that are unreadable or lack a score.
    positions: u64,
    /// The number of each comparison whose row has a prompt, with the hash of that prompt.
    prompts: Vec<(u64, u64)>,
    /// True if `assay score` has written the file as it is.
    is_as_scored: bool,
    /// The columns of the pairs beside the scores.
    columns: Columns,
    /// Published results without individual scores.
    pub(super) published: Vec<Row>,
    pub(super) bad_rows: BadRows,
}

// === impl Results ===

impl Results {
    /// Reads a file, or the scores in a folder. `columns` replace those with which `assay score` has read the pairs.
    pub(super) fn read(path: &Path, columns: &Columns) -> Result<Self> {
        let file = FinishedFile::open(if path.is_dir() { path.join(SCORES_FILE) } else { path.to_owned() });
        let scored_file = ScoredFile::new(&file, &columns.names().pairs, None);

        let is_as_scored = file.manifest.is_some() && !file.is_edited;
        let mut results = Self { columns: pair_columns(&scored_file), is_as_scored, ..Self::new(path) };
        let mut has_samples = file.has_unranked_rows();
        for row in scored_file.rows()? {
            let row = row?;
            has_samples |=
                row.as_ref().is_ok_and(|row| has_results(row) && Conversations::are_unranked(row, &scored_file.names));
            ensure!(!has_samples, "{} has {SAMPLES_ADVICE}", file.path.display());
            results.add(row);
        }
        results.scored.sort_by_key(|comparison| comparison.number);
        Ok(results)
    }

    /// Creates empty results. The model is named after the file until a row names it.
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            header: None,
            model_name: path.file_stem().unwrap_or_default().to_string_lossy().into_owned(),
            scored: Vec::new(),
            positions: 0,
            prompts: Vec::new(),
            is_as_scored: false,
            columns: Columns::default(),
            published: Vec::new(),
            bad_rows: BadRows::default(),
        }
    }

    /// Adds the next row of the file.
    pub(super) fn add(&mut self, row: Result<Row, BadRow>) {
        if let Err(bad_row) = row.and_then(|row| self.try_add(row)) {
            self.add_comparison(Err(bad_row), None);
        }
    }

    fn try_add(&mut self, row: Row) -> Result<(), BadRow> {
        let is_header = self.scored.is_empty() && row.json_text("fingerprint").is_some() && !has_results(&row);
        let has_scores = row.columns().any(|column| column.starts_with("score"));

        if is_header {
            let mut header: Header = serde_json::from_str(row.text()).map_err(|error| row.error(error.to_string()))?;
            header.readers = header.readers.with_gateway(header.reward.as_ref());
            self.model_name.clone_from(&header.model);
            self.header = Some(header);
        } else if row.json_text("model").is_some() && !has_scores {
            self.published.push(row);
        } else {
            self.add_scores(&row);
            if let (None, Ok(Some(model_name))) = (&self.header, row.get("model")) {
                self.model_name = model_name;
            }
        }
        Ok(())
    }

    fn add_scores(&mut self, row: &Row) {
        if has_results(row) {
            let pair = Comparison::from_row(row, &self.columns).ok();
            let comparison = read_results(row, pair.as_ref());
            let prompt = pair.filter(|pair| !pair.prompt.is_empty()).map(|pair| pair.prompt_hash());
            return self.add_comparison(comparison, prompt);
        }

        // a file that is one object has a list with an entry for each comparison
        let comparisons = ScoredComparison::read(row);
        let prompts = match row.get::<Value>(&self.columns.prompt).unwrap_or_default() {
            Some(Value::Array(prompts)) if comparisons.len() > 1 => prompts,
            prompt => Vec::from_iter(prompt),
        };
        for (index, comparison) in comparisons.into_iter().enumerate() {
            let prompt = prompts.get(index).filter(|prompt| **prompt != "");
            self.add_comparison(
                comparison,
                prompt.map(|prompt| BuildHasherDefault::<DefaultHasher>::new().hash_one(prompt)),
            );
        }
    }

    /// Adds the comparison at the next position. That is its number, unless `assay eval` has given it one.
    fn add_comparison(&mut self, comparison: Result<ScoredComparison, BadRow>, prompt: Option<u64>) {
        self.positions += 1;
        match comparison {
            Ok(comparison) => {
                let number = if comparison.number == 0 { self.positions } else { comparison.number };
                self.prompts.extend(prompt.map(|hash| (number, hash)));
                self.scored.push(ScoredComparison { number, ..comparison });
            }
            Err(bad_row) => self.bad_rows.add(bad_row),
        }
    }

    /// Returns the benchmark that the file names, if it does.
    pub(super) fn benchmark(&self) -> Option<&'static Benchmark> {
        evaluate::find_benchmark(&self.header.as_ref()?.benchmark)
    }

    /// Returns the number of comparisons in its data, as far as it is known.
    pub(super) fn comparisons(&self) -> usize {
        self.header.as_ref().and_then(|header| header.comparisons).unwrap_or(self.positions as usize)
    }

    /// Returns true for a run of `assay eval` or `assay score` that has scored every row of its data.
    pub(super) fn covers_its_data(&self) -> bool {
        let Some(header) = &self.header else { return self.is_as_scored && self.bad_rows.count() == 0 };
        header.comparisons == Some(self.scored.len()) && header.unreadable_after.is_empty()
    }

    /// Returns true if `assay score` has written both files with their prompts, and they share none.
    pub(super) fn has_other_prompts_than(&self, other: &Self) -> bool {
        let own = BTreeSet::from_iter(self.prompts.iter().map(|(_, hash)| hash));
        let are_known = [self, other].iter().all(|file| file.is_as_scored && !file.prompts.is_empty());
        are_known && other.prompts.iter().all(|(_, hash)| !own.contains(hash))
    }

    /// Refuses scores of another benchmark, and finds the user's own pairs that share a prompt.
    pub(super) fn set_benchmark(&mut self, expected: &Benchmark) -> Result<()> {
        if let Some(actual) = self.benchmark()
            && actual.name != expected.name
        {
            bail!("{} has scores for {}, not for {}", self.path.display(), actual.title, expected.title);
        }

        if expected.name == "pairs" {
            let prompts = shared_prompts(&self.prompts);
            for row in &mut self.scored {
                row.prompt_of = prompts.get(&row.number).copied().or(row.prompt_of);
            }
        }
        Ok(())
    }
}

/// Returns true for a row that `assay score` has written.
fn has_results(row: &Row) -> bool {
    let has = |column: &str| row.find_column(column).is_some();
    (has("status") && has("scores")) || has("status_1")
}

/// Reads a row that `assay score` has written. It has the `pair` if it was scored with `--with-input`.
fn read_results(row: &Row, pair: Option<&Comparison>) -> Result<ScoredComparison, BadRow> {
    let results = RowResults::new(row);
    let comparison = ScoredComparison {
        id: row.get("id")?.unwrap_or_default(),
        subset: row.get("subset")?.unwrap_or_default(),
        chosen: match pair {
            Some(pair) => pair.chosen,
            None => row.get("chosen").unwrap_or_default().unwrap_or(1),
        },
        scores: results.read()?.iter().map(|result| result.score.unwrap_or(f64::NAN)).collect(),
        tokens: results.numbers("tokens")?.into_iter().flatten().map(|tokens| tokens as u32).collect(),
        ..ScoredComparison::default()
    };
    comparison.validate(row)
}

/// Returns the columns of the pairs in a file of `assay score`.
fn pair_columns(file: &ScoredFile<'_>) -> Columns {
    let mut columns = Columns { options: file.options, ..Columns::default() };
    for (name, column) in file.names.pairs.iter().cloned() {
        match name.as_str() {
            "prompt" => columns.prompt = column,
            "chosen" => columns.chosen = column,
            "rejected" => columns.rejected = column,
            _ => columns.optional.push((name, column)),
        }
    }
    columns
}

/// Takes the numbers of comparisons with the hashes of their prompts. Returns, for each that shares its prompt, the
/// number of the first one with that prompt.
pub(super) fn shared_prompts(prompts: &[(u64, u64)]) -> BTreeMap<u64, u64> {
    let mut first_by_hash = BTreeMap::new();
    let mut shared = BTreeMap::new();
    for &(number, hash) in prompts {
        let first = *first_by_hash.entry(hash).or_insert(number);
        if first != number {
            shared.extend([(first, first), (number, first)]);
        }
    }
    shared
}

/// Returns the files that the scores in an output folder were made from; none if it has no readable scores.
pub(super) fn stored_data(folder: &Path) -> Vec<InputFile> {
    match Results::read(&folder.join(SCORES_FILE), &Columns::default()) {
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
