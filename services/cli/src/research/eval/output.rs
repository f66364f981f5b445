//! The output files of an evaluation: those of the benchmark's own tools, and reports for people.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use conversation::Message;
use evaluate::{
    Benchmark, Board, ComparisonItem, EvaluationReport, Example, Grid, Kind, OTHER_ROWS, OrderResults,
    ScoredComparison, Table, TableLine, criteria_grid, details, leaderboard,
};
use records::{BadRows, Writer};
use serde::Serialize;
use serde_json::ser::PrettyFormatter;
use serde_json::{Value, json};

use super::data::BenchmarkData;
use super::results::{Header, model_type, standing};
use crate::research::write_text;
use crate::screen;

/// Name of the file with all numbers.
pub(super) const EVALUATION_FILE: &str = "evaluation.json";

/// Maximum number of wrong comparisons in a report, and of right ones.
const MAX_EXAMPLES: usize = 200;

/// Maximum number of rows with problems in a report. evaluation.json lists more.
const MAX_LISTED_ROWS: usize = 20;

/// The results of a benchmark. As JSON, they are evaluation.json.
#[derive(Serialize)]
pub(super) struct Evaluation<'a> {
    pub(super) model: &'a str,
    /// The origin of the scores.
    pub(super) header: Option<&'a Header>,
    #[serde(skip)]
    pub(super) benchmark: &'a Benchmark,
    pub(super) table: &'a Table,
    #[serde(skip)]
    pub(super) scored: &'a [ScoredComparison],
    /// Number of rows that the benchmark excludes.
    pub(super) left_out: u64,
    /// Rows that could not be used, or that look wrong.
    #[serde(rename = "bad")]
    pub(super) bad_rows: &'a BadRows,
    /// Rows that the model could not score.
    pub(super) unscored: &'a BadRows,
    /// Number of responses in these rows for which a judge's label mass is too low.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) low_mass: Option<u64>,
    /// Number of responses in these rows for which a judge's critique has no verdict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) no_verdict: Option<u64>,
    /// The accuracy of each criterion of a judge.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) criteria: Vec<TableLine>,
    /// The effect of the order of responses on a pairwise judge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) orders: Option<OrderResults>,
}

/// A column of scores.json: its name, and the function that returns its value for a comparison.
type OfficialColumn = (&'static str, fn(&Benchmark, &ComparisonItem, &ScoredComparison) -> Value);

/// The columns that both versions of RewardBench have.
const COMMON_COLUMNS: &[OfficialColumn] = &[
    ("id", |_, _, scored| scored.id.clone()),
    ("subset", |_, _, scored| json!(scored.subset)),
    ("results", |benchmark, _, scored| json!(benchmark.result(scored))),
];

/// The further columns of RewardBench, whose comparisons are pairs.
const PAIR_COLUMNS: &[OfficialColumn] = &[
    ("text_chosen", |_, item, _| conversation(item, 0)),
    ("text_rejected", |_, item, _| conversation(item, 1)),
    ("scores_chosen", |_, _, scored| json!(scored.right())),
    ("scores_rejected", |_, _, scored| json!(scored.wrong())),
];

/// The further columns of RewardBench 2, whose comparisons are groups.
const GROUP_COLUMNS: &[OfficialColumn] = &[
    ("text", |_, item, _| (0..item.comparison.responses.len()).map(|response| conversation(item, response)).collect()),
    ("scores", |_, _, scored| scored.scores.iter().map(|score| json!([score])).collect()),
    ("num_correct", |_, _, scored| json!(scored.chosen)),
];

// === impl Evaluation ===

impl Evaluation<'_> {
    /// Writes all files. If `data` is available, the texts of the comparisons are read from it again.
    pub(super) fn write(&self, folder: &Path, data: Option<&BenchmarkData>) -> Result<()> {
        create_folder(folder)?;
        write_text(&folder.join(EVALUATION_FILE), &to_python_json(self)?)?;
        if self.scored.is_empty() {
            return Ok(());
        }
        write_text(&folder.join("results.json"), &to_python_json(&self.official_results())?)?;
        let rows = self.unscored.first().iter().chain(self.bad_rows.first()).map(ToString::to_string);
        let problems = problems_grid(self.model, self.unscored.count() + self.bad_rows.count(), rows);
        write_text(&folder.join("table.md"), &markdown(&[self.grids(), Vec::from_iter(problems.clone())].concat()))?;
        let listed = problems.into_iter().flat_map(|grid| grid.rows).flatten().map(|row| ("Left out or suspect", row));

        let report = EvaluationReport {
            model: self.model,
            benchmark: self.benchmark,
            table: self.table,
            scored: self.scored,
            examples: &data.map(|data| self.examples(data)).unwrap_or_default(),
            facts: &[self.facts(), listed.collect()].concat(),
            training: None,
            has_logits: self.criteria.is_empty() && !self.header.is_some_and(Header::is_judge),
        };
        write_text(&folder.join("report.html"), &report.html()?)?;

        if let Some(data) = data
            && self.benchmark.name.starts_with("rewardbench")
        {
            self.write_official_scores(&folder.join("scores.json"), data)?;
        }
        Ok(())
    }

    /// Returns the tables for people.
    pub(super) fn grids(&self) -> Vec<Grid> {
        let mut grids = vec![leaderboard(&[standing(self.model, self.header, self.table)]), details(self.table)];
        let prompts = BTreeSet::from_iter(self.scored.iter().map(|row| row.prompt_of.unwrap_or(row.number))).len();
        if self.scored.iter().any(|row| row.prompt_of.is_some()) {
            grids[1].title = format!("The intervals count {prompts} prompts, because some rows share one.");
        }
        if !self.criteria.is_empty() {
            grids.push(criteria_grid(&self.criteria));
        }

        let rows: Vec<_> = self.judge_facts().into_iter().map(|(name, value)| vec![name.to_owned(), value]).collect();
        if !rows.is_empty() {
            grids.push(Grid { title: String::new(), header: vec!["Judge".to_owned(), String::new()], names: 1, rows });
        }
        grids
    }

    /// Returns the results that only a judge has.
    fn judge_facts(&self) -> Vec<(&'static str, String)> {
        let mut facts = Vec::new();
        if let Some(orders) = self.orders {
            let shares = [
                ("Score in one random order, as RewardBench counts", orders.one_order),
                ("Score if both orders must be right, as JudgeBench counts", orders.both_orders),
                ("Pairs whose winner depends on the order, in %", orders.depends_on_order),
                ("Mean disagreement of the two orders, in %", orders.disagreement),
            ];
            facts.extend(shares.map(|(name, share)| (name, format!("{:.1}", 100.0 * share))));
        }
        facts
            .extend(self.no_verdict.map(|count| ("Responses with an unreadable verdict, left out", count.to_string())));
        facts.extend(self.low_mass.map(|count| ("Responses with a low label mass, left out", count.to_string())));
        facts
    }

    /// Returns the value of each subset, in the format of RewardBench's scripts.
    fn official_results(&self) -> BTreeMap<&str, Value> {
        let subsets = self.table.lines.iter().filter(|line| line.kind == Kind::Subset);
        let values = subsets.map(|line| {
            let name = if line.name.is_empty() { "Score" } else { line.name.as_str() };
            (name, json!(line.values[0]))
        });
        let other_rows = self.table.other_rows.iter().map(|rows| (OTHER_ROWS, json!(rows)));
        values.chain(self.model_fields()).chain(other_rows).collect()
    }

    /// Returns the fields with which RewardBench's files describe the model.
    fn model_fields(&self) -> [(&'static str, Value); 3] {
        [
            ("model", json!(self.model)),
            ("model_type", json!(model_type(self.header))),
            ("chat_template", json!("tokenizer")),
        ]
    }

    /// Writes the scores in the format of RewardBench's scripts: one object with a list for each column, and texts as
    /// lists of messages. Reads the data once for each column, because it may not fit into memory.
    fn write_official_scores(&self, path: &Path, data: &BenchmarkData) -> Result<()> {
        let further_columns = if self.benchmark.name == "rewardbench" { PAIR_COLUMNS } else { GROUP_COLUMNS };
        let mut file = Writer::create(path)?;

        file.write_line("{")?;
        for (name, value_of) in COMMON_COLUMNS.iter().chain(further_columns) {
            file.write_line(&format!("{}: [", json!(name)))?;
            for (index, (item, scored)) in self.scored_items(data).enumerate() {
                let separator = if index == 0 { "" } else { "," };
                file.write_line(&format!("{separator}{}", value_of(self.benchmark, &item, scored)))?;
            }
            file.write_line("],")?;
        }

        let model_fields = self.model_fields().map(|(name, value)| format!("{}: {value}", json!(name)));
        file.write_line(&format!("{}\n}}", model_fields.join(",\n")))?;
        Ok(file.finish()?)
    }

    /// Returns the comparisons that the report shows, with their texts.
    fn examples(&self, data: &BenchmarkData) -> Vec<Example> {
        let numbers = Example::choose(self.scored, MAX_EXAMPLES);

        let mut examples = BTreeMap::new();
        for (item, scored) in self.scored_items(data) {
            if numbers.contains(&item.number) {
                examples.insert(item.number, Example::new(&item.place, &item.comparison, scored));
            }
        }

        numbers.iter().filter_map(|number| examples.remove(number)).collect()
    }

    /// Reads the comparisons that have scores, and pairs each with its scores. Both are in the order of their numbers.
    fn scored_items(&self, data: &BenchmarkData) -> impl Iterator<Item = (ComparisonItem, &ScoredComparison)> {
        let mut remaining = self.scored.iter().peekable();
        data.items().flatten().filter_map(move |item| {
            let scored = remaining.next_if(|scored| scored.number == item.number)?;
            Some((item, scored))
        })
    }

    /// Returns the facts about the run that the report shows.
    fn facts(&self) -> Vec<(&'static str, String)> {
        let mut facts = vec![("Comparisons", self.scored.len().to_string())];

        if let Some(header) = self.header {
            let Header { max_length, truncate, .. } = header;
            let truncated: usize = self.scored.iter().map(|scored| scored.truncated).sum();
            let truncation = match truncate.as_str() {
                "none" => "longer conversations have no score".to_owned(),
                side => format!("{truncated} conversations were truncated on the {side}"),
            };
            let dtype = header.dtype.as_deref().unwrap_or("set by the gateway's replicas");
            facts.extend([
                ("Fingerprint", header.fingerprint.clone()),
                ("Number format", dtype.to_owned()),
                ("BOS token", describe_bos(&header.bos).to_owned()),
                ("Maximum length", format!("{max_length} tokens; {truncation}")),
            ]);
            facts.extend(header.reward.iter().map(|reward| ("Digest of the reward", reward.digest().to_owned())));
            facts.push(("Version of the reader", header.readers.to_string()));
            for input in &header.data {
                facts.push(("Data", input.to_string()));
            }
        }

        facts.push(("Rows that the benchmark leaves out", self.left_out.to_string()));
        facts.push(("Rows with problems", self.bad_rows.count().to_string()));
        facts.push(("Rows without a score", self.unscored.count().to_string()));
        facts.extend(self.judge_facts());
        facts
    }
}

/// Lists rows with their problems, for a report; None if there are none. `first` has the first of `count` rows.
pub(super) fn problems_grid(model: &str, count: u64, first: impl IntoIterator<Item = String>) -> Option<Grid> {
    let rows = Vec::from_iter(first.into_iter().take(MAX_LISTED_ROWS).map(|problem| vec![problem]));
    let title = format!("{model}: {count} rows are left out or suspect");
    let header = if count > rows.len() as u64 { format!("The first {}", rows.len()) } else { "Row".to_owned() };
    (count > 0).then(|| Grid { title, header: vec![header], names: 1, rows })
}

/// Describes the handling of the BOS token, which the header stores as an identifier.
fn describe_bos(identifier: &str) -> &str {
    match identifier {
        "kept" => "written by the template",
        "added" => "added before the template's text",
        "deduplicated" => "written several times, and reduced to one",
        "not_used" => "the model uses none",
        "as_given" => "as in the token ids",
        other => other,
    }
}

/// Writes the comparison of several models.
pub(super) fn write_board(folder: &Path, grids: &[Grid], board: &Board) -> Result<()> {
    create_folder(folder)?;
    write_text(&folder.join("comparison.md"), &markdown(grids))?;
    write_text(&folder.join("comparison.html"), &board.html()?)
}

/// Creates a folder if it does not exist.
pub(super) fn create_folder(folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))
}

/// Formats tables as Markdown.
pub(super) fn markdown(grids: &[Grid]) -> String {
    // these files are often printed to a terminal
    screen::visible_lines(&grids.iter().map(Grid::markdown).collect::<Vec<_>>().join("\n"))
}

/// Returns the full conversation with one of the responses.
fn conversation(item: &ComparisonItem, response: usize) -> Value {
    item.comparison.conversation(response).into_iter().map(Message::into_fields).collect()
}

/// Formats JSON like Python's `json.dumps(indent=4)`.
fn to_python_json(value: &impl Serialize) -> Result<String> {
    let mut bytes = Vec::new();
    let formatter = PrettyFormatter::with_indent(b"    ");
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut bytes, formatter))?;
    Ok(String::from_utf8(bytes)?)
}
