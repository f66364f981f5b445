//! The rows of a benchmark. They are read again for each use, because they may not fit into memory.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use conversation::{ColumnNames, Conversations, ItemError, ItemErrorKind, ReadOptions, TextKind};
use evaluate::{Benchmark, ComparisonItem, ComparisonReader};
use records::{BadRow, BadRows, Columns, Row, Rows, Unparsed};

use super::args::Eval;
use super::results::{shared_prompts, stored_data};
use crate::research::InputFile;
use crate::sources;

/// The benchmarks that consist of a file or a folder for each subset, which may be named like a split.
const HAVE_SUBSET_FILES: [&str; 3] = ["ppe", "rmb", "rmbench"];

/// The files of a benchmark.
#[derive(Debug, Clone)]
pub(super) struct BenchmarkData {
    pub(super) benchmark: &'static Benchmark,
    columns: Columns,
    /// The JSON of the rubric that replaces those of the rows.
    rubric: Option<String>,
    rubric_column: Option<String>,
    files: Vec<PathBuf>,
}

/// The result of a first pass over the rows.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// Number of comparisons that can be scored.
    pub(super) comparisons: u64,
    /// Number of those that have more than two responses.
    pub(super) groups: u64,
    /// Number of rows that the benchmark excludes.
    pub(super) left_out: u64,
    /// The number of the comparison before each unreadable one.
    pub(super) unreadable_after: Vec<u64>,
    /// For each of the user's pairs that shares its prompt, the number of the first one with that prompt.
    pub(super) shared_prompts: BTreeMap<u64, u64>,
    /// Rows that cannot be used, and rows that are scored although they look wrong.
    pub(super) bad_rows: BadRows,
}

/// The rows of several files. A file that cannot be read yields an error in place of a row.
type AllRows = Box<dyn Iterator<Item = Result<Row, BadRow>> + Send>;

// === impl BenchmarkData ===

impl BenchmarkData {
    /// Finds the files that the flags name.
    pub(super) fn new(args: &Eval, benchmark: &'static Benchmark) -> Result<Self> {
        let columns = args.columns();
        ensure!(
            benchmark.name == "pairs" || columns == Columns { options: columns.options, ..Columns::default() },
            "{} has fixed column names: column flags apply only to `assay eval pairs`",
            benchmark.title
        );

        let stored_hashes = || InputFile::hashes(args.output.as_deref().map(stored_data).unwrap_or_default());
        if !HAVE_SUBSET_FILES.contains(&benchmark.name) {
            sources::check_splits(&args.files, &stored_hashes)?;
        }
        let files =
            sources::files_of_run(&args.files, &args.scoring.hub.options(), sources::Run::Whole(&stored_hashes))?;
        if let Some(pipe) = files.iter().find(|file| !file.is_file()) {
            bail!("{} is not a regular file: a benchmark must be read several times", pipe.display());
        }

        Ok(Self { benchmark, columns, rubric: args.rubric.json(), rubric_column: args.rubric_column(), files })
    }

    /// Returns the same data, read with options that include a gateway's defaults.
    pub(super) fn with_options(&self, options: ReadOptions) -> Self {
        Self { columns: Columns { options, ..self.columns.clone() }, ..self.clone() }
    }

    /// Returns the names of the columns, unless the benchmark has fixed ones.
    pub(super) fn selected_columns(&self) -> Option<Vec<String>> {
        let Columns { prompt, chosen, rejected, optional, .. } = self.columns.clone();
        let optional = optional.iter().map(|(name, column)| format!("{name}={column}"));
        (self.benchmark.name == "pairs").then(|| [prompt, chosen, rejected].into_iter().chain(optional).collect())
    }

    /// Returns the comparisons in order.
    pub(super) fn items(&self) -> ComparisonReader<AllRows> {
        let Columns { prompt, chosen, rejected, optional, .. } = &self.columns;
        let mut names = ColumnNames::from_iter([("prompt", &**prompt), ("chosen", chosen), ("rejected", rejected)])
            .for_reading(self.columns.options);
        names.pairs.extend_from_slice(optional);
        let files = self.files.clone().into_iter().map(move |file| Rows::open_with_names(&file, &names));
        let rows = Rows::chain_files(files).map(Unparsed::parse);
        ComparisonReader::new(Box::new(rows), self.benchmark, self.columns.clone())
    }

    /// Returns the comparisons that can be read, each with the rubric that the flags select.
    pub(super) fn items_to_score(&self) -> impl Iterator<Item = ComparisonItem> + Send + use<> {
        let Self { rubric, rubric_column, .. } = self.clone();
        self.items().flatten().map(move |item| {
            let rubric = match (&rubric, &rubric_column, &item.source) {
                (Some(json), ..) => Ok(Some(json.clone())),
                (_, Some(column), _) if column.is_empty() => Ok(None),
                (_, Some(column), Some(row)) => read_rubric(row, column).map(Some),
                _ => return item,
            };
            ComparisonItem { rubric, unread: item.unread - TextKind::Rubric.into(), ..item }
        })
    }

    /// Reads all rows once, to report problems before a model is loaded.
    pub(super) fn survey(&self) -> Survey {
        let mut survey = Survey::default();
        let mut items = self.items();
        let mut prompts = Vec::new();

        for item in items.by_ref() {
            match item {
                Ok(ComparisonItem { number, place, comparison, .. }) => {
                    // published benchmarks keep their authors' units
                    if self.benchmark.name == "pairs" && !comparison.prompt.is_empty() {
                        prompts.push((number, comparison.prompt_hash()));
                    }
                    survey.comparisons += 1;
                    survey.groups += u64::from(comparison.responses.len() > 2);
                    if let Some(doubt) = comparison.defect() {
                        survey.bad_rows.add(BadRow { place, problem: format!("{doubt} (it is scored anyway)") });
                    }
                }
                Err(bad_row) => survey.bad_rows.add(bad_row),
            }
        }

        survey.left_out = items.left_out();
        survey.unreadable_after = items.unreadable_after().to_vec();
        survey.shared_prompts = shared_prompts(&prompts);
        survey
    }

    /// Returns true if the first row has responses, and does not say which are better.
    pub(super) fn has_samples(&self) -> bool {
        let mut rows = Rows::chain_files(self.files.iter().map(|file| Rows::open(file))).map(Unparsed::parse);
        rows.find_map(Result::ok).is_some_and(|row| Conversations::are_unranked(&row, &ColumnNames::default()))
    }

    /// Returns the files with their SHA-256.
    pub(super) fn hash_files(&self) -> Result<Vec<InputFile>> {
        InputFile::hash_all(&self.files)
    }
}

fn read_rubric(row: &Row, column: &str) -> Result<String, ItemError> {
    let rubric = conversation::find_rubric_in(row, column)?;
    rubric.ok_or_else(|| ItemErrorKind::Row(format!("the column {column} has no rubric")).into())
}
