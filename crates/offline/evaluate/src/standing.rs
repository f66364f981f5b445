//! The results of models for a leaderboard: from this project, and as others have published them.

use records::{BadRow, Row};

use crate::benchmarks::Mean;
use crate::table::marked_name;
use crate::{Benchmark, Table};

/// The results of a model.
#[derive(Debug, Clone, PartialEq)]
pub struct Standing {
    /// The model's name.
    pub model: String,
    /// The type of model, as RewardBench calls it.
    pub kind: String,
    /// The digest of the reward, if that is known.
    pub reward_digest: Option<String>,
    /// The names and values of the results, from 0 to 1: the score first, then sections or subsets.
    pub values: Vec<(String, f64)>,
    /// The way in which its rows differ from the benchmark's, if they do.
    pub other_rows: Option<String>,
    /// True if its values cover all rows. Those that it lacks then count as wrong.
    pub is_complete: bool,
}

/// The field for [`Standing::other_rows`] in a file of results.
pub const OTHER_ROWS: &str = "other_rows";

/// RewardBench's name for models that return one number.
pub const CLASSIFIER: &str = "Seq. Classifier";
/// RewardBench's name for language models as judges.
pub const GENERATIVE: &str = "Generative";

// === impl Standing ===

impl Standing {
    /// Takes the results of a table.
    pub fn new(model: &str, table: &Table) -> Self {
        let values = table.headlines().map(|line| (line.name.clone(), line.values[0])).collect();
        let other_rows = table.other_rows.clone();
        let is_complete = other_rows.is_none();
        Self {
            model: model.to_owned(),
            kind: CLASSIFIER.to_owned(),
            reward_digest: None,
            values,
            other_rows,
            is_complete,
        }
    }

    /// Reads published results: an object with a `model` and the accuracies of subsets, as the official tools write it,
    /// or those of whole sections. An overall score in the object is used as it is.
    ///
    /// # Errors
    /// If there are no results.
    pub fn published(benchmark: &Benchmark, row: &Row) -> Result<Self, BadRow> {
        let column_value = |name: &str| row.get::<f64>(name).ok().flatten();
        // the older script writes subsets beside the model, the newer one into an object of their own
        let number = |name: &str| column_value(name).or_else(|| column_value(&format!("extra_results.{name}")));

        let (score, averaging) = benchmark.overall[0];
        let parts: Vec<_> = if benchmark.sections.is_empty() {
            let subsets = row.columns().filter(|name| *name != score);
            subsets.filter_map(|name| Some((name, number(name)?, 1.0))).collect()
        } else {
            let sections = benchmark.sections.iter().filter_map(|section| {
                let subsets = section.subsets.iter().filter_map(|(name, weight)| Some((number(name)?, *weight)));
                Some((section.name, number(section.name).or_else(|| mean(subsets))?, section.weight))
            });
            sections.collect()
        };

        let computed_score = || mean(parts.iter().map(|(_, value, weight)| (*value, *weight)));
        let value = number(score).or_else(|| computed_score().filter(|_| averaging == Mean::Sections));
        let value = value.ok_or_else(|| row.error(format!("it has no results for {}", benchmark.title)))?;

        let parts = parts.iter().map(|(name, value, _)| ((*name).to_owned(), *value));
        let values = std::iter::once((score.to_owned(), value)).chain(parts).collect();
        let other_rows: Option<String> = row.get(OTHER_ROWS)?;
        Ok(Self {
            model: row.require("model")?,
            kind: row.get("model_type")?.unwrap_or_default(),
            reward_digest: None,
            values,
            is_complete: other_rows.is_none(),
            other_rows,
        })
    }

    /// Returns the model's name, with a mark if its score is not that of the benchmark.
    pub(crate) fn marked_name(&self) -> String {
        marked_name(&self.model, self.other_rows.as_deref())
    }

    /// Returns the value with this name.
    pub(crate) fn value(&self, name: &str) -> Option<f64> {
        self.values.iter().find(|(value_name, _)| value_name == name).map(|(_, value)| *value)
    }
}

/// Returns the names of all values, without duplicates.
pub(crate) fn columns(standings: &[Standing]) -> Vec<&str> {
    let mut columns = Vec::new();
    for (name, _) in standings.iter().flat_map(|standing| &standing.values) {
        if !columns.contains(&name.as_str()) {
            columns.push(name);
        }
    }
    columns
}

/// Returns the models with their ranks: by score, the best first, and equal ones by the sum of their values. Beside
/// results on the benchmark's rows, those on other rows come last and have no rank.
pub(crate) fn ranked(standings: &[Standing]) -> Vec<(String, &Standing)> {
    let is_complete = |standing: &Standing| standing.is_complete;
    let score = |standing: &Standing| standing.values.first().map_or(0.0, |(_, score)| *score);
    let total = |standing: &Standing| standing.values.iter().map(|(_, value)| value).sum::<f64>();
    let mut ranked: Vec<_> = standings.iter().collect();
    ranked.sort_by_key(|standing| standing.other_rows.is_some());
    ranked.sort_by(|a, b| score(b).total_cmp(&score(a)).then(total(b).total_cmp(&total(a))));
    ranked.sort_by_key(|standing| !is_complete(standing));

    let has_complete = standings.iter().any(is_complete);
    let rank =
        |rank: usize, standing| if has_complete && !is_complete(standing) { "-".to_owned() } else { rank.to_string() };
    (1..).zip(ranked).map(|(position, standing)| (rank(position, standing), standing)).collect()
}

/// Returns the weighted mean of values; `None` if there are none.
fn mean(parts: impl Iterator<Item = (f64, f64)>) -> Option<f64> {
    let (sum, total) = parts.fold((0.0, 0.0), |(sum, total), (value, weight)| (sum + value * weight, total + weight));
    (total > 0.0).then_some(sum / total)
}

#[cfg(test)]
mod tests;
