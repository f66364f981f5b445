//! The column that says which responses are right.

use anyhow::{Result, bail, ensure};
use conversation::is_column_at;
use job::RowResults;
use records::{BadRow, Row};
use reward::{ResolvedPart, RewardIdentity};

const ACCEPTED: &str = "true and false, 1 and 0, or 1 and -1";

/// The column of `--label`.
pub(super) struct LabelColumn<'a> {
    name: &'a str,
    /// True if wrong responses have -1, and false if they have 0; None before the first one.
    is_minus_one: Option<bool>,
}

impl<'a> LabelColumn<'a> {
    pub(super) fn new(name: &'a str) -> Self {
        Self { name, is_minus_one: None }
    }

    /// Refuses a value that is no label. Leaving such rows out would bias every figure.
    pub(super) fn check(&mut self, row: &Row) -> Result<()> {
        let needs = format_args!("--label {} needs {ACCEPTED}", self.name);
        let place = row.place();
        let Ok(numbers) = RowResults::new(row).numbers(self.name) else {
            bail!("{place}: {needs}, but has a text: write a column with such labels");
        };

        for number in numbers.into_iter().flatten() {
            match number {
                1.0 => {}
                0.0 | -1.0 => ensure!(
                    *self.is_minus_one.get_or_insert(number < 0.0) == (number < 0.0),
                    "{place}: {needs}, but has both 0 and -1: write a column with two values"
                ),
                _ => bail!("{place}: {needs}, but has {number}: write a column with such labels"),
            }
        }
        Ok(())
    }

    /// Returns the label of each response of a row that has passed [`check`](Self::check).
    pub(super) fn read(&self, row: &Row, responses: usize) -> Result<Vec<bool>, BadRow> {
        let numbers = RowResults::new(row).numbers(self.name)?;
        if numbers.is_empty() {
            return Err(row.error(format!("no value for --label: {}", row.missing(self.name).problem)));
        }

        let labels = Vec::from_iter(numbers.iter().flatten().map(|number| *number > 0.0));
        if [numbers.len(), labels.len()] != [responses; 2] {
            let count = if numbers.len() == responses { labels.len() } else { numbers.len() };
            return Err(row.error(format!(
                "--label {} needs a value for each of {responses} responses, but its number of values is {count}",
                self.name
            )));
        }
        Ok(labels)
    }
}

/// Refuses a reward with a part that reads the labels.
pub(super) fn check_unread(reward: Option<&RewardIdentity>, label: &str) -> Result<()> {
    for ResolvedPart { part, .. } in reward.map(RewardIdentity::parts).unwrap_or_default() {
        ensure!(
            !part.source.column().is_some_and(|column| is_column_at(label, column)),
            "the reward's part {0} reads the label {label}, so any model would seem right: to evaluate the model's part \
             alone, copy the reward file without [parts.{0}], and serve that copy or pass it as --reward",
            part.name
        );
    }
    Ok(())
}
