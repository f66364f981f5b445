//! Turns a row into work for a model. The REST API and all commands read their rows here.

use std::sync::Arc;

use super::column::ColumnNames;
use super::column_log::log_columns;
use super::conversations::Conversations;
use super::doubts::warn_of_doubts;
use super::row::Record;
use crate::{ItemError, ItemErrorKind, ReadOptions, TextKind, Unread};

/// The facts about a model that decide how rows are read for it.
#[derive(Clone, Default)]
pub enum ModelNeeds {
    /// It scores each conversation alone.
    #[default]
    Single,
    /// It compares the responses to a prompt.
    Group,
    /// It reads rubrics. The function tells if it compares responses under the JSON of one, which is empty for none.
    Rubric(Arc<dyn Fn(&str) -> bool + Send + Sync>),
}

/// Reads rows for one model.
#[derive(Clone, Default)]
pub struct RowReader {
    /// The columns to read.
    pub names: ColumnNames,
    /// The way from texts to messages.
    pub options: ReadOptions,
    /// The facts about the model.
    pub needs: ModelNeeds,
    /// The JSON of the rubric that replaces those of the rows.
    pub rubric: Option<String>,
}

type RubricJson = Result<Option<String>, ItemError>;

impl ModelNeeds {
    /// Returns these needs beside a model that always compares responses.
    #[must_use]
    pub fn keeping_groups(self) -> Self {
        match self {
            Self::Single | Self::Group => Self::Group,
            Self::Rubric(_) => Self::Rubric(Arc::new(|_| true)),
        }
    }

    /// Returns a row's rubric if the model reads it. Otherwise names it as unread.
    ///
    /// # Errors
    /// That of the rubric, if the model reads it.
    pub fn select_rubric(&self, rubric: RubricJson, unread: &mut Unread) -> RubricJson {
        if matches!(self, Self::Rubric(_)) || rubric == Ok(None) {
            return rubric;
        }
        unread.insert(TextKind::Rubric);
        Ok(None)
    }

    fn lacks_group(&self, row: &Conversations) -> bool {
        let is_split = row.inputs.len() != 1 || row.failures.iter().any(Option::is_some);
        match (self, &row.rubric) {
            (Self::Single, _) | (_, Err(_)) => false,
            (Self::Group, _) => is_split,
            (Self::Rubric(compares), Ok(json)) => is_split && compares(json.as_deref().unwrap_or_default()),
        }
    }
}

impl RowReader {
    /// Creates a reader. `columns` are pairs of a default name and the column that is read in its place.
    pub fn new(columns: Vec<(String, String)>, options: ReadOptions, needs: ModelNeeds) -> Self {
        Self { names: ColumnNames::new(columns).for_reading(options), options, needs, rubric: None }
    }

    /// Reads a row. The result has a rubric only if the model reads it.
    pub fn read(&self, row: &impl Record) -> Conversations {
        self.read_with(|options| Conversations::read(row, &self.names, options))
    }

    /// Reads a row of a file, and tells the user of the command how it is read.
    pub fn read_and_log(&self, row: &impl Record) -> Conversations {
        log_columns(row, &self.names);
        let conversations = self.read(row);
        warn_of_doubts(row, &conversations.inputs, self.options);
        conversations
    }

    /// Reads a row of another layout, which `read` reads with the given options.
    pub fn read_with(&self, mut read: impl FnMut(ReadOptions) -> Conversations) -> Conversations {
        let mut row = self.select_rubric(read(self.options));
        if self.needs.lacks_group(&row) {
            // the guessed turns of a response may have split the group
            row = self.select_rubric(read(self.options.with_whole_responses()));
            if self.needs.lacks_group(&row) {
                row.refuse(&ItemErrorKind::IncompleteGroup.into());
            }
        }
        row
    }

    fn select_rubric(&self, mut row: Conversations) -> Conversations {
        if self.rubric.is_some() {
            row.rubric = Ok(self.rubric.clone());
            row.unread = row.unread - TextKind::Rubric.into();
        }
        row.rubric = self.needs.select_rubric(row.rubric, &mut row.unread);
        if let Err(error) = row.rubric.clone() {
            row.refuse(&error);
        }
        row
    }
}
