//! Rubrics: checked lists of criteria. `reader.rs` reads the forms in which they are published.

mod criterion;
mod fields;
mod format;
mod kind;
mod levels;
mod lines;
mod pattern;
mod reader;
mod weights;

use std::collections::HashSet;
use std::sync::Arc;

use conversation::{Guess, Guesses, ItemError, RubricLines};
use serde_json::{Map, Value, json};

pub(crate) use self::criterion::check_labels;
pub use self::criterion::{Criterion, CriterionOption};
pub(crate) use self::format::RubricFormat;
pub use self::kind::CriterionKind;
pub(crate) use self::reader::RubricReader;
use crate::columns::ColumnValues;
use crate::error::{check_limit, invalid};
use crate::limits::{MAX_CRITERIA, MAX_RUBRIC_BYTES};

/// The name of a row's rubric in errors.
pub(crate) const ROW_FIELD: &str = "rubric";

/// A list of criteria; never empty.
#[derive(Debug, Clone, PartialEq)]
pub struct Rubric {
    criteria: Arc<[Criterion]>,
    /// The columns of the row that the criteria and their wordings read.
    pub(crate) columns: Arc<ColumnValues>,
    /// The JSON in which a row gave the criteria.
    row_json: Option<Arc<str>>,
    /// The name of the list in errors.
    field: &'static str,
    guesses: Guesses,
}

impl Rubric {
    /// Parses the JSON of a row's rubric.
    pub(crate) fn from_json(
        json: &str,
        reader: &RubricReader,
        lines: Option<RubricLines>,
    ) -> Result<Option<Self>, ItemError> {
        Self::from_value(&Self::parse_json(json)?, ROW_FIELD, reader, lines)
    }

    /// Parses the JSON alone, which needs no judge.
    ///
    /// # Errors
    /// If it is damaged or too large.
    pub fn parse_json(json: &str) -> Result<Value, ItemError> {
        check_limit(json.len(), MAX_RUBRIC_BYTES, "bytes").map_err(|error| error.at(ROW_FIELD))?;
        reader::parse_json(json).map_err(|error| error.at(ROW_FIELD))
    }

    /// Reads the criteria of a judge's file. A stored file has to open, so strings with ambiguous numbers stay texts.
    pub(crate) fn from_judge_file(criteria: &Value, reader: &RubricReader) -> Result<Option<Self>, ItemError> {
        let result = Self::from_value(criteria, "criteria", reader, None);
        let (Err(_), Some(entries)) = (&result, criteria.as_array()) else { return result };

        let objects =
            entries.iter().map(|entry| if entry.is_string() { json!({ "text": entry }) } else { entry.clone() });
        let rubric = Self::from_value(&objects.collect(), "criteria", reader, None)?;
        Ok(rubric.map(|rubric| Self { guesses: Guess::RubricWeights.into(), ..rubric }))
    }

    /// Reads a rubric. Returns `None` if it has no criteria.
    pub(crate) fn from_value(
        value: &Value,
        field: &'static str,
        reader: &RubricReader,
        lines: Option<RubricLines>,
    ) -> Result<Option<Self>, ItemError> {
        let (criteria, guesses) = reader.read(value, field, lines)?;
        if criteria.is_empty() {
            return Ok(None);
        }
        Self { criteria: criteria.into(), columns: Arc::default(), row_json: None, field, guesses }.checked().map(Some)
    }

    /// Creates a rubric.
    ///
    /// # Errors
    /// If there are no criteria, one is invalid, or a limit is exceeded.
    pub fn new(criteria: Vec<Criterion>) -> Result<Self, ItemError> {
        Self {
            criteria: criteria.into(),
            columns: Arc::default(),
            row_json: None,
            field: ROW_FIELD,
            guesses: Guesses::default(),
        }
        .checked()
    }

    /// Returns the criteria, in order.
    pub fn criteria(&self) -> &[Criterion] {
        &self.criteria
    }

    /// Returns the guesses with which the criteria were read.
    pub fn guesses(&self) -> Guesses {
        self.guesses
    }

    pub(crate) fn with_columns(self, columns: Arc<ColumnValues>) -> Self {
        Self { columns, ..self }
    }

    /// Returns the columns of the row that the judge reads.
    pub fn columns(&self) -> &Map<String, Value> {
        &self.columns.values
    }

    /// True if the criteria are those of a row, and not those of the judge's file.
    pub fn is_of_row(&self) -> bool {
        self.field == ROW_FIELD
    }

    pub(crate) fn with_row_json(self, json: &str) -> Self {
        Self { row_json: Some(json.into()), ..self }
    }

    /// Returns the JSON in which a row gave the criteria.
    pub fn row_json(&self) -> Option<&str> {
        self.row_json.as_deref()
    }

    /// Returns the size of that JSON and of the columns.
    pub fn row_bytes(&self) -> usize {
        self.row_json().map_or(0, str::len) + self.columns.bytes
    }

    /// Returns the place of a criterion, for errors.
    pub(crate) fn path(&self, index: usize) -> String {
        format!("{}[{index}]", self.field)
    }

    /// Refuses a rubric that would give every response the reward 0.
    pub(crate) fn check_weights(&self) -> Result<(), ItemError> {
        if self.criteria.iter().all(|criterion| criterion.weight == 0.0) {
            return Err(invalid("all weights are 0, so there is no reward: give a criterion a weight").at(self.field));
        }
        Ok(())
    }

    fn checked(self) -> Result<Self, ItemError> {
        if self.criteria.is_empty() {
            return Err(invalid("there are no criteria").at(self.field));
        }
        check_limit(self.criteria.len(), MAX_CRITERIA, "criteria").map_err(|error| error.at(self.field))?;

        let mut names = HashSet::new();
        for (index, criterion) in self.criteria.iter().enumerate() {
            criterion.check().map_err(|error| error.at(self.path(index)))?;

            let name = criterion.name.as_str();
            if !name.is_empty() && !names.insert(name) {
                let problem = format!("two criteria have the name {name:?}");
                return Err(format::ambiguous(&problem, r#"fields.FIELD = "ignored" for the field of the names"#)
                    .at(self.path(index)));
            }
        }
        Ok(self)
    }
}
