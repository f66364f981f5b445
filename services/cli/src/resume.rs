//! Helpers to continue an interrupted run: compare its settings, and read its complete lines.

use std::io::{self, BufRead as _, BufReader, Read};
use std::iter;

use anyhow::Result;
use serde::Serialize;
use serde_json::Value;

/// Returns the first field that differs: its name, its value now, and its value before.
pub(crate) fn difference<T: Serialize>(now: &T, before: &T) -> Result<Option<(String, Value, Value)>> {
    let (now, before) = (serde_json::to_value(now)?, serde_json::to_value(before)?);
    let differs = before.as_object().into_iter().flatten().find(|(name, value)| now[*name] != **value);
    Ok(differs.map(|(name, value)| (name.clone(), now[name].clone(), value.clone())))
}

/// Gives existing scores the fingerprint `now`, if theirs is one that earlier kernels gave to the same weights.
pub(crate) fn renew(fingerprint: &mut String, now: &str, earlier: &[String]) {
    if earlier.contains(fingerprint) {
        tracing::warn!("an older assay computed the existing scores: the last bits of new ones may differ");
        now.clone_into(fingerprint);
    }
}

/// Returns the complete lines of a file, with their line ends. A killed process may have left part of a line at the
/// end, which is skipped.
pub(crate) fn whole_lines(file: impl Read) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    let mut lines = BufReader::new(file);
    iter::from_fn(move || {
        let mut line = Vec::new();
        match lines.read_until(b'\n', &mut line) {
            Ok(_) => line.ends_with(b"\n").then_some(Ok(line)),
            Err(error) => Some(Err(error)),
        }
    })
}
