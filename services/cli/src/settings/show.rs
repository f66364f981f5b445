//! Prints settings as a TOML file. The doc comment of each field explains it, as `# text`. Settings without a value are
//! printed as commented-out examples, as `#key = value`.

use std::fmt::Write as _;

use anyhow::{Context as _, Result};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde::Serialize;
use serde_json::{Map, Value};

/// Formats all settings with these values.
pub(crate) fn format_settings<T: Serialize + JsonSchema>(settings: &T) -> Result<String> {
    let mut writer = TomlWriter::default();
    let values = serde_json::to_value(settings)?;
    writer.write_table("", schema_of::<T>().as_value(), values.as_object())?;
    Ok(writer.text)
}

/// Returns the JSON schema of the settings.
pub(super) fn schema_of<T: JsonSchema>() -> Schema {
    let inlined = SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
    inlined.into_generator().into_root_schema_for::<T>()
}

/// A TOML file that is being written.
#[derive(Default)]
struct TomlWriter {
    text: String,
}

// === impl TomlWriter ===

impl TomlWriter {
    /// Writes the settings of a table, then its inner tables. Without values, everything is commented out.
    fn write_table(&mut self, path: &str, schema: &Value, values: Option<&Map<String, Value>>) -> Result<()> {
        let properties = schema["properties"].as_object().context("the schema of a table has no properties")?;
        let value_of = |key: &str| values.and_then(|values| values.get(key)).filter(|value| !value.is_null());
        let (tables, settings): (Vec<_>, Vec<_>) = properties.iter().partition(|(_, property)| is_table(property));

        for (key, property) in settings {
            let value = value_of(key);
            self.write_description(property);
            self.write_setting(key, value.or(property["examples"].get(0)).unwrap_or(&"...".into()), value.is_none())?;
        }

        for (key, property) in tables {
            let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            self.write_description(property);
            match (value_of(key), &property["items"]) {
                (Some(Value::Array(values)), items) if values.is_empty() => {
                    let _ = writeln!(self.text, "#[[{path}]]");
                    self.write_table(&path, items, None)?;
                }
                (Some(Value::Array(values)), items) => {
                    for values in values {
                        let _ = writeln!(self.text, "[[{path}]]");
                        self.write_table(&path, items, values.as_object())?;
                    }
                }
                (value, _) => self.write_inner_table(&path, property, value.and_then(Value::as_object))?,
            }
        }
        Ok(())
    }

    /// Writes an inner table with fixed keys, or with keys that the user chooses.
    fn write_inner_table(&mut self, path: &str, property: &Value, values: Option<&Map<String, Value>>) -> Result<()> {
        let comment = if values.is_none() { "#" } else { "" };
        let _ = writeln!(self.text, "{comment}[{path}]");
        if property.get("properties").is_some() {
            return self.write_table(path, property, values);
        }

        let user_entries = values.filter(|values| !values.is_empty());
        let entries = user_entries.or(property["examples"][0].as_object()).into_iter().flatten();
        entries.into_iter().try_for_each(|(key, value)| self.write_setting(key, value, user_entries.is_none()))
    }

    fn write_description(&mut self, property: &Value) {
        let text = property["description"].as_str().unwrap_or_default();
        self.text.push('\n');
        for line in text.lines() {
            let _ = writeln!(self.text, "{}", format!("# {line}").trim_end());
        }
    }

    fn write_setting(&mut self, key: &str, value: &Value, is_comment: bool) -> Result<()> {
        let value =
            toml::Value::try_from(value).with_context(|| format!("{key} has neither a value nor an example"))?;
        let comment = if is_comment { "#" } else { "" };
        let _ = writeln!(self.text, "{comment}{key} = {value}");
        Ok(())
    }
}

/// True for a table, an optional table, or a list of tables.
fn is_table(property: &Value) -> bool {
    let is_object = |schema: &Value| match &schema["type"] {
        Value::Array(types) => types.iter().any(|name| name == "object"),
        name => name == "object",
    };
    is_object(property) || is_object(&property["items"])
}
