//! Turns a rubric, as people and data sets write it, into criteria.

use std::cell::Cell;

use conversation::{Guess, Guesses, ItemError, ItemErrorKind, RubricLines};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::criterion::{Criterion, CriterionOption};
use super::fields::{CriterionFields, read_text};
use super::format::{Meaning, RubricFormat, ambiguous, ambiguous_field};
use super::kind::CriterionKind;
use super::levels::{Level, set_levels};
use super::{lines, weights};
use crate::error::{check_limit, invalid};
use crate::limits::MAX_CRITERIA;

/// Reads rubrics for one judge.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub(crate) struct RubricReader {
    pub(crate) format: RubricFormat,
    /// The judge's labels for the levels of a rating.
    pub(crate) rating_labels: Vec<String>,
}

/// The state of reading one rubric.
struct CriteriaReader<'a> {
    format: &'a RubricFormat,
    rating_labels: &'a [String],
    lines: Option<RubricLines>,
    guesses: Cell<Guesses>,
}

/// Maximum size of the names of fields, of which each criterion gets a copy.
const MAX_COPIED_NAME_BYTES: usize = 512;

impl RubricReader {
    /// Reads a list of criteria, one object, or a string. `path` is its place in errors.
    /// `lines` takes precedence over the judge's file.
    pub(super) fn read(
        &self,
        rubric: &Value,
        path: &str,
        lines: Option<RubricLines>,
    ) -> Result<(Vec<Criterion>, Guesses), ItemError> {
        let Self { format, rating_labels } = self;
        let reader = CriteriaReader { format, rating_labels, lines: lines.or(format.lines), guesses: Cell::default() };
        Ok((reader.read(rubric, path)?, reader.guesses.get()))
    }
}

impl CriteriaReader<'_> {
    fn add_guesses(&self, added: Guesses) {
        if self.lines.is_none() {
            self.guesses.update(|guesses| guesses | added);
        }
    }

    fn read(&self, rubric: &Value, path: &str) -> Result<Vec<Criterion>, ItemError> {
        match rubric {
            Value::Null => Ok(Vec::new()),
            Value::Array(entries) => self.read_list(entries, path),
            Value::Object(object) => match self.transpose(object) {
                Some(entries) => self.read_list(&entries, path),
                None => self.read_object(object, path),
            },
            Value::String(text) => {
                refuse_json(text).map_err(|error| error.at(path))?;
                let entries = lines::split(text, self.lines).map_err(|error| error.at(path))?;
                self.add_guesses(lines::guesses(&entries));
                self.read_list(&entries, path)
            }
            _ => Err(invalid("expected a string or a list of criteria").at(path)),
        }
    }

    /// Returns the criteria of an object that has a list for each field, as `datasets` stores a sequence of objects.
    fn transpose(&self, object: &Map<String, Value>) -> Option<Vec<Value>> {
        let has_texts =
            object.iter().any(|(name, list)| self.format.meaning(name, list, object) == Some(Meaning::Text));
        if !has_texts || object.keys().map(String::len).sum::<usize>() > MAX_COPIED_NAME_BYTES {
            return None;
        }

        let count = object.values().next()?.as_array()?.len();
        // one beyond the limit is enough for its error
        let mut entries = vec![Map::new(); count.min(MAX_CRITERIA + 1)];
        for (name, list) in object {
            let values = list.as_array().filter(|values| count > 0 && values.len() == count)?;
            // the levels of all criteria are no column, even if their number fits
            let is_shared = matches!(
                self.format.meaning(name, list, object),
                Some(Meaning::Levels | Meaning::Options | Meaning::Labels)
            );
            if is_shared && !values.iter().all(Value::is_array) {
                return None;
            }
            for (entry, value) in entries.iter_mut().zip(values) {
                entry.insert(name.clone(), value.clone());
            }
        }
        Some(entries.into_iter().map(Value::Object).collect())
    }

    fn read_list(&self, entries: &[Value], path: &str) -> Result<Vec<Criterion>, ItemError> {
        check_limit(entries.len(), MAX_CRITERIA, "criteria").map_err(|error| error.at(path))?;
        if self.lines.is_none() {
            let texts: Vec<_> = entries.iter().filter_map(Value::as_str).collect();
            weights::check_list(&texts).map_err(|error| error.at(path))?;
            if texts.into_iter().any(weights::may_have_weight) {
                self.add_guesses(Guess::RubricWeights.into());
            }
        }

        let mut criteria = Vec::new();
        for (index, entry) in entries.iter().enumerate() {
            let path = format!("{path}[{index}]");
            match entry {
                Value::Object(object) => criteria.extend(self.read_object(object, &path)?),
                Value::String(text) => {
                    refuse_json(text).map_err(|error| error.at(path.as_str()))?;
                    criteria.push(weights::read_criterion(text, self.lines).map_err(|error| error.at(path))?);
                }
                _ => return Err(invalid("expected a string or an object").at(path)),
            }
        }

        if self.lines.is_none() {
            check_no_scale(entries, &criteria).map_err(|error| error.at(path))?;
        }
        Ok(criteria)
    }

    /// Reads one criterion, or a group of them.
    fn read_object(&self, object: &Map<String, Value>, path: &str) -> Result<Vec<Criterion>, ItemError> {
        let fields = CriterionFields::new(object, path, self.format)?;
        if fields.all(Meaning::Criteria).next().is_none() {
            return Ok(vec![self.read_criterion(fields)?]);
        }
        if !fields.levels.is_empty() {
            return Err(invalid("a group of criteria has no levels: give them to each criterion").at(path));
        }

        let mut criteria = Vec::new();
        for field in &fields.known {
            let path = fields.path_of(&field.name);
            match field.meaning {
                Meaning::Criteria => criteria.extend(self.read(field.value, &path)?),
                Meaning::Name | Meaning::Id | Meaning::Title | Meaning::Share => {}
                _ => return Err(ambiguous_field("the field is beside a list of criteria", &field.name).at(path)),
            }
        }

        if let Some(share) = fields.read(Meaning::Share, |value| self.format.weight(value))? {
            divide_share(&mut criteria, share).map_err(|error| error.at(path))?;
        }
        Ok(criteria)
    }

    fn read_criterion(&self, mut fields: CriterionFields<'_>) -> Result<Criterion, ItemError> {
        if let Some(share) = fields.all(Meaning::Share).next() {
            return Err(ambiguous_field("a share is not beside a list of criteria", &share.name).at(fields.path));
        }

        let options = fields.read(Meaning::Options, Level::read_all)?.unwrap_or_default();
        let mut levels = fields.read(Meaning::Levels, Level::read_all)?.unwrap_or_default();
        levels.append(&mut fields.levels);

        let mut text = fields.full_text()?;
        let mut title = fields.read(Meaning::Title, read_text)?;
        let name = fields.read(Meaning::Name, read_text)?;
        if text.is_empty() && options.is_empty() && levels.is_empty() {
            text = title.take().unwrap_or_default();
        } else if text.is_empty() {
            // levels such as "poor" do not say what is rated
            text = title.clone().or(name.clone()).unwrap_or_default();
        }
        refuse_json(&text).map_err(|error| error.at(fields.path))?;

        let name = name.or(fields.read(Meaning::Id, read_text)?).or(title);
        let mut criterion = Criterion {
            name: name.unwrap_or_default(),
            text,
            weight: fields.read(Meaning::Weight, |value| self.format.weight(value))?.unwrap_or(1.0),
            kind: fields.read(Meaning::Type, read_kind)?,
            options: Vec::new(),
            labels: fields.read(Meaning::Labels, read_labels)?.unwrap_or_default(),
        };

        self.set_options(&mut criterion, options, levels).map_err(|error| error.at(fields.path))?;
        if criterion.text.is_empty() && has_only_numbers(&criterion.options) {
            criterion.text.clone_from(&criterion.name);
        }
        if fields.read(Meaning::Expected, read_answer)? == Some(false) {
            reward_no(&mut criterion).map_err(|error| error.at(fields.path))?;
        }
        Ok(criterion)
    }

    fn set_options(
        &self,
        criterion: &mut Criterion,
        options: Vec<Level>,
        levels: Vec<Level>,
    ) -> Result<(), ItemErrorKind> {
        match (criterion.kind, levels.is_empty()) {
            (_, false) if !options.is_empty() => Err(invalid("give only one of options and levels")),
            (None | Some(CriterionKind::Rating), false) => {
                criterion.kind = Some(CriterionKind::Rating);
                set_levels(criterion, levels, self.rating_labels)
            }
            (Some(kind), false) => Err(invalid(format!("levels belong to a rating, but the type is {kind}"))),
            (Some(CriterionKind::Rating), true) => set_levels(criterion, options, self.rating_labels),
            (_, true) => {
                criterion.options = options.into_iter().map(Level::into_option).collect();
                Ok(())
            }
        }
    }
}

/// Refuses a list whose entries have the fields and the order of levels.
fn check_no_scale(entries: &[Value], criteria: &[Criterion]) -> Result<(), ItemErrorKind> {
    let is_level = |entry: &Value| !entry["score"].is_null() && entry["description"].is_string();
    let weights: Vec<_> = criteria.iter().map(|criterion| criterion.weight).collect();
    let is_ordered = weights.is_sorted_by(|a, b| a < b) || weights.is_sorted_by(|a, b| a > b);
    if entries.len() > 2 && entries.iter().all(is_level) && is_ordered && weights.iter().all(|weight| *weight >= 0.0) {
        let setting = r#"lines = "criteria" if it is none; or give it as the levels of one criterion"#;
        return Err(ambiguous("the list may be a scale, of which only one level is met", setting));
    }
    Ok(())
}

/// True for levels without words.
fn has_only_numbers(levels: &[CriterionOption]) -> bool {
    !levels.is_empty() && levels.iter().all(|level| !level.text.contains(char::is_alphabetic))
}

/// Scales the weights of a group, so that the positive ones add up to its share.
fn divide_share(criteria: &mut [Criterion], share: f64) -> Result<(), ItemErrorKind> {
    let total: f64 = criteria.iter().map(|criterion| criterion.weight.max(0.0)).sum();
    if total <= 0.0 {
        return Err(invalid("a group with a share needs a criterion with a positive weight"));
    }
    for criterion in criteria {
        criterion.weight *= share / total;
    }
    Ok(())
}

fn read_kind(value: &Value) -> Result<CriterionKind, ItemErrorKind> {
    CriterionKind::deserialize(value).map_err(|_| {
        let setting = r#"fields.type = "ignored" if it has no effect; a penalty needs a negative weight"#;
        ambiguous(&format!("the type {value} is none of yes_no, choice, rating and pair"), setting)
    })
}

fn read_labels(value: &Value) -> Result<Vec<String>, ItemErrorKind> {
    value.as_array().ok_or_else(|| invalid("expected a list of strings"))?.iter().map(read_text).collect()
}

fn read_answer(value: &Value) -> Result<bool, ItemErrorKind> {
    match value {
        Value::Bool(answer) => Ok(*answer),
        Value::String(text) if text.eq_ignore_ascii_case("yes") => Ok(true),
        Value::String(text) if text.eq_ignore_ascii_case("no") => Ok(false),
        _ => Err(ambiguous_field("the expected answer is neither yes nor no", "pass_criteria")),
    }
}

/// Makes a choice of a question whose good answer is no. A negative weight would change the range of the reward.
fn reward_no(criterion: &mut Criterion) -> Result<(), ItemErrorKind> {
    let is_yes_no = matches!(criterion.kind, None | Some(CriterionKind::YesNo));
    if !is_yes_no || !criterion.options.is_empty() {
        return Err(invalid("only a plain question of yes or no has an expected answer"));
    }

    criterion.kind = Some(CriterionKind::Choice);
    criterion.options = vec![
        CriterionOption { text: "Yes".to_owned(), value: Some(0.0) },
        CriterionOption { text: "No".to_owned(), value: Some(1.0) },
    ];
    Ok(())
}

/// Parses the JSON of a rubric, which may be inside a JSON string.
pub(super) fn parse_json(json: &str) -> Result<Value, ItemErrorKind> {
    let parse = |json: &str| match json.trim() {
        "" => Ok(Value::Null),
        json => serde_json::from_str(json)
            .map_err(|error| invalid(format!("invalid JSON: {error}; in Python, write it with json.dumps"))),
    };
    match parse(json)? {
        Value::String(text) if is_nested_json(&text) => parse(&text),
        value => Ok(value),
    }
}

/// True if a string is meant as JSON, so that a damaged list is not taken for the text of a criterion. A text such as
/// `[Essential] Names the dose` is not.
fn is_nested_json(text: &str) -> bool {
    let text = text.trim();
    let is_list = text.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with(['{', '"', '\'', ']']));
    is_list || text.starts_with('{') || serde_json::from_str::<Option<String>>(text).is_ok()
}

/// Refuses a text that is a whole rubric or criterion in JSON, perhaps encoded again or in a Markdown fence.
fn refuse_json(text: &str) -> Result<(), ItemErrorKind> {
    let text = text.trim();
    let unfenced = text.strip_prefix("```json").and_then(|rest| rest.strip_suffix("```")).unwrap_or(text);
    let is_rubric = match serde_json::from_str(unfenced) {
        Ok(Value::String(inner)) => return refuse_json(&inner),
        Ok(Value::Array(_)) => true,
        Ok(Value::Object(object)) => object.iter().any(|(name, value)| {
            let meaning = RubricFormat::default().meaning(name, value, &object);
            matches!(meaning, Some(Meaning::Text | Meaning::Description | Meaning::Criteria))
        }),
        _ => false,
    };
    if is_rubric {
        return Err(invalid("the text of the criterion is JSON: give the list of criteria, encoded as JSON once"));
    }
    Ok(())
}
