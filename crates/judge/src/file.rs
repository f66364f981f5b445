//! The TOML file of a judge: its fields, the built-in judge that it extends, and the sentences that it quotes.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::built_in::{BUILT_IN, built_in_text};
use crate::critique::CritiqueSection;
use crate::error::{Error, check_limit};
use crate::limits::MAX_RUBRIC_BYTES;
use crate::quotes::{Publication, fill_quotes, has_quotes};
use crate::rubric::{CriterionKind, RubricFormat};

/// The fields of a judge's file. Those that it does not have are `None`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JudgeFile {
    /// A built-in judge to start from. Each key and each whole section of this file replaces that judge's.
    extends: Option<String>,
    /// The way in which the criteria make the reward: `mean` (the default) or `sum`.
    pub(crate) formula: Option<Formula>,
    /// The least total probability that the judge must give its labels. Below it, a response has no score. The default
    /// is 0.2.
    pub(crate) min_mass: Option<f64>,
    /// `true` by default: special tokens in judged texts and in criteria stay plain text.
    pub(crate) strict_special_tokens: Option<bool>,
    /// The type of criteria that name none. By default it is the first of `yes_no`, `choice`, `rating` and `pair` that
    /// has a section.
    #[serde(rename = "type")]
    pub(crate) default_kind: Option<CriterionKind>,
    /// The rubric for rows that bring none.
    criteria: Option<Vec<toml::Value>>,
    /// A section that says how to read the rubrics of rows.
    pub(crate) rubric: Option<RubricFormat>,
    /// `all` (the default) compares every two responses. `circle` compares each response only with the one before and
    /// the one after it.
    pub(crate) pairs: Option<Pairing>,
    /// A section that makes the judge write a critique before its verdict. It needs an engine.
    pub(crate) reasoning: Option<CritiqueSection>,

    /// A section for a prompt that Assay may not ship. The file then has only hashes of the prompt's lines, and this
    /// section says where to download them.
    published: Option<Publication>,
    /// Local copies of the files in `published`, relative to this file.
    #[serde(default)]
    pub quote_from: Vec<PathBuf>,

    /// The prompt template for criteria that are answered with yes or no. Without a type's section, its criteria are
    /// refused.
    yes_no: Option<WordingSection>,
    /// The prompt template for criteria with options.
    choice: Option<WordingSection>,
    /// The prompt template for criteria with levels.
    rating: Option<WordingSection>,
    /// The prompt template for criteria that compare two responses.
    pair: Option<WordingSection>,
}

/// The wording of one type of question, as the file has it.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WordingSection {
    /// A system message. It joins the user's message if the chat template refuses it.
    pub(crate) system: Option<String>,
    /// If `true`, the judge gets the judged conversation as real chat turns. The message `user` follows them, and is
    /// optional.
    #[serde(default)]
    pub(crate) conversation: bool,
    /// The user's message, in Jinja. The model's chat template renders it, with the generation prompt and with thinking
    /// switched off.
    pub(crate) user: Option<String>,
    /// The whole input, in Jinja. It replaces `system`, `conversation`, `user` and the chat template. Only here can a
    /// prompt template have special tokens.
    pub(crate) text: Option<String>,
    /// The start of the answer, before the label. It is tokenized separately, as the model would have written it.
    #[serde(default)]
    pub(crate) answer_start: String,
    /// The possible answers: two for `yes_no` and `pair`, and enough for the options or levels otherwise. Each label
    /// must add exactly one token when it is appended to the prompt.
    pub(crate) labels: Vec<String>,
    /// `probability` (the default), or `logit` for the difference between the logits of two labels.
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

/// The pairs of a group that are compared, each in both orders.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Pairing {
    /// Each response with each other one.
    #[default]
    All,
    /// Each response with the next one, and the last with the first.
    Circle,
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
    ///
    /// # Errors
    /// If it is not TOML, has an unknown key, or extends an unknown judge.
    pub fn parse(text: &str) -> Result<Self, Error> {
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
        // a fact of the makers' wording does not hold for one that replaces it
        let has_own_wording = CriterionKind::ALL.into_iter().any(|kind| self.section(kind).is_some());
        let inherited = base.published.map(|published| Publication {
            last_exchange: published.last_exchange && !has_own_wording,
            fixed_scale: published.fixed_scale && self.rating.is_none(),
            ..published
        });

        Self {
            extends: None,
            formula: self.formula.or(base.formula),
            min_mass: self.min_mass.or(base.min_mass),
            strict_special_tokens: self.strict_special_tokens.or(base.strict_special_tokens),
            default_kind: self.default_kind.or(base.default_kind),
            criteria: self.criteria.or(base.criteria),
            rubric: self.rubric.or(base.rubric),
            pairs: self.pairs.or(base.pairs),
            reasoning: match (self.reasoning, base.reasoning) {
                (Some(own), Some(base)) => Some(own.or(base)),
                (own, base) => own.or(base),
            },
            published: self.published.or(inherited),
            quote_from: self.quote_from,
            yes_no: self.yes_no.or(base.yes_no),
            choice: self.choice.or(base.choice),
            rating: self.rating.or(base.rating),
            pair: self.pair.or(base.pair),
        }
    }

    /// Returns the origin of the quotes that are not filled in yet, if there are any.
    pub fn missing_quotes(&self) -> Option<&Publication> {
        let published = self.published.as_ref()?;
        let sections = CriterionKind::ALL.into_iter().filter_map(|kind| self.section(kind));
        let wordings = sections.flat_map(|section| [&section.system, &section.user, &section.text]).flatten();
        let criteria =
            self.criteria.iter().flatten().filter_map(|criterion| criterion.get("text").unwrap_or(criterion).as_str());
        wordings.map(String::as_str).chain(criteria).any(has_quotes).then_some(published)
    }

    /// Fills in the quotes that are in the text of a published file.
    pub fn fill_quotes(&mut self, published: &str) {
        for section in [&mut self.yes_no, &mut self.choice, &mut self.rating, &mut self.pair].into_iter().flatten() {
            for text in [&mut section.system, &mut section.user, &mut section.text].into_iter().flatten() {
                fill_quotes(text, published);
            }
        }
        for criterion in self.criteria.iter_mut().flatten() {
            let text = if criterion.is_table() { criterion.get_mut("text") } else { Some(criterion) };
            if let Some(toml::Value::String(text)) = text {
                fill_quotes(text, published);
            }
        }
    }

    /// True if the judge writes a critique before its label.
    pub fn reasons(&self) -> bool {
        self.reasoning.is_some()
    }

    /// True if a rating must use exactly the labels of its wording.
    pub(crate) fn has_fixed_scale(&self) -> bool {
        self.published.as_ref().is_some_and(|published| published.fixed_scale)
    }

    /// True if the judge reads only the last question and its response.
    pub(crate) fn reads_last_exchange(&self) -> bool {
        self.published.as_ref().is_some_and(|published| published.last_exchange)
    }

    /// Returns the criteria as a row would have them.
    pub(crate) fn criteria(&self) -> Value {
        self.criteria.iter().flatten().map(to_json).collect()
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

/// Converts a value. `nan` and `inf` become strings: serde would make them null, and so a weight the default.
fn to_json(value: &toml::Value) -> Value {
    match value {
        toml::Value::String(text) => text.as_str().into(),
        toml::Value::Integer(number) => (*number).into(),
        toml::Value::Float(number) if number.is_finite() => (*number).into(),
        toml::Value::Float(number) => number.to_string().into(),
        toml::Value::Boolean(flag) => (*flag).into(),
        toml::Value::Datetime(time) => time.to_string().into(),
        toml::Value::Array(values) => values.iter().map(to_json).collect(),
        toml::Value::Table(table) => table.iter().map(|(key, value)| (key.as_str(), to_json(value))).collect(),
    }
}

/// True if a line sets one of the keys that belong to no section.
fn sets_key_of_file(line: &str) -> bool {
    let keys = [
        "extends", "formula", "min_mass", "strict_special_tokens", "type", "criteria", "rubric", "pairs", "quote_from",
    ];
    line.split_once(['=', '.']).is_some_and(|(key, _)| keys.contains(&key.trim()))
}

/// True if a section begins before the line with this number.
fn has_section_before(text: &str, line: usize) -> bool {
    text.lines().take(line).any(|earlier| earlier.starts_with('['))
}
