//! The fields of one object of a rubric, by their meaning. An empty field is absent, because Parquet and CSV give
//! every criterion the fields of all others.

use conversation::{ItemError, ItemErrorKind};
use serde_json::{Map, Value};

use super::format::{Meaning, RubricFormat, ambiguous_field, is_unweighted_penalty};
use super::levels::Level;
use crate::error::invalid;

/// The fields of a criterion, or of a group of criteria.
pub(super) struct CriterionFields<'a> {
    /// The place of the object, for errors.
    pub(super) path: &'a str,
    pub(super) known: Vec<CriterionField<'a>>,
    /// The levels that are fields of their own, such as `score1_description`.
    pub(super) levels: Vec<Level>,
}

/// A field that has an effect.
pub(super) struct CriterionField<'a> {
    pub(super) name: String,
    pub(super) meaning: Meaning,
    pub(super) value: &'a Value,
}

impl<'a> CriterionFields<'a> {
    pub(super) fn new(object: &'a Map<String, Value>, path: &'a str, format: &RubricFormat) -> Result<Self, ItemError> {
        let mut fields = Self { path, known: Vec::new(), levels: Vec::new() };
        fields.add(object, "", format)?;
        Ok(fields)
    }

    fn add(&mut self, object: &'a Map<String, Value>, prefix: &str, format: &RubricFormat) -> Result<(), ItemError> {
        for (key, value) in object.iter().filter(|(_, value)| !is_empty(value)) {
            let name = format!("{prefix}{key}");
            if let Some(meaning) = format.meaning(&name, value, object) {
                if meaning != Meaning::Ignored {
                    self.known.push(CriterionField { name, meaning, value });
                }
            } else if let Some(level) = Level::from_field(&name, value) {
                self.levels.push(level);
            } else if let Some(value) = weight_of_class(value) {
                self.known.push(CriterionField { name, meaning: Meaning::Weight, value });
            } else if let Value::Object(inner) = value {
                self.add(inner, &format!("{name}."), format)?;
            } else if is_unweighted_penalty(value, object) {
                return Err(ambiguous_field("a penalty has no negative weight", &name).at(self.path_of(&name)));
            } else {
                let problem = if value.is_array() {
                    "unknown field, or a section without a weight in the column dimension_weight"
                } else {
                    "unknown field"
                };
                return Err(ambiguous_field(problem, &name).at(self.path_of(&name)));
            }
        }
        Ok(())
    }

    pub(super) fn path_of(&self, name: &str) -> String {
        format!("{}.{name}", self.path)
    }

    pub(super) fn all(&self, meaning: Meaning) -> impl Iterator<Item = &CriterionField<'a>> {
        self.known.iter().filter(move |field| field.meaning == meaning)
    }

    /// Reads the field of this meaning. Several must agree.
    pub(super) fn read<T>(
        &self,
        meaning: Meaning,
        read: impl FnOnce(&Value) -> Result<T, ItemErrorKind>,
    ) -> Result<Option<T>, ItemError> {
        let Some(first) = self.all(meaning).next() else { return Ok(None) };
        if let Some(other) = self.all(meaning).find(|other| other.value != first.value) {
            let problem = format!("there are both {} and {}", first.name, other.name);
            return Err(ambiguous_field(&problem, &other.name).at(self.path));
        }
        read(first.value).map(Some).map_err(|error| error.at(self.path_of(&first.name)))
    }

    /// Returns the text, with each description on a new line.
    pub(super) fn full_text(&self) -> Result<String, ItemError> {
        let mut lines = Vec::from_iter(self.read(Meaning::Text, read_text)?);
        for field in self.all(Meaning::Description) {
            match field.value {
                Value::String(text) => lines.push(text.clone()),
                other => lines.push(format!("{}: {other}", field.name)),
            }
        }
        Ok(lines.join("\n"))
    }
}

/// Reads a string, or a number as text.
pub(super) fn read_text(value: &Value) -> Result<String, ItemErrorKind> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(number) => Ok(number.to_string()),
        _ => Err(invalid("expected a string")),
    }
}

fn is_empty(value: &Value) -> bool {
    value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty)
}

/// Returns the weight in PRBench's annotations. They have a field for each class, and `weight_class` selects one.
fn weight_of_class(annotations: &Value) -> Option<&Value> {
    let class = annotations.get("weight_class")?.as_str()?;
    annotations.get(format!("{}_weight", class.replace(' ', "_")))
}
