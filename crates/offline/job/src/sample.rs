//! Rows that were downloaded from the status page. They record the options with which they were first scored.

use std::path::Path;
use std::sync::Once;

use conversation::PolicyFormat;
use records::{Row, Rows};
use reward::RewardOptions;
use serde::Deserialize;

/// The column `sample`.
#[derive(Deserialize)]
struct Sample {
    options: RewardOptions,
}

/// Returns true if the first row of a file is such a sample.
pub fn starts_with_sample(file: &Path) -> bool {
    let Some(Ok(Ok(row))) = Rows::open(file).ok().and_then(|mut rows| rows.next()) else { return false };
    row.json_text("sample").is_some_and(|sample| serde_json::from_str::<Sample>(sample).is_ok())
}

/// Warns once if a row was sampled from a call with options that this job lacks.
pub(crate) fn warn_of_other_options(row: &Row, options: &RewardOptions) {
    static WARNING: Once = Once::new();

    let Some(sample) = row.json_text("sample") else { return };
    let flags = missing_flags(sample, options).join(" ");
    if !flags.is_empty() {
        WARNING.call_once(|| tracing::warn!("the run scored these samples with {flags}: without that, scores differ"));
    }
}

/// Returns the flags that restore the options in the JSON of a column `sample`.
fn missing_flags(sample: &str, current: &RewardOptions) -> Vec<String> {
    let Ok(Sample { options: mut sampled }) = serde_json::from_str(sample) else { return Vec::new() };

    // a refusal changes no score
    sampled.messages.unread = None;
    sampled.messages.guesses = None;
    if !sampled.truncates() {
        sampled.max_length = None;
    }
    sampled.messages.reasoning.get_or_insert_default();

    let current = current.clone().or_built_in().entries();
    let mut differing = sampled.entries();
    differing.retain(|name, value| current.get(name) != Some(value) && value != "false");

    // the format of a named policy is a reference, which only a process that has learned it can read
    let mut flags = Vec::new();
    if let Some(modifiers) = sampled.messages.policy_format.and_then(PolicyFormat::modifiers_of_policy)
        && differing.remove("policy_format").is_some()
    {
        flags.push(format!("--policy 'MODEL{modifiers}' (MODEL is the folder or the name of the model in training)"));
    }
    differing.iter().rev().map(|(name, value)| to_flag(name, value)).chain(flags).collect()
}

fn to_flag(option: &str, value: &str) -> String {
    let name = option.replace("truncation", "truncate").replace('_', "-");
    match (option, value) {
        (_, "true") => format!("--{name}"),
        ("policy_format", _) => format!("--{name} '{value}'"),
        _ => format!("--{name} {value}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_of_a_sample_are_named_until_the_job_has_them() {
        let sample = r#"{"group": "1", "options": {"max_length": 64, "truncation": "left", "reasoning": "drop"}}"#;
        let flags = missing_flags(sample, &RewardOptions::default());
        assert_eq!(flags, ["--truncate left", "--reasoning drop", "--max-length 64"]);

        let Sample { options } = serde_json::from_str(sample).unwrap();
        assert!(missing_flags(sample, &options).is_empty());
        assert!(missing_flags("3", &options).is_empty(), "other data sets have a column of this name too");
    }
}
