//! Compares the header of a run with the stored header of an earlier one, to decide if it may continue that run.

use serde::Serialize;
use serde_json::Value;

/// A field in which two headers differ.
#[derive(Debug)]
pub struct ChangedField {
    /// The name of the field in JSON.
    pub name: String,
    /// Its value in this run.
    pub current: Value,
    /// Its value in the earlier run.
    pub stored: Value,
}

/// Returns the first field of `stored` that has another value in `current`.
///
/// # Errors
/// If a header cannot be converted to JSON.
pub fn first_changed_field<T: Serialize>(current: &T, stored: &T) -> serde_json::Result<Option<ChangedField>> {
    let current = serde_json::to_value(current)?;
    let Value::Object(stored_fields) = serde_json::to_value(stored)? else { return Ok(None) };

    let changed = stored_fields.into_iter().find(|(name, stored)| current[name] != *stored);
    Ok(changed.map(|(name, stored)| ChangedField { current: current[&name].clone(), name, stored }))
}

/// Replaces a stored fingerprint with the `current` one, if it is among those that `earlier` kernels gave to the same
/// weights. This lets a run continue after an upgrade.
pub fn upgrade_fingerprint(stored: &mut String, current: &str, earlier: &[String]) {
    if earlier.contains(stored) {
        tracing::warn!("an older assay computed the existing scores: the last bits of new ones may differ");
        current.clone_into(stored);
    }
}
