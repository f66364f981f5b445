//! Reads the options of a choice and the levels of a rating. Levels with numbers of their own are asked under these
//! numbers, so that a question never shows two scales.

use std::sync::LazyLock;

use conversation::ItemErrorKind;
use regex::Regex;
use serde::Deserialize;
use serde_json::Value;

use super::criterion::{Criterion, CriterionOption};
use super::format::as_number;
use super::pattern::pattern;
use crate::error::invalid;

/// A key that is the number of its level, or a range: `3`, `score3_description`, `5-6`.
static NUMBERED_KEY: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^(?:score|level)?[ _]?(NUMBER)(?:-(NUMBER))?(?:_description)?$"));

/// A text that begins with the number of its level: `1`, `1 - poor`, `Score 1: poor`, but not `1 error` or `1-2 errors`.
static NUMBERED_TEXT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"^(?:score |level )?[(\[]?(NUMBER)(?: points?| stars?)?(?:\s*[:=]\s*|[.)\]]\s+|\s*[-–—]\s*|\s*(\()|$)([^0-9\s].*)?$",
    )
});

/// An option or a level, as it is written.
pub(super) struct Level {
    option: CriterionOption,
    /// The number that its key or its field `score` gives it.
    score: Option<f64>,
}

/// The fields of an option or a level.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LevelFields {
    #[serde(alias = "name", alias = "title")]
    label: Option<String>,
    #[serde(alias = "description")]
    text: Option<String>,
    value: Option<f64>,
    #[serde(alias = "points", alias = "level", alias = "rating")]
    score: Option<Value>,
}

impl Level {
    /// Reads a list of levels, or an object whose keys are their numbers.
    pub(super) fn read_all(value: &Value) -> Result<Vec<Self>, ItemErrorKind> {
        let levels = match value {
            Value::Array(entries) => return entries.iter().map(Self::from_entry).collect(),
            Value::Object(fields) => {
                let present = fields.iter().filter(|(_, text)| !text.is_null());
                present.map(|(key, text)| Self::from_field(key, text)).collect()
            }
            _ => None,
        };
        levels.ok_or_else(|| invalid("expected a list, or an object with a text for each number"))
    }

    /// Reads a field whose key is the number of a level. A range counts as its middle.
    pub(super) fn from_field(key: &str, text: &Value) -> Option<Self> {
        let numbers = NUMBERED_KEY.captures(key)?;
        let low: f64 = numbers[1].parse().ok()?;
        let high = numbers.get(2).map_or(Ok(low), |high| high.as_str().parse()).ok()?;

        let option = CriterionOption { text: text.as_str()?.to_owned(), value: None };
        Some(Self { option, score: Some(low.midpoint(high)) })
    }

    fn from_entry(entry: &Value) -> Result<Self, ItemErrorKind> {
        let text = match entry {
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            Value::Object(_) => return Self::from_object(entry),
            _ => return Err(invalid("expected strings, numbers or objects")),
        };
        Ok(Self { option: CriterionOption { text, value: None }, score: None })
    }

    fn from_object(object: &Value) -> Result<Self, ItemErrorKind> {
        let fields =
            LevelFields::deserialize(object).map_err(|error| invalid(error.to_string().replace("f64", "a number")))?;
        let score = fields.score.as_ref().and_then(as_number);
        if fields.score.is_some() && score.is_none() {
            return Err(invalid("the score of a level must be a number"));
        }

        let texts: Vec<_> = fields.label.into_iter().chain(fields.text).collect();
        if texts.is_empty() {
            return Err(invalid("an option or a level has no text"));
        }
        Ok(Self { option: CriterionOption { text: texts.join(": "), value: fields.value }, score })
    }

    pub(super) fn into_option(self) -> CriterionOption {
        CriterionOption { value: self.option.value.or(self.score), ..self.option }
    }

    /// Returns the number of the level, and its text without that number.
    fn split_number(&self) -> Option<(f64, String)> {
        let Some(found) = NUMBERED_TEXT.captures(self.option.text.trim()) else {
            return Some((self.score?, self.option.text.clone()));
        };
        let rest = found.iter().skip(2).flatten().map(|part| part.as_str()).collect();
        Some((found[1].parse().ok()?, rest))
    }
}

/// Gives a rating its levels, and the labels that their numbers need.
pub(super) fn set_levels(
    rating: &mut Criterion,
    mut levels: Vec<Level>,
    judge_labels: &[String],
) -> Result<(), ItemErrorKind> {
    if levels.iter().all(|level| level.score.is_some()) {
        levels.sort_by(|left, right| left.score.unwrap_or_default().total_cmp(&right.score.unwrap_or_default()));
    }
    let numbered: Option<(Vec<f64>, Vec<String>)> = levels.iter().map(Level::split_number).collect();
    rating.options = levels.into_iter().map(Level::into_option).collect();
    let Some((numbers, texts)) = numbered else {
        return Ok(());
    };

    if matches!(numbers[..], [low, high] if high - low > 1.0) && texts.iter().all(String::is_empty) {
        return Err(invalid("the two levels look like the ends of a scale: list every level, as in [1, 2, 3]"));
    }

    // there is only one scale if the labels were chosen for these levels
    let own_labels: Vec<_> = numbers.iter().map(f64::to_string).collect();
    if !rating.labels.is_empty() || judge_labels.starts_with(&own_labels) {
        return Ok(());
    }
    if !numbers.is_sorted() && rating.options.iter().all(|option| option.value.is_none()) {
        return Err(invalid(
            "levels go from the worst to the best, but their numbers do not rise, so the meaning is ambiguous: \
             reorder them, or set labels to keep this order",
        ));
    }
    if !judge_labels.iter().all(|label| label.trim().parse::<f64>().is_ok()) {
        return Ok(());
    }

    // only a digit is one token for every model, so other numbers are left out if texts describe the levels
    if own_labels.iter().all(|label| label.len() == 1) || texts.iter().any(String::is_empty) {
        rating.labels = own_labels;
    }
    for ((option, number), text) in rating.options.iter_mut().zip(numbers).zip(texts) {
        *option = CriterionOption { text, value: option.value.or(Some(number)) };
    }
    Ok(())
}
