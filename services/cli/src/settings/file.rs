//! Reads the settings file of a service.
//!
//! The keys of a model are flattened into the file's top level and into each entry of `[[models]]`. In such tables serde
//! neither refuses an unknown key nor tells the line of an invalid value, so both are checked here first.

use std::collections::BTreeMap;
use std::path::Path;

use reward::KeyLines;
use runtime::config::{self, Error};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use toml::Spanned;

use super::model::{ModelChoices, ModelSettings};
use super::show::schema_of;

/// A table, with the places of its keys in the file.
pub(super) type SpannedTable = BTreeMap<Spanned<String>, toml::Value>;

/// The entries of `[[models]]`.
#[derive(Deserialize)]
struct ModelTables<T> {
    #[serde(default = "Vec::new")]
    models: Vec<T>,
}

/// Reads settings. An error names the line and the key.
pub(crate) fn load_file<T: DeserializeOwned + JsonSchema>(path: &Path) -> Result<T, Error> {
    let text = config::read(path)?;

    let schema = schema_of::<T>().to_value();
    check_keys(path, &text, "", &config::parse(path, &text)?, &schema)?;
    let ModelTables { models } = config::parse(path, &text)?;
    for (number, keys) in models.iter().enumerate() {
        check_keys(path, &text, &format!("models[{number}]."), keys, &schema["properties"]["models"]["items"])?;
    }

    check_values::<ModelChoices>(path, &text)?;
    check_values::<ModelSettings>(path, &text)?;
    config::parse(path, &text)
}

/// Reads a table into a struct with flattened fields, and returns the line of each key too. `prefix` is its place.
pub(super) fn read_table<T: DeserializeOwned + JsonSchema>(
    path: &Path,
    text: &str,
    prefix: &str,
    table: SpannedTable,
) -> Result<(T, KeyLines), Error> {
    check_keys(path, text, prefix, &table, schema_of::<T>().as_value())?;
    let invalid = |line, key: &str, error: toml::de::Error| Error::Content {
        path: path.to_owned(),
        line,
        key: format!("{prefix}{key}"),
        reason: error.message().to_owned(),
    };

    let mut lines = BTreeMap::new();
    let mut values = toml::Table::new();
    for (key, value) in table {
        let line = line_of(text, &key);
        let key = key.into_inner();
        let alone = toml::Table::from_iter([(key.clone(), value.clone())]);
        T::deserialize(alone).map_err(|error| invalid(line, &key, error))?;
        lines.insert(key.clone(), line);
        values.insert(key, value);
    }
    Ok((T::deserialize(values).map_err(|error| invalid(1, "", error))?, KeyLines { path: path.to_owned(), lines }))
}

pub(super) fn line_of<T>(text: &str, key: &Spanned<T>) -> usize {
    text[..key.span().start].split('\n').count()
}

/// Refuses a key that the schema of its table does not have.
fn check_keys(path: &Path, text: &str, prefix: &str, keys: &SpannedTable, schema: &Value) -> Result<(), Error> {
    let known = schema["properties"].as_object().cloned().unwrap_or_default();
    let Some(unknown) = keys.keys().find(|key| !known.contains_key(key.get_ref())) else { return Ok(()) };

    let name = unknown.get_ref();
    let expected: Vec<_> = known.keys().map(|key| format!("`{key}`")).collect();
    Err(Error::Content {
        path: path.to_owned(),
        line: line_of(text, unknown),
        key: format!("{prefix}{name}"),
        reason: format!("unknown field `{name}`, expected one of {}", expected.join(", ")),
    })
}

/// Reads only the keys of a flattened struct, in all tables that may have them.
fn check_values<Flattened: DeserializeOwned>(path: &Path, text: &str) -> Result<(), Error> {
    config::parse::<Flattened>(path, text)?;
    config::parse::<ModelTables<Flattened>>(path, text).map(drop)
}
