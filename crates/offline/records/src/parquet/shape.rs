//! Determines the common type of all values in a column. Parquet needs one type for each column, but JSON values can
//! differ from row to row.

use std::fmt;
use std::io;

use conversation::ColumnNames;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

/// The common type of the values in a column.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) enum ColumnType {
    /// All values are null.
    #[default]
    Null,
    Bool,
    Int,
    Float,
    /// Integers and floats.
    Number,
    Text,
    List(Box<ColumnType>),
    Struct(ColumnTypes),
    /// Scalars of different types. Each value is written as text.
    Texts,
    /// Lists or objects mixed with other values, or objects whose keys are data. Each value is written as JSON.
    Json,
}

/// Columns, or the fields of an object, in the order in which they first appeared.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct ColumnTypes {
    pub(crate) fields: Vec<(String, ColumnType)>,
    /// True if objects have null fields, different fields, or fields in a different order.
    is_varied: bool,
    /// True if some objects lack a field that others have.
    is_sparse: bool,
}

/// Maximum number of fields of an object. If there are more, the keys are data.
const MAX_FIELDS: usize = 256;
/// Maximum number of columns of a file.
const MAX_COLUMNS: usize = 4096;

// === impl ColumnTypes ===

impl ColumnTypes {
    /// Adds the columns of a row.
    ///
    /// # Errors
    /// If the row is not an object, or there are too many columns.
    pub(crate) fn add_row(&mut self, row: &str) -> io::Result<()> {
        for (name, value) in conversation::split_columns(row.as_bytes()).map_err(io::Error::other)? {
            self.add(name, ColumnType::from_json(value));
        }
        if self.fields.len() > MAX_COLUMNS {
            return Err(io::Error::other(format!("rows have more than {MAX_COLUMNS} columns: use JSON Lines")));
        }
        Ok(())
    }

    fn add(&mut self, name: String, column_type: ColumnType) {
        match self.fields.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) => known.join(column_type),
            None => self.fields.push((name, column_type)),
        }
    }

    /// Adds the fields of another object.
    fn join(&mut self, others: Self) {
        let names = self.fields.iter().map(|(name, _)| name);
        let other_names = others.fields.iter().map(|(name, _)| name);
        self.is_varied |= others.is_varied || !names.eq(other_names);

        let fewest_fields = self.fields.len().min(others.fields.len());
        for (name, column_type) in others.fields {
            self.add(name, column_type);
        }
        self.is_sparse |= others.is_sparse || self.fields.len() > fewest_fields;
    }

    /// Returns the columns as they are written. It is called after all rows were added.
    pub(crate) fn written_type(&self, names: &ColumnNames) -> Self {
        let written_type = |name: &str, column_type: &ColumnType| match column_type {
            ColumnType::Texts => ColumnType::Text,
            // templates render tools as they render messages
            _ => column_type.written_type(names.holds_variables(name)),
        };
        let fields = self.fields.iter().map(|(name, column_type)| (name.clone(), written_type(name, column_type)));
        Self { fields: fields.collect(), ..*self }
    }
}

// === impl ColumnType ===

impl ColumnType {
    /// Returns the type of a value from its JSON text. NaN counts as null, because Python writes it for missing values.
    fn from_json(value: &str) -> Self {
        if value == "NaN" { Self::Null } else { serde_json::from_str(value).unwrap_or(Self::Texts) }
    }

    /// Widens the type so that it includes another one.
    fn join(&mut self, other: Self) {
        match (&mut *self, other) {
            (_, Self::Null) => {}
            (Self::List(element), Self::List(other)) => element.join(*other),
            (Self::Struct(fields), Self::Struct(others)) => {
                fields.join(others);
                if fields.fields.len() > MAX_FIELDS {
                    *self = Self::Json;
                }
            }
            (Self::Null, other) => *self = other,
            (known, other) if *known == other => {}
            (Self::Int | Self::Float | Self::Number, Self::Int | Self::Float | Self::Number) => *self = Self::Number,
            (known, other) if known.is_scalar() && other.is_scalar() => *self = Self::Texts,
            _ => *self = Self::Json,
        }
    }

    /// True for types that are neither lists nor objects.
    fn is_scalar(&self) -> bool {
        !matches!(self, Self::List(_) | Self::Struct(_) | Self::Json)
    }

    /// Returns the type that is written. A template may render the content of a message, so it must be restored
    /// exactly. Inside messages, values that Parquet would change are written as JSON.
    fn written_type(&self, in_message: bool) -> Self {
        match self {
            Self::Number if !in_message => Self::Float,
            Self::Number | Self::Texts => Self::Json,
            Self::List(element) => Self::List(Box::new(element.written_type(in_message))),
            // Parquet has no struct without fields
            Self::Struct(object) if object.fields.is_empty() || in_message && object.is_varied => Self::Json,
            Self::Struct(object) => {
                let is_message = object.fields.iter().any(|(name, _)| name == "role");
                // a struct would give plain messages `tool_calls: None`, which templates take for a call
                if is_message && object.is_sparse {
                    return Self::Json;
                }

                let in_message = in_message || is_message;
                let fields = object
                    .fields
                    .iter()
                    .map(|(name, column_type)| (name.clone(), column_type.written_type(in_message)));
                Self::Struct(ColumnTypes { fields: fields.collect(), ..*object })
            }
            other => other.clone(),
        }
    }
}

impl<'de> Deserialize<'de> for ColumnType {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TypeVisitor)
    }
}

/// Determines the type of a value without storing it.
struct TypeVisitor;

impl<'de> Visitor<'de> for TypeVisitor {
    type Value = ColumnType;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<ColumnType, E> {
        Ok(ColumnType::Null)
    }

    fn visit_bool<E>(self, _: bool) -> Result<ColumnType, E> {
        Ok(ColumnType::Bool)
    }

    fn visit_i64<E>(self, _: i64) -> Result<ColumnType, E> {
        Ok(ColumnType::Int)
    }

    fn visit_u64<E>(self, value: u64) -> Result<ColumnType, E> {
        Ok(if i64::try_from(value).is_ok() { ColumnType::Int } else { ColumnType::Texts })
    }

    fn visit_f64<E>(self, _: f64) -> Result<ColumnType, E> {
        Ok(ColumnType::Float)
    }

    fn visit_str<E>(self, _: &str) -> Result<ColumnType, E> {
        Ok(ColumnType::Text)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<ColumnType, A::Error> {
        let mut element = ColumnType::Null;
        while let Some(next) = list.next_element()? {
            element.join(next);
        }
        Ok(ColumnType::List(Box::new(element)))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<ColumnType, A::Error> {
        let mut fields = ColumnTypes::default();
        while let Some((name, column_type)) = object.next_entry()? {
            fields.is_varied |= column_type == ColumnType::Null;
            fields.add(name, column_type);
        }
        Ok(if fields.fields.len() > MAX_FIELDS { ColumnType::Json } else { ColumnType::Struct(fields) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(values: &[&str]) -> ColumnType {
        values.iter().fold(ColumnType::Null, |mut column_type, value| {
            column_type.join(ColumnType::from_json(value));
            column_type
        })
    }

    #[test]
    fn values_of_a_column_are_joined() {
        let list = |element| ColumnType::List(Box::new(element));
        for (values, column_type) in [
            (&["null", "1", "2"][..], ColumnType::Int),
            (&["1.5", "NaN", "2"], ColumnType::Number),
            (&["2", "1.5", "1"], ColumnType::Number),
            (&["\"a\"", "1", "2.5"], ColumnType::Texts),
            (&["18446744073709551615"], ColumnType::Texts),
            (&["Infinity", "null"], ColumnType::Texts),
            (&["\"a\"", "[1]", "2"], ColumnType::Json),
            (&["[]", "[null, [true]]"], list(list(ColumnType::Bool))),
            (&["[1, \"a\"]"], list(ColumnType::Texts)),
        ] {
            assert_eq!(joined(values), column_type, "{values:?}");
        }

        let turns = joined(&[r#"[{"role": "a", "content": null}]"#, r#"[{"content": "b", "role": "a", "name": "c"}]"#]);
        let fields = ["role", "content", "name"].map(|name| (name.to_owned(), ColumnType::Text));
        assert_eq!(
            turns,
            list(ColumnType::Struct(ColumnTypes { fields: fields.to_vec(), is_varied: true, is_sparse: true }))
        );

        let keys = |from: usize| (from..from + 200).map(|key| format!("\"{key}\": 1")).collect::<Vec<_>>().join(",");
        assert_eq!(joined(&[&format!("{{{}}}", keys(0)), &format!("{{{}}}", keys(200))]), ColumnType::Json);
    }

    #[test]
    fn messages_are_written_as_json_only_if_their_fields_differ() {
        let plain = r#"{"role": "user", "content": "a"}"#;
        for (other, is_json) in [
            (r#"{"content": null, "role": "user"}"#, false),
            (r#"{"role": "tool", "content": "a", "name": "b"}"#, true),
            (r#"{"role": "assistant", "tool_calls": []}"#, true),
            (r#"{"role": "assistant"}"#, true),
        ] {
            assert_eq!(joined(&[plain, other, plain]).written_type(false) == ColumnType::Json, is_json, "{other}");
        }
    }

    #[test]
    fn message_fields_with_varying_shapes_are_written_as_json() {
        let written_type = |values: &[&str]| joined(values).written_type(false);
        let note = written_type(&[r#"{"a": {"b": 1}}"#, r#"{"a": {"c": 1.5, "b": 0.5}}"#]);
        assert!(
            matches!(note, ColumnType::Struct(ColumnTypes { fields, .. }) if matches!(fields[0].1, ColumnType::Struct(_)))
        );

        for (first, other) in [
            (r#"{"x": 1}"#, r#"{"y": 1}"#),
            (r#"{"x": 1, "y": 2}"#, r#"{"y": 1, "x": 2}"#),
            (r#"{"x": 1}"#, r#"{"x": null}"#),
            (r#"{"x": 1}"#, r#""{}""#),
            ("{}", "{}"),
            ("1", "1.5"),
        ] {
            let message = |arguments: &str| format!(r#"[{{"role": "assistant", "arguments": {arguments}}}]"#);
            let ColumnType::List(message) = written_type(&[&message(first), &message(other)]) else { panic!("a list") };
            assert!(
                matches!(*message, ColumnType::Struct(ColumnTypes { fields, .. }) if fields[1].1 == ColumnType::Json),
                "{first} {other}"
            );
        }
    }
}
