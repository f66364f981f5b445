//! Reads labelled samples from scored rows, and groups them by their prompt as `assay select` does.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use conversation::{ColumnNames, Conversations, Message, StoredResult};
use curate::{GroupKey, RowResponses};
use evaluate::{Question, Sample};
use job::{FinishedFile, RowResults, ScoredFile};
use records::{BadRow, BadRows, Row, Rows};

use crate::research::eval::args::Eval;
use crate::research::first_problem;

const RESPONSE_NAMES: [&str; 2] = ["response", "completion"];

/// The samples of a file.
#[derive(Default)]
pub(super) struct Questions {
    pub(super) list: Vec<Question>,
    /// True if scores only compare the responses of a row, which is then a question of its own.
    pub(super) are_relative: bool,
    pub(super) bad_rows: BadRows,
}

impl Questions {
    /// Reads an output of `assay score --with-input`.
    pub(super) fn read(file: &FinishedFile, args: &Eval) -> Result<Self> {
        let label = args.label()?;
        let scored = ScoredFile::new(file, &args.sample_columns(), args.scoring.limits.messages.policy_format);
        let mut questions = Self::default();
        let mut positions = BTreeMap::new();

        for row in scored.rows()? {
            let row = row?.and_then(|row| with_response(row, &scored.names));
            let (row, key, question) =
                match row.and_then(|row| read_row(&row, &scored, label).map(|(key, question)| (row, key, question))) {
                    Ok(read) => read,
                    Err(bad_row) => {
                        questions.bad_rows.add(bad_row);
                        continue;
                    }
                };

            let is_relative = file.has_relative_scores() || RowResults::new(&row).has_pair_verdict();
            questions.are_relative |= is_relative;
            let next = questions.list.len();
            let position = if is_relative { next } else { *positions.entry(key).or_insert(next) };
            match questions.list.get_mut(position) {
                Some(earlier) => earlier.samples.extend(question.samples),
                None => questions.list.push(question),
            }
        }

        let Self { list, bad_rows, .. } = &questions;
        ensure!(!list.is_empty(), "no row has labelled samples with scores{}", first_problem(bad_rows));
        let mut samples = list.iter().flat_map(|question| &question.samples);
        ensure!(samples.any(|sample| sample.score.is_some()), "no response has a score");
        ensure!(
            list.iter().any(|question| question.samples.len() > 1),
            "no prompt has several responses, so there is nothing to pick from: give each row a list in responses, or \
             repeat its prompt in several rows"
        );
        Ok(questions)
    }
}

/// Refuses files in which no row has labels, before a model scores them.
pub(super) fn check_labels(files: &[PathBuf], args: &Eval) -> Result<()> {
    let label = args.label()?;
    ensure!(!job::is_reserved_name(label), "the results would replace the column {label}: rename that column");

    let options = args.scoring.limits.messages.reading();
    let names = ColumnNames::new(args.sample_columns()).for_reading(options);
    let mut bad_rows = BadRows::default();
    for row in Rows::chain_files(files.iter().map(|file| Rows::open_with_names(file, &names))) {
        let labels = row.parse().and_then(|row| read_labels(&row, label, &Conversations::read(&row, &names, options)));
        match labels {
            Ok(_) => return Ok(()),
            Err(bad_row) => bad_rows.add(bad_row),
        }
    }
    bail!("no row has labelled samples{}", first_problem(&bad_rows))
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

/// Returns the key of a row's prompt, and its samples.
fn read_row(row: &Row, file: &ScoredFile<'_>, label: &str) -> Result<(GroupKey, Question), BadRow> {
    let columns = RowResults::new(row);
    let results = columns.read()?;
    if columns.lacks_input() {
        return Err(row.error("it has only results: score the rows again with --with-input"));
    }
    let conversations = Conversations::read(row, &file.names, file.options);
    let labels = read_labels(row, label, &conversations)?;

    // a row without any score has a prompt too
    let stand_in = |failure: &Option<_>| StoredResult { score: failure.is_none().then_some(0.0), guesses: None };
    let stand_ins = Vec::from_iter(conversations.failures.iter().map(stand_in));
    let has_score = results.iter().any(|result| result.score.is_some());
    let prompt = RowResponses::read(row, &file.names, file.options, if has_score { &results } else { &stand_ins })?;

    let inputs = conversations.inputs.iter();
    let mut readable = inputs.flat_map(|input| (0..input.conversation_count()).map(|index| input.conversation(index)));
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

/// Returns the label of each conversation.
fn read_labels(row: &Row, column: &str, conversations: &Conversations) -> Result<Vec<bool>, BadRow> {
    if let (true, Some(Some(problem))) = (conversations.inputs.is_empty(), conversations.failures.first()) {
        return Err(row.error(problem.to_string()));
    }

    let expected = format!("--label {column} needs true or false, or 1 or 0");
    let numbers = RowResults::new(row).numbers(column).map_err(|_| row.error(expected.clone()))?;
    let responses = conversations.failures.len();
    match numbers.len() {
        0 => return Err(row.error(format!("no value for --label: {}", row.missing(column).problem))),
        count if count != responses => {
            return Err(
                row.error(format!("{expected} for each of {responses} responses, but its number of values is {count}"))
            );
        }
        _ => {}
    }

    let label = |number: Option<f64>| match number {
        Some(0.0) => Ok(false),
        Some(1.0) => Ok(true),
        Some(other) => Err(row.error(format!("{expected}, but has {other}"))),
        None => Err(row.error(format!("{expected}, but lacks one"))),
    };
    numbers.into_iter().map(label).collect()
}
