//! Finds the conversations behind the scores of a row, without the model.
//!
//! A row can have several readings: the model decides if responses stay whole, and its template chooses among the
//! [fallbacks](Input::fallback). Readings that differ have different guesses, so those of a result identify its reading.

use std::iter;

use super::column::{ColumnNames, RowColumns, present_json, row_error};
use super::conversations::Conversations;
use super::doubts::warn_of_doubts;
use super::names::{COLUMN_NAMES, OPTIONAL_COLUMNS, standard_name};
use super::row::Record;
use super::row_prompt::RowPrompt;
use crate::{Guess, Guesses, Input, ItemError, Message, ReadOptions, Rollout};

/// The result of one conversation, as a file has it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct StoredResult {
    /// The score, if there is one.
    pub score: Option<f64>,
    /// The guesses behind it; `None` if the file does not record guesses.
    pub guesses: Option<Guesses>,
}

/// The conversations of a row, as they were scored.
#[derive(Debug)]
pub struct ScoredReading {
    conversations: Conversations,
    options: ReadOptions,
    /// The place of each conversation that has a score.
    places: Vec<Option<Place>>,
}

#[derive(Debug, Clone, Copy)]
struct Place {
    input: usize,
    /// The position among the [`readings`] of the input.
    reading: usize,
    conversation: usize,
}

/// A column that is no part of a row's conversations or rubric.
#[derive(Debug, Clone, Copy)]
pub struct OtherColumn<'a> {
    /// Its name in the row.
    pub name: &'a str,
    /// True if a column with this name would be read beside the same conversations in another form.
    pub is_reserved: bool,
}

/// The guesses by which texts become messages. The model adds the others.
const READER_GUESSES: [Guess; 7] = [
    Guess::PromptTools,
    Guess::PromptText,
    Guess::PromptTurns,
    Guess::ResponseText,
    Guess::ResponseTurns,
    Guess::JsonMessages,
    Guess::EndToken,
];

impl ScoredReading {
    /// Finds the reading of a row that has given these results, with these options or without a format.
    ///
    /// # Errors
    /// If there is none.
    pub fn find(
        row: &impl Record,
        names: &ColumnNames,
        options: ReadOptions,
        results: &[StoredResult],
    ) -> Result<Self, ItemError> {
        let error = match Self::read(row, names, options, results) {
            Ok(reading) => return Ok(reading),
            Err(error) => error,
        };

        // only guesses can show that a row was read in another way
        if results.iter().filter_map(|result| result.guesses).any(|guesses| !guesses.is_empty()) {
            for options in [ReadOptions::default().with_whole_responses(), ReadOptions::default()] {
                if let Ok(reading) = Self::read(row, names, options, results) {
                    return Ok(reading);
                }
            }
        }
        Err(error)
    }

    fn read(
        row: &impl Record,
        names: &ColumnNames,
        options: ReadOptions,
        results: &[StoredResult],
    ) -> Result<Self, ItemError> {
        let conversations = Conversations::read(row, names, options);
        check_results(&conversations.failures, results)?;

        // the inputs lack the conversations that cannot be read
        let mut readable = (0..results.len()).filter(|index| conversations.failures[*index].is_none());
        let mut places = vec![None; results.len()];
        for (position, input) in conversations.inputs.iter().enumerate() {
            for (conversation, index) in (0..input.conversation_count()).zip(&mut readable) {
                if results[index].score.is_some() {
                    let reading = find_reading(input, conversation, results[index].guesses, options)?;
                    places[index] = Some(Place { input: position, reading, conversation });
                }
            }
        }
        warn_of_doubts(row, &conversations.inputs, options);
        Ok(Self { conversations, options, places })
    }

    /// Returns the input and the messages up to the last answer; `None` if it has no score, or is a text or token ids.
    pub fn conversation(&self, index: usize) -> Option<(&Input, Vec<Message>)> {
        let place = (*self.places.get(index)?)?;
        let input = readings(&self.conversations.inputs[place.input]).nth(place.reading)?;
        let shortened = input.without_closing_turns(self.options.format);
        input.has_messages().then(|| (input, shortened.as_ref().unwrap_or(input).conversation(place.conversation)))
    }

    /// Returns a conversation as a rollout; `None` if it has no score, or is a text or token ids.
    pub fn rollout(&self, index: usize) -> Option<Rollout<'_>> {
        let place = (*self.places.get(index)?)?;
        self.conversations.inputs[place.input].rollout(place.conversation, self.options.format)
    }

    /// Returns the JSON text of the rubric.
    pub fn rubric(&self) -> Option<&str> {
        self.conversations.rubric.as_ref().ok()?.as_deref()
    }

    /// Returns the messages of the row's column for the prompt, if it has a valid one.
    pub fn stated_prompt(&self, row: &impl Record, names: &ColumnNames) -> Option<Vec<Message>> {
        Conversations::read_prompt(row, names, self.options)
    }

    /// Returns the columns of the row that are no part of its conversations or its rubric.
    pub fn other_columns<'a>(&self, row: &'a impl Record, names: &ColumnNames) -> Vec<OtherColumn<'a>> {
        // reading marks the columns that it takes
        let columns = RowColumns::new(row, names).with_options(self.options);
        let _ = columns.read();
        let _ = RowPrompt::read(&columns);
        let optional = OPTIONAL_COLUMNS.into_iter().filter(|name| *name != "weight");
        let optional = optional.filter_map(|name| columns.find(name));
        let taken = Vec::from_iter(columns.all().iter().filter(|found| found.is_read.get()).chain(optional));

        let mut others = Vec::new();
        for name in row.columns().filter(|name| taken.iter().all(|found| found.column != *name)) {
            let is_reserved = match standard_name(name) {
                None | Some("step_positions") => false,
                // the rubric already has these weights
                Some("weight") => self.rubric().is_some(),
                Some(standard) => COLUMN_NAMES.contains(&standard) || OPTIONAL_COLUMNS.contains(&standard),
            };
            // in a file with several forms of rows, each has the columns of the others as nulls
            if !is_reserved || present_json(row, name).is_some() {
                others.push(OtherColumn { name, is_reserved });
            }
        }
        others
    }
}

/// Checks that each score belongs to a readable conversation.
fn check_results(failures: &[Option<ItemError>], results: &[StoredResult]) -> Result<(), ItemError> {
    for (failure, result) in failures.iter().zip(results) {
        if let (Some(error), Some(_)) = (failure, result.score) {
            return Err(error.clone());
        }
    }
    if failures.len() != results.len() {
        return Err(row_error(format!("there are {} responses but {} scores", failures.len(), results.len())));
    }
    Ok(())
}

/// Returns an input and its fallbacks.
fn readings(input: &Input) -> impl Iterator<Item = &Input> {
    iter::successors(Some(input), |input| input.fallback.as_deref())
}

/// Returns the position of the reading in which a conversation has the guesses of its result.
fn find_reading(
    input: &Input,
    conversation: usize,
    stored: Option<Guesses>,
    options: ReadOptions,
) -> Result<usize, ItemError> {
    let of_reader = Guesses::from_iter(READER_GUESSES);
    let first = input.guesses_of(conversation);
    let Some(stored) = stored.map(|guesses| guesses & of_reader) else {
        if first.contains(Guess::ResponseTurns) {
            let problem = "a response may have been scored as one message or as several turns: keep the columns \
                           status and guesses, or pass --policy-format";
            return Err(row_error(problem.to_owned()));
        }
        return Ok(0);
    };

    // the JSON of messages is no string any more once it has been the cell of a table
    let mut accepted = vec![stored, stored - Guess::JsonMessages.into()];
    if options.format.is_declared() {
        // the file may be older than this doubt, which changes no message
        accepted.push(stored | Guess::PromptTurns.into());
    }
    if options.format.policy().is_some() {
        // an earlier reader took an episode for one answer if the template refused its turns
        accepted.push(stored - Guess::ResponseText.into());
    }
    let position = readings(input).position(|input| accepted.contains(&(input.guesses_of(conversation) & of_reader)));
    position.ok_or_else(|| {
        row_error(format!(
            "the row was scored with the guesses [{stored}], but is now read with [{first}]: pass the --policy-format \
             with which it was scored, or score it again"
        ))
    })
}
