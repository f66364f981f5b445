//! The output files of an evaluation: those of the benchmark's own tools, and reports for people.

use std::collections::BTreeMap;
use std::mem;
use std::path::Path;

use anyhow::{Context as _, Result};
use evaluate::{
    Benchmark, Board, CLASSIFIER, ComparisonItem, EvaluationReport, Example, Grid, Kind, ScoredComparison, Standing,
    Table, details, leaderboard,
};
use prompt::Message;
use records::{BadRows, Writer};
use serde::Serialize;
use serde_json::ser::PrettyFormatter;
use serde_json::{Value, json};

use super::data::Data;
use super::store::Header;

/// The results of a benchmark.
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
    /// Rows that the benchmark excludes.
    pub(super) left_out: u64,
    /// Rows that could not be used, or that look wrong.
    pub(super) bad: &'a BadRows,
    /// Rows that the model could not score.
    pub(super) unscored: &'a BadRows,
}

/// Maximum number of wrong comparisons in a report.
const EXAMPLES: usize = 50;

// === impl Evaluation ===

impl Evaluation<'_> {
    /// Writes all files. If `data` is available, the texts of the comparisons are read from it again.
    pub(super) fn write(&self, folder: &Path, data: Option<&Data>) -> Result<()> {
        make(folder)?;
        write(&folder.join("evaluation.json"), &pretty(self)?)?;
        write(&folder.join("results.json"), &pretty(&self.official())?)?;
        write(&folder.join("table.md"), &markdown(&self.grids()))?;
        let examples = data.map(|data| self.examples(data)).transpose()?.unwrap_or_default();
        let Self { model, benchmark, table, scored, .. } = *self;
        let (examples, facts) = (&examples, &self.facts());
        let report = EvaluationReport { model, benchmark, table, scored, examples, facts, losses: None };
        write(&folder.join("report.html"), &report.html()?)?;
        match data {
            Some(data) if benchmark.name.starts_with("rewardbench") => {
                self.write_official_scores(&folder.join("scores.json"), data)
            }
            _ => Ok(()),
        }
    }

    /// Returns the tables for people.
    pub(super) fn grids(&self) -> [Grid; 2] {
        [leaderboard(&[Standing::new(self.model, self.table)]), details(self.table)]
    }

    /// Returns the value of each subset, in the format of RewardBench's scripts.
    fn official(&self) -> BTreeMap<&str, Value> {
        let subsets = self.table.lines.iter().filter(|line| line.kind == Kind::Subset);
        let subsets = subsets.map(|line| {
            let name = if line.name.is_empty() { "Score" } else { line.name.as_str() };
            (name, json!(line.values[0]))
        });
        subsets.chain(self.about()).collect()
    }

    fn about(&self) -> [(&'static str, Value); 3] {
        [("model", json!(self.model)), ("model_type", json!(CLASSIFIER)), ("chat_template", json!("tokenizer"))]
    }

    /// Writes the scores in the format of RewardBench's scripts: one object with a list for each column, and texts as
    /// lists of messages. Reads the data once for each column, because it may not fit into memory.
    fn write_official_scores(&self, path: &Path, data: &Data) -> Result<()> {
        type Column<'a> = (&'a str, &'a dyn Fn(&ComparisonItem, &ScoredComparison) -> Value);
        let result = |_: &ComparisonItem, one: &ScoredComparison| json!(self.benchmark.result(one));
        let nested = |scores: &[f64]| scores.iter().map(|score| json!([score])).collect::<Value>();
        let scores = |_: &ComparisonItem, one: &ScoredComparison| nested(&one.scores);
        let texts = |item: &ComparisonItem, _: &ScoredComparison| {
            (0..item.comparison.responses.len()).map(|response| conversation(item, response)).collect::<Value>()
        };
        let common: [Column; 3] =
            [("id", &|_, one| one.id.clone()), ("subset", &|_, one| json!(one.subset)), ("results", &result)];
        let pairs: [Column; 4] = [
            ("text_chosen", &|item, _| conversation(item, 0)),
            ("text_rejected", &|item, _| conversation(item, 1)),
            ("scores_chosen", &|_, one| json!(one.right())),
            ("scores_rejected", &|_, one| json!(one.wrong())),
        ];
        let groups: [Column; 3] = [("text", &texts), ("scores", &scores), ("num_correct", &|_, one| json!(one.chosen))];
        let own = if self.benchmark.name == "rewardbench" { &pairs[..] } else { &groups[..] };
        let mut file = Writer::create(path)?;
        file.line("{")?;
        for (name, value) in common.iter().chain(own) {
            file.line(&format!("{}: [", json!(name)))?;
            let mut between = "";
            self.each(data, |item, scored| {
                Ok(file.line(&format!("{}{}", mem::replace(&mut between, ","), value(item, scored)))?)
            })?;
            file.line("],")?;
        }
        let about = self.about().map(|(name, value)| format!("{}: {value}", json!(name)));
        file.line(&format!("{}\n}}", about.join(",\n")))?;
        Ok(file.finish()?)
    }

    /// Returns the comparisons with the largest errors, with their texts.
    fn examples(&self, data: &Data) -> Result<Vec<Example>> {
        let chosen = Example::choose(self.scored, EXAMPLES);
        let mut found = BTreeMap::new();
        self.each(data, |item, scored| {
            if chosen.contains(&item.number) {
                found.insert(item.number, Example::new(&item.place, &item.comparison, scored));
            }
            Ok(())
        })?;
        Ok(chosen.iter().filter_map(|number| found.remove(number)).collect())
    }

    /// Visits the comparisons that have scores.
    fn each(&self, data: &Data, mut visit: impl FnMut(&ComparisonItem, &ScoredComparison) -> Result<()>) -> Result<()> {
        let mut scored = self.scored.iter().peekable();
        for item in data.items().flatten() {
            if let Some(scored) = scored.next_if(|one| one.number == item.number) {
                visit(&item, scored)?;
            }
        }
        Ok(())
    }

    /// Returns the facts about the run that the report shows.
    fn facts(&self) -> Vec<(&'static str, String)> {
        let whole =
            self.benchmark.size.map(|size| format!(", {} has {size}", self.benchmark.title)).unwrap_or_default();
        let mut facts = vec![("Comparisons", format!("{}{whole}", self.scored.len()))];
        if let Some(header) = self.header {
            let truncated: usize = self.scored.iter().map(|one| one.truncated).sum();
            let dtype = header.dtype.as_deref().unwrap_or("set by the gateway's replicas");
            facts.extend([
                ("Fingerprint", header.fingerprint.clone()),
                ("dtype", dtype.to_owned()),
                ("BOS token", header.bos.clone()),
                (
                    "Maximum length",
                    format!("{} tokens; {truncated} were truncated ({})", header.max_length, header.truncate),
                ),
            ]);
            facts.extend(header.data.iter().map(|it| ("Data", format!("{} (SHA-256 {})", it.file, it.sha256))));
        }
        facts.push(("Rows that the benchmark leaves out", self.left_out.to_string()));
        facts.push(("Rows with problems", self.bad.count().to_string()));
        facts.push(("Rows without a score", self.unscored.count().to_string()));
        facts
    }
}

/// Writes the comparison of several models.
pub(super) fn write_board(folder: &Path, grids: &[Grid], board: &Board) -> Result<()> {
    make(folder)?;
    write(&folder.join("comparison.md"), &markdown(grids))?;
    write(&folder.join("comparison.html"), &board.html()?)
}

fn markdown(grids: &[Grid]) -> String {
    grids.iter().map(Grid::markdown).collect::<Vec<_>>().join("\n")
}

/// Creates a folder if it does not exist.
pub(super) fn make(folder: &Path) -> Result<()> {
    std::fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))
}

/// Returns the full conversation with one of the responses.
fn conversation(item: &ComparisonItem, response: usize) -> Value {
    item.comparison.conversation(response).into_iter().map(Message::into_fields).collect()
}

/// Formats JSON like Python's `json.dumps(indent=4)`.
fn pretty(value: &impl Serialize) -> Result<String> {
    let mut bytes = Vec::new();
    let formatter = PrettyFormatter::with_indent(b"    ");
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut bytes, formatter))?;
    Ok(String::from_utf8(bytes)?)
}

/// Writes a file atomically.
pub(super) fn write(path: &Path, text: &str) -> Result<()> {
    let mut file = Writer::create(path)?;
    file.line(text.trim_end())?;
    Ok(file.finish()?)
}
