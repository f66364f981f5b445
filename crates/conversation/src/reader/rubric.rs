//! Finds the rubric of a row. The crate `judge` parses it.

use serde_json::{Map, Value, json};

use super::column::{ColumnNames, RowColumns, present_json};
use super::names::{RUBRIC_FIELD, RUBRIC_HOLDERS};
use super::row::{JsonRow, Record};
use super::tools::parse_nested;
use crate::{ItemError, ItemErrorKind};

/// Maximum number of objects around a rubric, as in `reward_model.ground_truth.rubric`.
const MAX_HOLDER_DEPTH: usize = 2;

/// Returns the JSON text of the rubric among the fields of an object, which may be JSON inside a string.
///
/// # Errors
/// If weights beside the rubric do not fit its criteria.
pub fn find_rubric(json: &str) -> Result<Option<String>, ItemError> {
    find_in_object(json, MAX_HOLDER_DEPTH)
}

/// Looks at the fields of an object, and then into its [`RUBRIC_HOLDERS`], down to a number of levels.
fn find_in_object(json: &str, depth: usize) -> Result<Option<String>, ItemError> {
    let nested = if json.starts_with("\"{") { serde_json::from_str::<String>(json).ok() } else { None };
    let Ok(fields) = JsonRow::parse(nested.as_deref().unwrap_or(json).as_bytes()) else { return Ok(None) };

    match read_own_rubric(&RowColumns::new(&fields, &ColumnNames::default()))? {
        None if depth > 1 => find_in_holders(&fields, depth - 1),
        rubric => Ok(rubric),
    }
}

/// Returns the JSON text of the rubric in a named column.
///
/// # Errors
/// If there is no such column, or weights beside the rubric do not fit its criteria.
pub fn find_rubric_in(row: &impl Record, column: &str) -> Result<Option<String>, ItemError> {
    read_rubric(&RowColumns::new(row, &ColumnNames::from_iter([(RUBRIC_FIELD, column)])))
}

/// Returns the JSON text of a row's rubric, without reading its conversations.
///
/// # Errors
/// Those of [`find_rubric`].
pub fn row_rubric(row: &impl Record) -> Result<Option<String>, ItemError> {
    read_rubric(&RowColumns::new(row, &ColumnNames::default()))
}

/// Returns the JSON text of the rubric in a column, or else in one of [`RUBRIC_HOLDERS`].
pub(super) fn read_rubric(columns: &RowColumns<'_, impl Record>) -> Result<Option<String>, ItemError> {
    let rubric = read_own_rubric(columns)?;
    if rubric.is_some() || columns.names.has(RUBRIC_FIELD) {
        return columns.check_named(RUBRIC_FIELD).map(|()| rubric);
    }
    find_in_holders(columns.row, MAX_HOLDER_DEPTH)
}

fn find_in_holders(row: &impl Record, depth: usize) -> Result<Option<String>, ItemError> {
    for holder in RUBRIC_HOLDERS {
        if let Some(json) = present_json(row, holder)
            && let Some(rubric) = find_in_object(json, depth)?
        {
            return Ok(Some(rubric));
        }
    }
    Ok(None)
}

/// True if a row has two different rubrics or two columns of weights, or only an empty rubric, for which a judge would
/// use its own criteria.
pub(super) fn has_unread_rubric(columns: &RowColumns<'_, impl Record>) -> bool {
    let mut rubrics = filled_rubrics(columns);
    let weights = columns.all().iter().filter(|found| found.name == "weight");
    match rubrics.next() {
        Some(first) => rubrics.any(|other| other != first) || weights.count() > 1 || hides_held_rubric(columns),
        None => columns.has(RUBRIC_FIELD),
    }
}

/// True if the rubric in a column takes the place of another one in [`RUBRIC_HOLDERS`], without the caller's choice.
fn hides_held_rubric(columns: &RowColumns<'_, impl Record>) -> bool {
    if columns.names.has(RUBRIC_FIELD) {
        return false;
    }

    let Ok(Some(held)) = find_in_holders(columns.row, MAX_HOLDER_DEPTH) else { return false };
    let Ok(Some(own)) = read_own_rubric(columns) else { return false };
    let [own, held] = [own, held].map(|json| parse_nested(serde_json::from_str(&json).unwrap_or_default()));
    own != held
}

fn filled_rubrics<'a>(columns: &RowColumns<'a, impl Record>) -> impl Iterator<Item = &'a str> {
    let rubrics = columns.all().iter().filter(|found| found.name == RUBRIC_FIELD).filter_map(|found| found.json);
    rubrics.filter(|json| !json.trim_matches(['"', '[', ']', ' ']).is_empty())
}

/// Reads the column of the rubric, with the weights that another column gives to its criteria.
fn read_own_rubric(columns: &RowColumns<'_, impl Record>) -> Result<Option<String>, ItemError> {
    let Some(json) = filled_rubrics(columns).next() else { return Ok(None) };
    let weights = parse_nested(columns.optional("weight")?);
    if weights.is_null() {
        return Ok(Some(json.to_owned()));
    }

    let rubric = parse_nested(serde_json::from_str(json).unwrap_or_default());
    if let (Value::Object(groups), Value::Object(shares)) = (&rubric, &weights)
        && let Some(groups) = weighted_groups(groups, shares)
    {
        return Ok(Some(groups.to_string()));
    }

    let texts = as_list(rubric);
    let weights = as_list(weights);
    if texts.len() == weights.len() && texts.iter().all(is_one_criterion) {
        let criteria = texts.iter().zip(&weights).map(|(text, weight)| json!({ "text": text, "weight": weight }));
        return Ok(Some(criteria.collect::<Value>().to_string()));
    }

    // one positive number beside a whole rubric is the weight of the row in its data set
    if let [weight] = &weights[..]
        && is_positive(weight)
    {
        return Ok(Some(json.to_owned()));
    }
    let message = format!(
        "the column {} does not have one weight for each text or group of the rubric: write the weights into the criteria, or \
         leave the column out (--column weight=)",
        columns.column("weight")
    );
    Err(ItemErrorKind::Rubric(message).at(RUBRIC_FIELD))
}

/// Gives each group of criteria the share with its name. Returns `None` if the names differ.
fn weighted_groups(groups: &Map<String, Value>, shares: &Map<String, Value>) -> Option<Value> {
    // Parquet gives each row the names of all others, with nulls
    let mut list = Vec::new();
    for (name, criteria) in groups.iter().filter(|(_, criteria)| !criteria.is_null()) {
        let share = shares.get(name).filter(|share| !share.is_null())?;
        list.push(json!({ "share": share, "criteria": as_list(criteria.clone()) }));
    }
    (list.len() == shares.values().filter(|share| !share.is_null()).count()).then_some(Value::Array(list))
}

fn as_list(value: Value) -> Vec<Value> {
    if let Value::Array(list) = value { list } else { vec![value] }
}

/// True for a text that cannot be a list of criteria.
fn is_one_criterion(value: &Value) -> bool {
    value.as_str().map(str::trim).is_some_and(|text| !text.contains('\n') && !text.starts_with(['[', '{']))
}

/// True for a number above 0. Tables have it as text.
fn is_positive(value: &Value) -> bool {
    let number = value.as_f64().or_else(|| value.as_str()?.trim().parse().ok());
    number.is_some_and(|number| number > 0.0)
}
