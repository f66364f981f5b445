//! Compares the header of a run with the stored header of an earlier one, to decide if it may continue that run.

use std::sync::Once;

use reward::{Readers, RewardIdentity};
use serde::Serialize;
use serde_json::{Map, Value};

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

/// Warns once if scores of several readers are used together.
pub fn warn_of_mixed_readers(readers: &Readers) {
    static WARNED: Once = Once::new();

    if readers.is_mixed() {
        WARNED.call_once(|| {
            tracing::warn!(
                "several versions of the reader are involved, {readers}, and each may read some rows in another way: \
                 score again if yours are among those of docs/upgrade.md#scores-to-compute-again"
            );
        });
    }
}

/// Returns the first field that has different values in the two headers. A missing field is null.
///
/// Their field `reward` is compared input by input, unless one of them is of a release that lacks it. Their
/// [`Readers`] may differ.
///
/// # Errors
/// If a header cannot be converted to JSON.
pub fn first_changed_field<T: Serialize>(current: &T, stored: &T) -> serde_json::Result<Option<ChangedField>> {
    let mut current = serde_json::to_value(current)?;
    let mut stored = serde_json::to_value(stored)?;
    let rewards = take_reward(&mut current)?.zip(take_reward(&mut stored)?);
    if rewards.is_some() {
        // they have the effective length, whether or not it was named
        stored["max_length"] = current["max_length"].clone();
    }

    // the field `fingerprint` shows if the weights are the same
    let to_value = |text: &str| text.parse().unwrap_or_else(|_| text.into());
    let input = rewards.as_ref().and_then(|(current, stored)| current.change_since(stored, |_| true));
    let of_reward = input.as_ref().map(|input| ChangedField {
        name: input.name.to_owned(),
        current: to_value(input.own),
        stored: to_value(input.other),
    });
    // a part changes that field too, which would tell less
    if input.is_some_and(|input| input.is_of_part()) {
        return Ok(of_reward);
    }

    // a field with its default may be left out of either header
    let names = [&stored, &current].into_iter().filter_map(Value::as_object).flat_map(Map::keys);
    let mut names = names.filter(|name| !Readers::FIELDS.contains(&name.as_str()));
    let Some(name) = names.find(|name| current[name] != stored[name]) else { return Ok(of_reward) };
    Ok(Some(ChangedField { name: name.clone(), current: current[name].clone(), stored: stored[name].clone() }))
}

fn take_reward(header: &mut Value) -> serde_json::Result<Option<RewardIdentity>> {
    serde_json::from_value(header.get_mut("reward").map(Value::take).unwrap_or_default())
}

/// Replaces a stored fingerprint with the `current` one, if it is among those that `earlier` releases gave to the same
/// weights. This lets a run continue after an upgrade.
pub fn upgrade_fingerprint(stored: &mut String, current: &str, earlier: &[String]) {
    if earlier.contains(stored) {
        tracing::warn!(
            "an older assay computed the existing scores: it may have compared only samples of the weights, and the \
             last bits of new ones may differ"
        );
        current.clone_into(stored);
    }
}
