//! Reads settings from a TOML file, with errors that name the line and the key.
//!
//! The settings types carry `#[serde(deny_unknown_fields)]`, so a misspelt key is an error. Durations are written like
//! `"250ms"` and sizes like `"4MiB"`, always with a unit. Their fields carry `#[serde(with = "DurationText")]` and
//! `#[serde(with = "BytesText")]`.

mod text;

use std::borrow::Cow;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytesize::ByteSize;
use jiff::fmt::friendly::{SpanParser, SpanPrinter};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serializer, ser};

use self::text::{TextError, line_at};

/// An error of reading settings.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The file cannot be read.
    #[error("{}: {cause}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error message.
        cause: io::Error,
    },
    /// The file does not contain valid settings.
    #[error("{}:{line}: {}{reason}", path.display(), key_prefix(key))]
    Content {
        /// The file.
        path: PathBuf,
        /// The number of the line, from 1.
        line: usize,
        /// The full key, such as `tls.key`; empty if the error concerns the whole file.
        key: String,
        /// The error and the expected value.
        reason: String,
    },
}

/// The error for a setting with an invalid value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: expected {expected}")]
pub struct Unusable {
    /// The full key.
    pub setting: &'static str,
    /// A description of valid values.
    pub expected: &'static str,
}

/// Returns an error for `setting` unless the condition is true.
///
/// # Errors
/// [`Unusable`].
pub fn ensure(condition: bool, setting: &'static str, expected: &'static str) -> Result<(), Unusable> {
    if condition { Ok(()) } else { Err(Unusable { setting, expected }) }
}

/// Reads settings from a file.
///
/// # Errors
/// If the file cannot be read, is not valid TOML, or does not match `T`.
pub fn load<T: DeserializeOwned>(path: &Path) -> Result<T, Error> {
    parse(path, &read(path)?)
}

/// Reads the text of a TOML file, in UTF-8 or UTF-16.
///
/// # Errors
/// If the file cannot be read or decoded, or is nested too deeply.
pub fn read(path: &Path) -> Result<String, Error> {
    let bytes = fs::read(path).map_err(|cause| Error::Read { path: path.to_owned(), cause })?;
    text::decode(bytes).and_then(text::check_depth).map_err(|TextError { line, reason }| Error::Content {
        path: path.to_owned(),
        line,
        key: String::new(),
        reason: reason.to_owned(),
    })
}

/// Parses settings from the text of a file. `path` is used in errors.
///
/// # Errors
/// If the text is not valid TOML or does not match `T`.
pub fn parse<T: DeserializeOwned>(path: &Path, text: &str) -> Result<T, Error> {
    let line_of = |error: &toml::de::Error| line_at(text, error.span().map_or(0, |span| span.start));
    let document = toml::Deserializer::parse(text).map_err(|error| {
        let line = line_of(&error);
        let mut reason = error.message().to_owned();
        reason.extend(text.lines().nth(line - 1).and_then(advise).map(|advice| format!(": {advice}")));
        Error::Content { path: path.to_owned(), line, key: String::new(), reason }
    })?;

    serde_path_to_error::deserialize(document).map_err(|error| Error::Content {
        path: path.to_owned(),
        line: line_of(error.inner()),
        key: Some(error.path().to_string()).filter(|key| key != ".").unwrap_or_default(),
        reason: error.inner().message().to_owned(),
    })
}

/// Returns the remedy for a line that is not valid TOML, if it has a common slip.
fn advise(line: &str) -> Option<String> {
    if let Some(number) = mended_number(line) {
        Some(format!("write this number as {number}"))
    } else if line.contains(['“', '”', '„', '‘', '’']) {
        Some("use the straight quotes \" around a text".to_owned())
    } else {
        line.contains('\\').then(|| "in a path, write / instead of \\".to_owned())
    }
}

/// Returns the value of a line, if that is a number which TOML does not allow: `.5`, `5.` or `0,5`.
fn mended_number(line: &str) -> Option<f64> {
    let value = line.split('#').next()?.split_once('=')?.1.trim();
    let (whole, fraction) = value.split_once(['.', ','])?;
    let lacks_digit = matches!(whole, "" | "-" | "+") || fraction.is_empty();
    // 8,192 is more likely a whole number
    let has_decimal_comma = value.contains(',') && fraction.len() != 3;
    if (lacks_digit || has_decimal_comma) && !value.ends_with(',') {
        format!("{whole}.{fraction}").parse().ok()
    } else {
        None
    }
}

fn key_prefix(key: &str) -> String {
    if key.is_empty() { String::new() } else { format!("{key}: ") }
}

/// Serializes a [`Duration`] or an `Option` of one as text such as `"2s"` or `"250ms"`, for `#[serde(with)]`.
pub struct DurationText;

/// Serializes a number of bytes (`u64`, `u32` or `usize`) as text such as `"4MiB"` or `"512KiB"`, for `#[serde(with)]`.
pub struct BytesText;

// === impl DurationText ===

impl DurationText {
    /// Parses a duration.
    ///
    /// # Errors
    /// A message if the text is not a duration with a unit.
    pub fn parse(text: &str) -> Result<Duration, String> {
        let duration = SpanParser::new().parse_unsigned_duration(text);
        duration.map_err(|_| format!("{text:?} is not a duration such as \"2s\" or \"250ms\""))
    }

    /// Deserializes a duration.
    ///
    /// # Errors
    /// If the value is not a text, or not a duration with a unit.
    pub fn deserialize<'de, T: From<Duration>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).map(T::from).map_err(de::Error::custom)
    }

    /// Serializes a duration.
    ///
    /// # Errors
    /// Those of the serializer.
    pub fn serialize<T: Copy + Into<Option<Duration>>, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match (*value).into() {
            Some(duration) => serializer.serialize_str(&SpanPrinter::new().unsigned_duration_to_string(&duration)),
            None => serializer.serialize_none(),
        }
    }
}

impl JsonSchema for DurationText {
    fn schema_name() -> Cow<'static, str> {
        "Duration".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        String::json_schema(generator)
    }
}

// === impl BytesText ===

const UNITS: [(u64, &str); 4] = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];

impl BytesText {
    /// Parses a size.
    ///
    /// # Errors
    /// A message if the text is not a size with a unit, or too large for the type.
    pub fn parse<N: TryFrom<u64>>(text: &str) -> Result<N, String> {
        let size = text.parse::<ByteSize>().ok().filter(|_| text.ends_with('B'));
        let size = size.ok_or_else(|| format!("{text:?} is not a size such as \"4MiB\" or \"512KiB\""))?;
        N::try_from(size.as_u64()).map_err(|_| format!("{text} is too large"))
    }

    /// Deserializes a size.
    ///
    /// # Errors
    /// If the value is not a text, not a size with a unit, or too large for the type.
    pub fn deserialize<'de, N: TryFrom<u64>, D: Deserializer<'de>>(deserializer: D) -> Result<N, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).map_err(de::Error::custom)
    }

    /// Serializes a size without rounding.
    ///
    /// # Errors
    /// If the number is negative, and those of the serializer.
    pub fn serialize<N: Copy + TryInto<u64>, S: Serializer>(value: &N, serializer: S) -> Result<S::Ok, S::Error> {
        let size: u64 = (*value).try_into().map_err(|_| ser::Error::custom("a size must not be negative"))?;

        let divides = |(unit, _): &&(u64, &str)| size > 0 && size.is_multiple_of(*unit);
        let (unit, name) = UNITS.iter().find(divides).unwrap_or(&(1, "B"));
        serializer.collect_str(&format_args!("{}{name}", size / unit))
    }
}

impl JsonSchema for BytesText {
    fn schema_name() -> Cow<'static, str> {
        "Bytes".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        String::json_schema(generator)
    }
}

#[cfg(test)]
mod tests;
