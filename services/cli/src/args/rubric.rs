//! The flag that gives one rubric to all rows.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use conversation::RubricLines;
use judge::{Judge, Rubric};
use serde_json::Value;

/// The rubric of all rows.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct RubricArgs {
    /// Rubric for all rows, in place of their own; needs a judge
    ///
    /// One criterion, a list in JSON, or a file with either. Repeat the flag for several criteria.
    /// `{{ reference }}` in a criterion stands for that column of each row.
    #[arg(long, value_name = "TEXT|JSON|FILE", value_parser = |flag: &str| parse_rubric(flag).map_err(|error| format!("{error:#}")))]
    rubric: Vec<RubricFlag>,
}

/// One use of the flag.
#[derive(Debug, Clone)]
struct RubricFlag {
    /// The text or the path, as it was typed.
    argument: String,
    value: Value,
}

impl RubricArgs {
    /// Returns the JSON of the rubric, if there is one.
    pub(crate) fn json(&self) -> Option<String> {
        match &self.rubric[..] {
            [] => None,
            [rubric] => Some(rubric.value.to_string()),
            criteria => Some(criteria.iter().map(|flag| flag.value.clone()).collect::<Value>().to_string()),
        }
    }

    /// Refuses a rubric that would fail each row. Without the judge, which a gateway may have, only the JSON is checked.
    pub(crate) fn check(&self, judge: Option<&Judge>, lines: Option<RubricLines>) -> Result<()> {
        let Some(json) = self.json() else { return Ok(()) };
        let checked = match judge {
            Some(judge) => judge.check_rubric(&json, lines),
            None => Rubric::parse_json(&json).map(drop),
        };

        let flags: Vec<_> = self.rubric.iter().map(|flag| format!("--rubric {}", flag.argument)).collect();
        checked.context(flags.join(" "))
    }

    /// Refuses a rubric that the model would not read.
    pub(crate) fn check_model(&self, is_judge: bool) -> Result<()> {
        ensure!(
            is_judge || self.rubric.is_empty(),
            "--rubric needs a judge: use a language model with --judge default"
        );
        Ok(())
    }
}

fn parse_rubric(flag: &str) -> Result<RubricFlag> {
    // a mistyped path must not become a criterion
    let path = Path::new(flag);
    let has_extension = path.extension().is_some_and(|extension| !extension.is_empty());
    let is_path = !flag.contains([' ', '"']) && flag.is_ascii() && (has_extension || flag.contains('/'));
    let text = if is_path || path.is_file() {
        let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
        ensure!(!["yaml", "yml", "toml", "csv", "tsv"].contains(&extension), "the file must be JSON or plain text");
        fs::read_to_string(path).context("cannot read the file")?
    } else {
        flag.to_owned()
    };

    let text = text.trim_start_matches('\u{feff}').trim();
    ensure!(!["", "null"].contains(&text.trim_matches(['[', ']', '"', ' '])), "the rubric is empty");
    Ok(RubricFlag { argument: flag.to_owned(), value: serde_json::from_str(text).unwrap_or_else(|_| text.into()) })
}
