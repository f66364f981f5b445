//! Joins the rows of a file into groups by their prompt, in any order, as `assay eval samples` does.

use std::collections::BTreeMap;

use conversation::{RowReader, StoredResult};
use curate::{GroupKey, RowResponses};
use job::{InputRow, JobRow, ScoreOutcome};

/// The groups so far, in the order of their first rows.
#[derive(Default)]
pub(super) struct Groups<T> {
    pub(super) list: Vec<T>,
    positions: BTreeMap<GroupKey, usize>,
}

/// Returns the key that a row shares with the others of its group; None if it is a group of its own.
pub(super) fn group_key(row: &JobRow<InputRow>, reader: &RowReader) -> Option<GroupKey> {
    let source = row.source.as_ref()?;
    // a download of the status page names its groups
    if let Ok(Some(group)) = source.get::<String>("sample.group") {
        return Some(GroupKey::of(group));
    }

    let stand_in = |read: &Result<_, _>| StoredResult { score: read.is_ok().then_some(0.0), guesses: None };
    let stand_ins = Vec::from_iter(row.conversations.iter().map(stand_in));
    Some(RowResponses::read(source, &reader.names, reader.options, &stand_ins).ok()?.prompt_key())
}

impl<T: Default> Groups<T> {
    /// Returns the group of a row with this key and these outcomes.
    pub(super) fn of_row(&mut self, key: Option<GroupKey>, outcomes: &[ScoreOutcome]) -> &mut T {
        // a judge that has compared the responses of a row has not compared them with other rows
        let is_relative =
            outcomes.iter().flatten().flat_map(|score| &score.criteria).any(|it| it.disagreement.is_some());
        let position = match key {
            Some(key) if !is_relative => *self.positions.entry(key).or_insert(self.list.len()),
            _ => self.list.len(),
        };
        if position == self.list.len() {
            self.list.push(T::default());
        }
        &mut self.list[position]
    }
}
