//! The meaning of each field of a criterion: the names that published rubrics use, and the section `[rubric]` of a
//! judge's file, which settles the rest. A field of unknown meaning is never ignored: it could be a weight or a penalty.

use std::collections::BTreeMap;

use conversation::{ItemErrorKind, RubricLines};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::error::invalid;

/// The names of fields, in lower case.
#[rustfmt::skip]
const FIELDS: [(Meaning, &[&str]); 14] = [
    (Meaning::Text, &[
        "text", "criterion", "criteria", "criterion_text", "rubric", "rubric_item", "requirement", "question", "point",
        "item", "statement", "assertion", "principle", "check", "content", "ingredient",
    ]),
    (Meaning::Description, &[
        "description", "criterion_description", "criteria_description", "explanation", "definition", "details",
        "guidance",
    ]),
    (Meaning::Weight, &["weight", "points", "score", "importance", "criterion_weight", "max_points"]),
    (Meaning::Name, &["name", "criterion_name"]),
    (Meaning::Id, &["id"]),
    (Meaning::Title, &["title"]),
    (Meaning::Type, &["type"]),
    (Meaning::Options, &["options"]),
    (Meaning::Levels, &["levels", "scoring"]),
    (Meaning::Labels, &["labels"]),
    (Meaning::Expected, &["pass_criteria"]),
    (Meaning::Criteria, &["rubrics", "items", "checklist", "requirements", "sections"]),
    (Meaning::Share, &["share"]),
    (Meaning::Ignored, &[
        "tags", "tag", "axis", "category", "categories", "subcategory", "dimension", "aspect", "skill", "capability",
        "topic", "theme", "domain", "section", "group", "difficulty", "criterion_type", "scale_type", "remarks", "note",
        "notes", "comment", "comments", "rationale", "justification", "source", "sources", "citation_metadata",
        "author", "author_type", "read_only", "index", "uuid", "version", "created_at", "updated_at",
    ]),
];

/// The section `[rubric]` of a judge's file.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RubricFormat {
    /// The meaning of the lines of a rubric that is one string: `criteria`, or `text` for one criterion.
    pub(super) lines: Option<RubricLines>,
    /// The meanings of unknown fields of a criterion, such as `{ severity = "weight" }`. A dot leads into an object.
    fields: BTreeMap<String, Meaning>,
    /// The numbers for weights that are words, such as `{ "must have" = 2 }`.
    weights: BTreeMap<String, f64>,
}

/// The meaning of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Meaning {
    Text,
    /// More text, which follows on a new line.
    Description,
    Weight,
    Name,
    /// The name, if there is none.
    Id,
    /// The text if there is none, or else the name.
    Title,
    Type,
    Options,
    Levels,
    Labels,
    /// The answer that is rewarded: yes or no.
    Expected,
    /// A list of criteria, which makes the object a group.
    Criteria,
    /// The weight of a group, which its criteria divide by their own weights.
    Share,
    Ignored,
}

impl RubricFormat {
    /// Returns the meaning of a field of `object`. `name` is its path from the criterion.
    pub(super) fn meaning(&self, name: &str, value: &Value, object: &Map<String, Value>) -> Option<Meaning> {
        if let Some(meaning) = self.fields.get(name) {
            return Some(*meaning);
        }

        match (name.to_lowercase().as_str(), value) {
            ("criteria" | "rubric", Value::Array(_)) => Some(Meaning::Criteria),
            ("point", Value::Number(_)) => Some(Meaning::Weight),
            ("required", Value::Bool(false)) => Some(Meaning::Ignored),
            ("category" | "criterion_type" | "group" | "section" | "tag", _)
                if is_unweighted_penalty(value, object) =>
            {
                None
            }
            // the types of ResearchQA are topics
            ("type", _) if value.is_array() || object.contains_key("rubric_item") => Some(Meaning::Ignored),
            (name, _) if name.ends_with("_id") || name.starts_with("rationale_") => Some(Meaning::Ignored),
            (name, _) => FIELDS.iter().find(|(_, names)| names.contains(&name)).map(|(meaning, _)| *meaning),
        }
    }

    /// Reads a weight: a number, or a word that stands for one.
    pub(super) fn weight(&self, value: &Value) -> Result<f64, ItemErrorKind> {
        if let Some(weight) = value.as_str().and_then(|word| self.weights.get(word)) {
            return Ok(*weight);
        }

        match as_number(value) {
            Some(weight) => Ok(weight),
            None if value.is_string() => Err(ambiguous("the weight is a word", &format!("weights.{value} = NUMBER"))),
            None => Err(invalid("expected a number")),
        }
    }
}

/// True if a category calls a criterion a penalty, and no negative weight says the same.
pub(super) fn is_unweighted_penalty(category: &Value, object: &Map<String, Value>) -> bool {
    let category = category.as_str().unwrap_or_default().to_lowercase();
    let is_penalty = ["negative", "penalt", "pitfall"].iter().any(|word| category.starts_with(word));
    is_penalty && !object.values().filter_map(as_number).any(|number| number < 0.0)
}

/// Reads a number, which a spreadsheet may have made a string.
pub(super) fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::String(text) => text.trim().parse().ok(),
        _ => value.as_f64(),
    }
}

/// Returns the error for a rubric with several possible meanings. `setting` is the key that selects one.
pub(super) fn ambiguous(problem: &str, setting: &str) -> ItemErrorKind {
    let of_request = if setting.starts_with("lines") { "in a request, set rubric_lines, or " } else { "" };
    invalid(format!(
        "{problem}, so the meaning is ambiguous: {of_request}in the judge's file (--judge FILE, which may say extends = \
         \"default\"), set rubric.{setting}"
    ))
}

/// Returns the error for a field with several possible meanings.
pub(super) fn ambiguous_field(problem: &str, name: &str) -> ItemErrorKind {
    let meanings = r#""ignored", "text", "description", "weight", "levels" or "criteria""#;
    ambiguous(problem, &format!("fields.{name:?} = {meanings}"))
}
