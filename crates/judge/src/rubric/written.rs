//! Criteria as people and data sets write them, in JSON or TOML. A field has the names that published rubrics use, and
//! a null field is absent.

use std::fmt;
use std::marker::PhantomData;

use prompt::ItemError;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::kind::CriterionKind;
use crate::error::invalid;

/// An object, or a string that stands for its text.
pub(crate) struct TextOr<T>(pub(super) T);

/// The fields of a criterion.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WrittenCriterion {
    pub(super) text: Option<String>,
    pub(super) criterion: Option<String>,
    pub(super) description: Option<String>,

    pub(super) weight: Option<f64>,
    pub(super) points: Option<f64>,

    pub(super) name: Option<String>,
    pub(super) id: Option<WrittenId>,
    pub(super) title: Option<String>,

    #[serde(rename = "type")]
    pub(super) kind: Option<CriterionKind>,
    pub(super) options: Option<Vec<TextOr<WrittenOption>>>,
    pub(super) levels: Option<Vec<TextOr<WrittenOption>>>,
    pub(super) labels: Option<Vec<String>>,

    /// HealthBench has it; it does not affect a score.
    #[serde(rename = "tags")]
    _tags: Option<IgnoredAny>,
}

/// The fields of an option or a level.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WrittenOption {
    pub(super) text: String,
    pub(super) value: Option<f64>,
}

/// The id of a criterion: a string or a number.
#[derive(Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct WrittenId(pub(super) String);

struct TextOrVisitor<T>(PhantomData<T>);

/// Parses the JSON of a rubric. `field` is its name in errors.
pub(super) fn parse_criteria(json: &str, field: &str) -> Result<Vec<TextOr<WrittenCriterion>>, ItemError> {
    let parse = |json: &str| match json.trim() {
        "" => Ok(Value::Null),
        json => serde_json::from_str(json)
            .map_err(|error| invalid(format!("invalid JSON: {error}; in Python, write it with json.dumps")).at(field)),
    };
    let value = match parse(json)? {
        Value::String(text) if is_nested_json(&text) => parse(&text)?,
        value => value,
    };

    match value {
        Value::Null => Ok(Vec::new()),
        Value::String(text) if text.trim().is_empty() => Ok(Vec::new()),
        Value::String(text) => Ok(vec![TextOr(text.into())]),
        list @ Value::Array(_) => serde_path_to_error::deserialize(list).map_err(|error| {
            invalid(error.inner().to_string().replace("f64", "a number")).at(format!("{field}{}", error.path()))
        }),
        _ => Err(invalid("expected a string or a list of criteria").at(field)),
    }
}

/// True if a string is meant as JSON, so that a damaged list is not taken for the text of a criterion. A text such as
/// `[Essential] Names the dose` is not.
fn is_nested_json(text: &str) -> bool {
    let text = text.trim();
    let is_list = text.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with(['{', '"', '\'', ']']));
    is_list || text.starts_with('{') || serde_json::from_str::<Option<String>>(text).is_ok()
}

impl From<String> for WrittenCriterion {
    fn from(text: String) -> Self {
        Self { text: Some(text), ..Self::default() }
    }
}

impl From<String> for WrittenOption {
    fn from(text: String) -> Self {
        Self { text, value: None }
    }
}

impl TryFrom<Value> for WrittenId {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        match value {
            Value::String(text) => Ok(Self(text)),
            Value::Number(number) => Ok(Self(number.to_string())),
            _ => Err("expected a string or a number"),
        }
    }
}

// === impl TextOr ===

impl<'de, T: Deserialize<'de> + From<String>> Deserialize<'de> for TextOr<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TextOrVisitor(PhantomData)).map(Self)
    }
}

impl<'de, T: Deserialize<'de> + From<String>> Visitor<'de> for TextOrVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or an object")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        Ok(text.to_owned().into())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
        T::deserialize(MapAccessDeserializer::new(map))
    }
}
