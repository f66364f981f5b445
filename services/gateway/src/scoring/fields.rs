//! Reads what a row has beside its conversations: a rubric, the columns of judges, and numbers. Every entrance asks a
//! reward's [`FieldReader`], so a row is read once for all its parts.

use std::collections::BTreeSet;
use std::sync::Arc;

use conversation::{ItemError, RubricLines, find_column, find_column_in_any_case};
use judge::Rubric;
use reward::{Combination, Reward, ScoreSource, read_scored_numbers};

use super::input::{MemberFields, RewardMember, ScoreInput};
use super::model::Model;
use super::scorer::Scorer;
use crate::row_rules::RowRules;

/// The fields that a reward reads.
pub(crate) struct FieldReader {
    pub(crate) rules: RowRules,
    /// The scorer that answers for a row's rubric: the reward's own, or that of a part.
    main: RubricReader,
    parts: Vec<RubricReader>,
    checks: Vec<RubricReader>,
    pub(crate) number_columns: Vec<String>,
}

/// Reads the rubric and the columns for one model.
struct RubricReader {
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
    pub(super) fn of_model(model: &Model) -> Self {
        let main = RubricReader { scorer: model.scorer.clone(), gets_row_rubric: true };
        Self::new(RowRules::of_model(model.reading()), main)
    }

    /// Creates the reader of a reward with parts.
    pub(super) fn of_parts(rules: RowRules, combination: &Combination, models: &[Arc<Model>]) -> Self {
        let parts = models.iter().map(|model| RubricReader::of_part(model, &rules)).collect();
        let scorer = rules.rubric_judge.clone().map_or(Scorer::Head, Scorer::Judge);
        let reader = Self::new(rules, RubricReader { scorer, gets_row_rubric: true });
        Self { parts, ..reader }.with_numbers(combination.parts.iter().map(|part| &part.source))
    }

    /// Returns the reader for one of its models under its own name. That gets what it gets within the reward.
    pub(super) fn for_member(&self, member: RewardMember, model: &Model) -> Self {
        let (rules, reader) = match member {
            RewardMember::Part(index) => (self.rules.clone(), &self.parts[index]),
            RewardMember::Check(index) => (RowRules::of_model(model.reading()), &self.checks[index]),
        };
        // a rubric that no judge reads is refused
        let gets_row_rubric = reader.gets_row_rubric || rules.rubric_judge.is_none();
        Self::new(rules, RubricReader { scorer: model.scorer.clone(), gets_row_rubric })
    }

    /// Returns true for a judge that keeps its own criteria, whatever the rubric of a row is.
    pub(super) fn ignores_row_rubric(&self) -> bool {
        self.main.scorer.reads_rubrics() && !self.main.gets_row_rubric
    }

    /// Creates the reader of a reward model.
    #[cfg(test)]
    pub(crate) fn of_head() -> Self {
        Self::new(RowRules::default(), RubricReader { scorer: Scorer::Head, gets_row_rubric: true })
    }

    fn new(rules: RowRules, main: RubricReader) -> Self {
        Self { rules, main, parts: Vec::new(), checks: Vec::new(), number_columns: Vec::new() }
    }

    /// Adds the checks of a reward, which never change how it reads a row.
    pub(super) fn with_checks<'a>(self, reward: &Reward, models: impl Iterator<Item = &'a Model>) -> Self {
        let checks = models.map(RubricReader::of_check).collect();
        Self { checks, ..self }.with_numbers(reward.checks.iter().map(|check| &check.source))
    }

    fn with_numbers<'a>(mut self, sources: impl Iterator<Item = &'a ScoreSource>) -> Self {
        for column in sources.filter_map(ScoreSource::column).map(str::to_owned) {
            if !self.number_columns.contains(&column) {
                self.number_columns.push(column);
            }
        }
        self
    }

    /// Returns the scorer that answers for a row's rubric.
    pub(crate) fn scorer(&self) -> &Scorer {
        &self.main.scorer
    }

    /// Returns the columns that the files of its judges name.
    pub(crate) fn columns(&self) -> Vec<String> {
        let readers = self.parts.iter().chain(&self.checks).chain([&self.main]);
        Vec::from_iter(readers.flat_map(|reader| reader.scorer.columns()).collect::<BTreeSet<_>>())
    }

    /// Reads the fields of a row. `is_valid` tells for each of its conversations if an input has it.
    /// `objects` is the JSON in which its columns are searched, in order.
    pub(crate) fn read(
        &self,
        rubric_json: &str,
        lines: Option<RubricLines>,
        is_valid: impl ExactSizeIterator<Item = bool> + Clone,
        objects: &[&[u8]],
    ) -> Result<RowFields, ItemError> {
        let column = |name: &str| objects.iter().find_map(|object| find_column(object, name));
        let read_rubric = |reader: &RubricReader| {
            reader.scorer.read_rubric(if reader.gets_row_rubric { rubric_json } else { "" }, lines, column)
        };
        let rubric = read_rubric(&self.main)?;
        if self.parts.is_empty() && self.checks.is_empty() && self.number_columns.is_empty() {
            return Ok(RowFields { rubric, ..RowFields::default() });
        }

        let mut fields = MemberFields {
            part_rubrics: self.parts.iter().map(read_rubric).collect(),
            check_rubrics: self.checks.iter().map(read_rubric).collect(),
            numbers: Vec::new(),
        };
        for name in &self.number_columns {
            let cell = objects.iter().find_map(|object| find_column_in_any_case(object, name));
            fields.numbers.push((name.clone(), read_scored_numbers(cell.as_ref(), is_valid.clone())));
        }
        Ok(RowFields { rubric, members: Some(Arc::new(fields)), taken_conversations: 0 })
    }
}

// === impl RubricReader ===

impl RubricReader {
    fn of_part(model: &Model, rules: &RowRules) -> Self {
        let gets_row_rubric = model.scorer.judge().is_some_and(|judge| rules.gives_rubric_to(judge));
        Self { scorer: model.scorer.clone(), gets_row_rubric }
    }

    fn of_check(model: &Model) -> Self {
        Self { scorer: model.scorer.clone(), gets_row_rubric: model.scorer.needs_rubric() }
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
