//! Reads labelled samples from rows, and groups them as `assay select` does.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use conversation::{ColumnNames, Conversations, Message, ReadOptions, StoredResult};
use curate::{GroupKey, RowResponses};
use evaluate::{Question, Sample};
use job::{FinishedFile, RowResults, ScoredFile};
use records::{BadRow, BadRows, Row, Rows};
use sha2::{Digest as _, Sha256};

use super::labels::LabelColumn;
use crate::research::eval::args::Eval;
use crate::research::first_problem;
use crate::research::group_by::group_name;

const RESPONSE_NAMES: [&str; 2] = ["response", "completion"];

/// The samples of a file.
#[derive(Default)]
pub(super) struct Questions {
    pub(super) list: Vec<Question>,
    /// True if scores only compare the responses of a row, which is then a question of its own.
    pub(super) are_relative: bool,
    pub(super) bad_rows: BadRows,
}

/// Collects the questions of rows.
struct QuestionReader<'a> {
    names: &'a ColumnNames,
    options: ReadOptions,
    labels: LabelColumn<'a>,
    group_by: Option<&'a str>,
    /// The file that has the rows' scores; None before they are scored.
    scored: Option<&'a FinishedFile>,
    positions: BTreeMap<GroupKey, usize>,
    questions: Questions,
}

impl Questions {
    /// Reads an output of `assay score --with-input`.
    pub(super) fn read(file: &FinishedFile, args: &Eval) -> Result<Self> {
        let scored = ScoredFile::new(file, &args.sample_columns(), args.scoring.limits.messages.policy_format);
        let mut reader = QuestionReader::new(&scored.names, scored.options, Some(file), args)?;
        for row in scored.rows()? {
            reader.add(row?)?;
        }

        let questions = reader.finish()?;
        let mut samples = questions.list.iter().flat_map(|question| &question.samples);
        ensure!(samples.any(|sample| sample.score.is_some()), "no response has a score");
        Ok(questions)
    }
}

/// Refuses files whose labels or groups would give no result or a wrong one, before a model scores them. Returns the
/// rows that cannot be used.
pub(super) fn check_rows(files: &[PathBuf], args: &Eval) -> Result<BadRows> {
    // the results repeat the id of their row, so it may name the task
    let group_by = args.group_by.as_deref().filter(|column| *column != "id");
    for column in [args.label()?].into_iter().chain(group_by) {
        ensure!(!job::is_reserved_name(column), "the results would replace the column {column}: rename that column");
    }

    let options = args.scoring.limits.messages.reading();
    let names = ColumnNames::new(args.sample_columns()).for_reading(options);
    let mut reader = QuestionReader::new(&names, options, None, args)?;
    for row in Rows::chain_files(files.iter().map(|file| Rows::open_with_names(file, &names))) {
        reader.add(row.parse())?;
    }
    Ok(reader.finish()?.bad_rows)
}

impl<'a> QuestionReader<'a> {
    fn new(
        names: &'a ColumnNames,
        options: ReadOptions,
        scored: Option<&'a FinishedFile>,
        args: &'a Eval,
    ) -> Result<Self> {
        Ok(Self {
            names,
            options,
            labels: LabelColumn::new(args.label()?),
            group_by: args.group_by.as_deref(),
            scored,
            positions: BTreeMap::new(),
            questions: Questions::default(),
        })
    }

    /// Adds a row, or lists it as left out. Fails at a value that is no label.
    fn add(&mut self, row: Result<Row, BadRow>) -> Result<()> {
        if let Ok(row) = &row {
            self.labels.check(row)?;
        }
        if let Err(bad_row) = row.and_then(|row| self.try_add(&with_response(row, self.names)?)) {
            self.questions.bad_rows.add(bad_row);
        }
        Ok(())
    }

    fn try_add(&mut self, row: &Row) -> Result<(), BadRow> {
        let (mut key, mut question) = self.read_row(row)?;
        if let Some(column) = self.group_by.filter(|column| *column != "prompt") {
            let name = group_name(row, column)?;
            let hash = Sha256::digest(&name);
            question.id = u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]]);
            key = GroupKey::of(name);
        }

        let is_relative =
            self.scored.is_some_and(|file| file.has_relative_scores() || RowResults::new(row).has_pair_verdict());
        self.questions.are_relative |= is_relative;
        let list = &mut self.questions.list;
        let position = if is_relative { list.len() } else { *self.positions.entry(key).or_insert(list.len()) };
        match list.get_mut(position) {
            Some(earlier) => earlier.samples.extend(question.samples),
            None => list.push(question),
        }
        Ok(())
    }

    /// Returns the key of a row's prompt, and its samples.
    fn read_row(&self, row: &Row) -> Result<(GroupKey, Question), BadRow> {
        let columns = RowResults::new(row);
        let results = if self.scored.is_some() { columns.read()? } else { Vec::new() };
        if self.scored.is_some() && columns.lacks_input() {
            return Err(row.error("it has only results: score the rows again with --with-input"));
        }
        let conversations = Conversations::read(row, self.names, self.options);
        if let (true, Some(Some(problem))) = (conversations.inputs.is_empty(), conversations.failures.first()) {
            return Err(row.error(problem.to_string()));
        }
        let labels = self.labels.read(row, conversations.failures.len())?;

        // a row without any score has a prompt too
        let stand_in = |failure: &Option<_>| StoredResult { score: failure.is_none().then_some(0.0), guesses: None };
        let stand_ins = Vec::from_iter(conversations.failures.iter().map(stand_in));
        let has_score = results.iter().any(|result| result.score.is_some());
        let prompt = RowResponses::read(row, self.names, self.options, if has_score { &results } else { &stand_ins })?;

        let inputs = conversations.inputs.iter();
        let mut readable =
            inputs.flat_map(|input| (0..input.conversation_count()).map(|index| input.conversation(index)));
        let fallbacks = columns.substitutes();
        let mut samples = Vec::with_capacity(labels.len());
        for (index, is_right) in labels.into_iter().enumerate() {
            let messages = if conversations.failures[index].is_none() { readable.next() } else { None };
            let fallback = fallbacks.get(index).copied().flatten();
            let score = results.get(index).and_then(|result| result.score).or(fallback);
            samples.push(Sample { is_right, score, bytes: messages.iter().flatten().map(Message::bytes).sum() });
        }
        Ok((prompt.prompt_key(), Question { id: prompt.prompt_id(), samples }))
    }

    fn finish(self) -> Result<Questions> {
        let Questions { list, bad_rows, .. } = &self.questions;
        ensure!(!list.is_empty(), "no row has labelled samples{}", first_problem(bad_rows));

        let left_out = match bad_rows.count() {
            0 => String::new(),
            count => format!("; {count} rows are left out{}", first_problem(bad_rows)),
        };
        let singles = list.iter().filter(|question| question.samples.len() == 1).count();
        ensure!(
            singles < list.len(),
            "no prompt has several responses, so there is nothing to pick from: give each row a list in responses, \
             repeat its prompt in several rows, or name the column of its task with --group-by{left_out}"
        );
        ensure!(
            self.group_by.is_some() || 2 * singles <= list.len(),
            "{singles} of {} questions have one sample: if the rows of a task differ before their last response, as \
             episodes do, name the task's column with --group-by, and otherwise pass --group-by prompt{left_out}",
            list.len()
        );
        Ok(self.questions)
    }
}

/// Replaces a response that is null, as after a failed generation, by an empty text. The row still has no score.
fn with_response(row: Row, names: &ColumnNames) -> Result<Row, BadRow> {
    let renamed = names.pairs.iter().filter(|(name, _)| RESPONSE_NAMES.contains(&name.as_str()));
    let mut columns = renamed.map(|(_, column)| column.as_str()).chain(RESPONSE_NAMES);
    let is_null = |column: &&str| row.columns().any(|known| known == *column) && row.present_json(column).is_none();
    match columns.find(is_null) {
        Some(column) if Conversations::from_row(&row, names).inputs.is_empty() => {
            Row::parse(row.place().clone(), row.with_columns(&[(column, "".into())]).into_bytes())
        }
        _ => Ok(row),
    }
}
