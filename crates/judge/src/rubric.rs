//! Rubrics and their criteria, with the checks that need no judge.

mod kind;
mod written;

use std::collections::HashSet;

use prompt::{ItemError, ItemErrorKind};
use protocol::MAX_LABELS;
use serde::Serialize;
use serde_json::Value;

pub use self::kind::CriterionKind;
use self::written::{TextOr, WrittenCriterion, parse_criteria};
use crate::error::{check_limit, invalid};
use crate::limits::{MAX_CRITERIA, MAX_CRITERION_BYTES, MAX_LABEL_BYTES, MAX_MAGNITUDE, MAX_RUBRIC_BYTES};

/// The name of a row's rubric in errors.
pub(crate) const ROW_FIELD: &str = "rubric";

/// A list of criteria; never empty.
#[derive(Debug, Clone, PartialEq)]
pub struct Rubric {
    criteria: Vec<Criterion>,
    /// The name of the list in errors.
    field: &'static str,
}

/// One thing to ask about a response.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Criterion {
    /// The name in the verdict; may be empty.
    pub name: String,
    /// The text that the judge reads.
    pub text: String,
    /// The weight in the reward; may be negative or 0.
    pub weight: f64,
    /// The type of the question. Without one, it is a choice if there are options, and otherwise the judge's default.
    pub kind: Option<CriterionKind>,
    /// The options of a choice, the levels of a rating from the lowest, or the meanings of yes and of no.
    pub options: Vec<CriterionOption>,
    /// The labels, if they are not those of the judge.
    pub labels: Vec<String>,
}

/// An option of a choice, or a level of a rating.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CriterionOption {
    /// The text that the judge reads.
    pub text: String,
    /// The value. If no option has one, they count 0, 1, and so on.
    pub value: Option<f64>,
}

/// A criterion in a file or in JSON.
pub(crate) type CriterionEntry = TextOr<WrittenCriterion>;

// === impl Rubric ===

impl Rubric {
    /// Parses the JSON of a rubric, which may be inside a JSON string. Returns `None` for null, `""` and `[]`.
    ///
    /// # Errors
    /// If the rubric is invalid or exceeds a limit.
    pub fn parse(json: &str) -> Result<Option<Self>, ItemError> {
        check_limit(json.len(), MAX_RUBRIC_BYTES, "bytes").map_err(|error| error.at(ROW_FIELD))?;
        Self::from_entries(parse_criteria(json, ROW_FIELD)?, ROW_FIELD)
    }

    /// Creates a rubric.
    ///
    /// # Errors
    /// If there are no criteria, one is invalid, or a limit is exceeded.
    pub fn new(criteria: Vec<Criterion>) -> Result<Self, ItemError> {
        Self { criteria, field: ROW_FIELD }.checked()
    }

    /// Returns the criteria, in order.
    pub fn criteria(&self) -> &[Criterion] {
        &self.criteria
    }

    pub(crate) fn from_entries(entries: Vec<CriterionEntry>, field: &'static str) -> Result<Option<Self>, ItemError> {
        if entries.is_empty() {
            return Ok(None);
        }

        let mut rubric = Self { criteria: Vec::new(), field };
        for (index, entry) in entries.into_iter().enumerate() {
            let criterion = read_criterion(entry.0).map_err(|error| error.at(rubric.path(index)))?;
            rubric.criteria.push(criterion);
        }
        rubric.checked().map(Some)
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
                return Err(invalid(format!("two criteria have the name {name:?}")).at(self.path(index)));
            }
        }
        Ok(self)
    }
}

fn read_criterion(written: WrittenCriterion) -> Result<Criterion, ItemErrorKind> {
    // Parquet may store an empty list for a field that a criterion does not have
    let options = written.options.filter(|options| !options.is_empty());
    let levels = written.levels.filter(|levels| !levels.is_empty());
    let kind = match (written.kind, &levels) {
        (None | Some(CriterionKind::Rating), Some(_)) => Some(CriterionKind::Rating),
        (Some(kind), Some(_)) => return Err(invalid(format!("levels belong to a rating, but the type is {kind}"))),
        (kind, None) => kind,
    };

    let text = one_of([written.text, written.criterion, written.description], "text, criterion and description")?;
    if text.as_deref().is_some_and(is_meant_as_json) {
        return Err(invalid("the text of the criterion is JSON: give the list of criteria, encoded as JSON once"));
    }
    let weight = one_of([written.weight, written.points], "weight and points")?;
    let options = one_of([options, levels], "options and levels")?.unwrap_or_default();
    let options = options.into_iter().map(|TextOr(option)| CriterionOption { text: option.text, value: option.value });

    Ok(Criterion {
        name: written.name.or(written.id.map(|id| id.0)).or(written.title).unwrap_or_default(),
        text: text.unwrap_or_default(),
        weight: weight.unwrap_or(1.0),
        kind,
        options: options.collect(),
        labels: written.labels.unwrap_or_default(),
    })
}

/// Returns the value of a field that has several names.
fn one_of<T>(values: impl IntoIterator<Item = Option<T>>, names: &str) -> Result<Option<T>, ItemErrorKind> {
    let mut values = values.into_iter().flatten();
    let first = values.next();
    if values.next().is_some() { Err(invalid(format!("give only one of {names}"))) } else { Ok(first) }
}

// === impl Criterion ===

impl Criterion {
    /// Returns the size of its texts in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let option_bytes: usize = self.options.iter().map(|option| option.text.len()).sum();
        let label_bytes: usize = self.labels.iter().map(String::len).sum();
        self.name.len() + self.text.len() + option_bytes + label_bytes
    }

    fn check(&self) -> Result<(), ItemErrorKind> {
        check_limit(self.bytes(), MAX_CRITERION_BYTES, "bytes")?;
        check_limit(self.options.len(), MAX_LABELS, "options")?;
        check_labels(&self.labels)?;
        if self.text.trim().is_empty() && self.options.is_empty() {
            return Err(invalid("the criterion has no text"));
        }

        if self.weight != 0.0 && self.weight.abs() < MAX_MAGNITUDE.recip() {
            return Err(invalid(format!(
                "a weight is 0 or at least {:e}, found {:e}",
                MAX_MAGNITUDE.recip(),
                self.weight
            )));
        }

        let values = || self.options.iter().filter_map(|option| option.value);
        if ![0, self.options.len()].contains(&values().count()) {
            return Err(invalid("only some options have a value: give one to all"));
        }
        match values().chain([self.weight]).find(|number| !(-MAX_MAGNITUDE..=MAX_MAGNITUDE).contains(number)) {
            Some(number) => {
                Err(invalid(format!("weights and values must be within ±{MAX_MAGNITUDE:e}, found {number:e}")))
            }
            None => Ok(()),
        }
    }
}

/// True for a text that is a whole rubric or criterion in JSON, perhaps encoded again or in a Markdown fence.
fn is_meant_as_json(text: &str) -> bool {
    let text = text.trim();
    let unfenced = text.strip_prefix("```json").and_then(|rest| rest.strip_suffix("```")).unwrap_or(text);
    match serde_json::from_str(unfenced) {
        Ok(Value::String(inner)) => is_meant_as_json(&inner),
        Ok(Value::Array(_)) => true,
        Ok(Value::Object(fields)) => ["text", "criterion", "description"].iter().any(|name| fields.contains_key(*name)),
        _ => false,
    }
}

/// Checks the labels of a criterion or of a wording, as far as that needs no tokenizer.
pub(crate) fn check_labels(labels: &[String]) -> Result<(), ItemErrorKind> {
    check_limit(labels.len(), MAX_LABELS, "labels")?;
    for (index, label) in labels.iter().enumerate() {
        check_limit(label.len(), MAX_LABEL_BYTES, "bytes of a label")?;
        if label.is_empty() {
            return Err(ItemErrorKind::Label("a label is empty".to_owned()));
        }
        if labels[..index].contains(label) {
            return Err(ItemErrorKind::Label(format!("the label {label:?} is there twice")));
        }
    }
    Ok(())
}
