//! The TOML file of a judge: its fields, and the built-in judge that it extends.

use serde::{Deserialize, Serialize};

use crate::built_in::{BUILT_IN, built_in_text};
use crate::error::{Error, check_limit};
use crate::limits::MAX_RUBRIC_BYTES;
use crate::rubric::{CriterionEntry, CriterionKind};

/// The fields of a file. Those that it does not have are `None`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JudgeFile {
    extends: Option<String>,
    pub(crate) formula: Option<Formula>,
    pub(crate) min_mass: Option<f64>,
    pub(crate) strict_special_tokens: Option<bool>,
    #[serde(rename = "type")]
    pub(crate) default_kind: Option<CriterionKind>,
    pub(crate) criteria: Option<Vec<CriterionEntry>>,

    yes_no: Option<WordingSection>,
    choice: Option<WordingSection>,
    rating: Option<WordingSection>,
    pair: Option<WordingSection>,
}

/// The wording of one type of question, as the file has it.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WordingSection {
    pub(crate) system: Option<String>,
    #[serde(default)]
    pub(crate) conversation: bool,
    pub(crate) user: Option<String>,
    pub(crate) text: Option<String>,
    #[serde(default)]
    pub(crate) answer_start: String,
    pub(crate) labels: Vec<String>,
    #[serde(default)]
    pub(crate) value: ValueKind,
}

/// The way in which the values of the criteria make a reward.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Formula {
    /// The weighted sum, with choices and ratings scaled to 0..1, divided by the sum of the positive weights.
    #[default]
    Mean,
    /// The weighted sum.
    Sum,
}

/// The value of a question with two labels.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ValueKind {
    /// The probability of the first label among the two.
    #[default]
    Probability,
    /// The logit of the first label minus that of the second.
    Logit,
}

impl JudgeFile {
    /// Parses a file, and fills it in from the judge that it extends.
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        check_limit(text.len(), MAX_RUBRIC_BYTES, "bytes").map_err(|error| error.at("the file"))?;

        // an editor on Windows must not change the wording
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let file: Self = toml::from_str(&text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            let line = text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
            let is_misplaced =
                text.lines().nth(line - 1).is_some_and(sets_key_of_file) && has_section_before(&text, line);
            let advice = if is_misplaced { "; keys of the file go above its first [section]" } else { "" };
            Error::Syntax { line, message: format!("{}{advice}", error.message()) }
        })?;

        let Some(name) = &file.extends else { return Ok(file) };
        let base = built_in_text(name).ok_or_else(|| {
            Error::field("extends", format!("{name:?} is no built-in judge, there are: {}", BUILT_IN.join(", ")))
        })?;
        Ok(file.or(Self::parse(base)?))
    }

    /// Takes the fields and sections that are not set from `base`.
    fn or(self, base: Self) -> Self {
        Self {
            extends: None,
            formula: self.formula.or(base.formula),
            min_mass: self.min_mass.or(base.min_mass),
            strict_special_tokens: self.strict_special_tokens.or(base.strict_special_tokens),
            default_kind: self.default_kind.or(base.default_kind),
            criteria: self.criteria.or(base.criteria),
            yes_no: self.yes_no.or(base.yes_no),
            choice: self.choice.or(base.choice),
            rating: self.rating.or(base.rating),
            pair: self.pair.or(base.pair),
        }
    }

    pub(crate) fn section(&self, kind: CriterionKind) -> Option<&WordingSection> {
        match kind {
            CriterionKind::YesNo => self.yes_no.as_ref(),
            CriterionKind::Choice => self.choice.as_ref(),
            CriterionKind::Rating => self.rating.as_ref(),
            CriterionKind::Pair => self.pair.as_ref(),
        }
    }
}

/// True if a line sets one of the keys that belong to no section.
fn sets_key_of_file(line: &str) -> bool {
    let keys = ["extends", "formula", "min_mass", "strict_special_tokens", "type", "criteria"];
    line.split_once('=').is_some_and(|(key, _)| keys.contains(&key.trim()))
}

/// True if a section begins before the line with this number.
fn has_section_before(text: &str, line: usize) -> bool {
    text.lines().take(line).any(|earlier| earlier.starts_with('['))
}
