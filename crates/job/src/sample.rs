//! Rows that were downloaded from the status page. They record the options with which they were first scored.

use std::sync::Once;

use conversation::{MessageOptions, Reasoning, RubricLines, SystemMessage};
use proto::v1;
use records::Row;
use serde::Deserialize;

/// The column `sample`.
#[derive(Deserialize)]
struct Sample {
    options: SampleOptions,
}

#[derive(Deserialize)]
struct SampleOptions {
    max_length: Option<u32>,
    truncation: Option<String>,
    #[serde(flatten)]
    messages: MessageOptions,
}

/// Warns once if a row was sampled from a call with options that this job lacks.
pub(crate) fn warn_of_other_options(row: &Row, options: &v1::Options) {
    static WARNING: Once = Once::new();

    let Some(sample) = row.json_text("sample") else { return };
    let flags = missing_flags(sample, options).join(" ");
    if !flags.is_empty() {
        WARNING.call_once(|| tracing::warn!("the run scored these samples with {flags}: without that, scores differ"));
    }
}

/// Returns the flags that restore the options in the JSON of a column `sample`.
fn missing_flags(sample: &str, current: &v1::Options) -> Vec<String> {
    let Ok(Sample { options: sampled }) = serde_json::from_str(sample) else { return Vec::new() };

    let mut flags = Vec::new();
    if let Some(side) = sampled.truncation {
        if !current.truncation().as_str_name().ends_with(&side.to_uppercase()) {
            flags.push(format!("--truncate {side}"));
        }
        if let Some(length) = sampled.max_length
            && length != current.max_length
        {
            flags.push(format!("--max-length {length}"));
        }
    }
    if sampled.messages.strict_special_tokens && !current.strict_special_tokens {
        flags.push("--strict-special-tokens".to_owned());
    }
    if let Some(format) = sampled.messages.policy_format
        && format.to_string() != current.policy_format
    {
        flags.push(format!("--policy-format '{format}'"));
    }
    match (sampled.messages.rubric_lines, current.rubric_lines()) {
        (None, _)
        | (Some(RubricLines::Criteria), v1::RubricLines::Criteria)
        | (Some(RubricLines::Text), v1::RubricLines::Text) => {}
        (Some(RubricLines::Criteria), _) => flags.push("--rubric-lines criteria".to_owned()),
        (Some(RubricLines::Text), _) => flags.push("--rubric-lines text".to_owned()),
    }

    match (sampled.messages.reasoning.unwrap_or_default(), current.reasoning()) {
        (Reasoning::Keep, v1::Reasoning::Drop) => flags.push("--reasoning keep".to_owned()),
        (Reasoning::Keep, _) | (Reasoning::Drop, v1::Reasoning::Drop) => {}
        (Reasoning::Drop, _) => flags.push("--reasoning drop".to_owned()),
    }
    match (sampled.messages.system_message.unwrap_or_default(), current.system_message()) {
        (SystemMessage::Refuse, _)
        | (SystemMessage::Join, v1::SystemMessage::Join)
        | (SystemMessage::Drop, v1::SystemMessage::Drop) => {}
        (SystemMessage::Join, _) => flags.push("--system-message join".to_owned()),
        (SystemMessage::Drop, _) => flags.push("--system-message drop".to_owned()),
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_of_a_sample_are_named_until_the_job_has_them() {
        let sample = r#"{"group": "1", "options": {"max_length": 64, "truncation": "left", "reasoning": "drop"}}"#;
        let mut options = v1::Options::default();
        assert_eq!(missing_flags(sample, &options), ["--truncate left", "--max-length 64", "--reasoning drop"]);

        options.max_length = 64;
        options.set_truncation(v1::Truncation::Left);
        options.set_reasoning(v1::Reasoning::Drop);
        assert!(missing_flags(sample, &options).is_empty());
        assert!(missing_flags("3", &options).is_empty(), "other data sets have a column of this name too");
    }
}
