//! Parsers of the values that flags of several commands take.

use std::time::Duration;

use conversation::{COLUMN_NAMES, OPTIONAL_COLUMNS};
use runtime::config::DurationText;
use tonic::metadata::{Ascii, MetadataValue};

/// Parses `NAME=COLUMN`.
pub(crate) fn parse_column(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, column)) if COLUMN_NAMES.contains(&name) && !column.is_empty() => {
            Ok((name.to_owned(), column.to_owned()))
        }
        // without a column, nothing is read under this name
        Some((name, column)) if OPTIONAL_COLUMNS.contains(&name) => Ok((name.to_owned(), column.to_owned())),
        _ => Err(format!(
            "expected NAME=COLUMN, where NAME is one of {}",
            [&COLUMN_NAMES[..], &OPTIONAL_COLUMNS].concat().join(", ")
        )),
    }
}

/// Parses a positive duration: a number with a unit, or seconds.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let duration = match text.parse::<f64>() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())?,
        Err(_) => DurationText::parse(text)?,
    };

    if duration.is_zero() {
        return Err("expected a duration above 0".to_owned());
    }
    Ok(duration)
}

/// Parses a tenant's name that fits into gRPC metadata.
pub(crate) fn parse_tenant(text: &str) -> Result<MetadataValue<Ascii>, String> {
    let is_printable = text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
    match text.parse() {
        Ok(tenant) if is_printable && (1..=64).contains(&text.len()) => Ok(tenant),
        _ => Err("expected 1 to 64 ASCII characters".to_owned()),
    }
}
