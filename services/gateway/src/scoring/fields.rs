//! Reads what a row has beside its conversations: a rubric, the columns of judges, and numbers. Every entrance asks a
//! reward's [`FieldReader`], so a row is read once for all its parts.

use std::sync::Arc;

use conversation::{ItemError, ModelNeeds, RubricLines};
use judge::Rubric;
use reward::{Reward, ScoreSource, read_numbers};
use serde_json::Value;

use super::input::{MemberFields, ScoreInput};
use super::scorer::Scorer;

/// The fields that a reward reads.
#[derive(Clone)]
pub(crate) struct FieldReader {
    /// The scorer that answers for a row's rubric: the reward's own, or that of a part.
    pub(crate) main: Scorer,
    members: Vec<MemberReader>,
    has_comparing_part: bool,
    pub(crate) number_columns: Vec<String>,
}

/// The model of a part or of a check.
#[derive(Clone)]
struct MemberReader {
    name: Arc<str>,
    scorer: Scorer,
    gets_row_rubric: bool,
}

/// The fields of a row, which its inputs take in order.
#[derive(Default)]
pub(crate) struct RowFields {
    rubric: Option<Arc<Rubric>>,
    members: Option<Arc<MemberFields>>,
    taken_conversations: usize,
}

// === impl FieldReader ===

impl FieldReader {
    /// Creates the reader of a reward with one model.
    pub(crate) fn new(main: Scorer) -> Self {
        Self { main, members: Vec::new(), has_comparing_part: false, number_columns: Vec::new() }
    }

    /// Creates the reader of a reward with parts. A row's rubric is for the judges without criteria, or else for all.
    pub(super) fn for_parts(parts: &[(&str, &Scorer)]) -> Self {
        let is_needed = parts.iter().any(|(_, scorer)| scorer.needs_rubric());
        let mut reader = Self::new(Scorer::Head);
        for &(name, scorer) in parts {
            let gets_row_rubric = if is_needed { scorer.needs_rubric() } else { scorer.reads_rubrics() };
            if gets_row_rubric && !reader.main.reads_rubrics() {
                reader.main = scorer.clone();
            }
            reader.has_comparing_part |= scorer.compares_responses(None);
            reader.members.push(MemberReader { name: name.into(), scorer: scorer.clone(), gets_row_rubric });
        }
        reader
    }

    /// Adds the model of a check, which never changes how the reward reads a row.
    pub(super) fn add_check(&mut self, name: &str, scorer: &Scorer) {
        self.members.push(MemberReader {
            name: name.into(),
            scorer: scorer.clone(),
            gets_row_rubric: scorer.needs_rubric(),
        });
    }

    /// Adds the columns with the numbers of a reward.
    pub(super) fn with_numbers(mut self, reward: &Reward) -> Self {
        for source in reward.sources() {
            if let ScoreSource::Column(column) = source
                && !self.number_columns.contains(column)
            {
                self.number_columns.push(column.clone());
            }
        }
        self
    }

    /// Returns the facts that decide how conversations are read.
    pub(crate) fn needs(&self, lines: Option<RubricLines>) -> ModelNeeds {
        let needs = self.main.needs(lines);
        match needs {
            _ if !self.has_comparing_part => needs,
            ModelNeeds::Rubric(_) => ModelNeeds::Rubric(Arc::new(|_| true)),
            ModelNeeds::Single | ModelNeeds::Group => ModelNeeds::Group,
        }
    }

    /// Returns true if the reward of a response depends on the others of its group, unless the row has a rubric.
    pub(crate) fn compares_responses(&self) -> bool {
        self.main.compares_responses(None) || self.has_comparing_part
    }

    /// Returns the columns that the files of its judges name.
    pub(crate) fn columns(&self) -> Vec<String> {
        let mut columns = self.main.columns();
        columns.extend(self.members.iter().flat_map(|member| member.scorer.columns()));
        columns.sort();
        columns.dedup();
        columns
    }

    /// Reads the fields of a row. `is_valid` tells for each of its conversations if an input has it.
    pub(crate) fn read(
        &self,
        rubric_json: &str,
        lines: Option<RubricLines>,
        is_valid: impl ExactSizeIterator<Item = bool> + Clone,
        column: impl Fn(&str) -> Option<Value>,
    ) -> Result<RowFields, ItemError> {
        let rubric = self.main.read_rubric(rubric_json, lines, &column)?;
        if self.members.is_empty() && self.number_columns.is_empty() {
            return Ok(RowFields { rubric, ..RowFields::default() });
        }

        let mut fields = MemberFields::default();
        for member in self.members.iter().filter(|member| member.scorer.reads_rubrics()) {
            let json = if member.gets_row_rubric { rubric_json } else { "" };
            fields.rubrics.push((Arc::clone(&member.name), member.scorer.read_rubric(json, lines, &column)));
        }
        for name in &self.number_columns {
            let all = read_numbers(column(name).as_ref(), is_valid.len()).into_iter().zip(is_valid.clone());
            let valid = all.filter(|(_, is_valid)| *is_valid).map(|(number, _)| number);
            fields.numbers.push((name.clone(), valid.collect()));
        }
        Ok(RowFields { rubric, members: Some(Arc::new(fields)), taken_conversations: 0 })
    }
}

// === impl RowFields ===

impl RowFields {
    /// Adds the fields to the row's next input.
    pub(crate) fn attach(&mut self, input: ScoreInput) -> ScoreInput {
        let first_conversation = self.taken_conversations;
        self.taken_conversations += input.conversations;
        ScoreInput { rubric: self.rubric.clone(), members: self.members.clone(), first_conversation, ..input }
    }
}
