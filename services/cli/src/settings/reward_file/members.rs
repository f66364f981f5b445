//! Reads the tables `[parts.NAME]` and `[checks.NAME]`. One with a model becomes a reward of its own, `REWARD.NAME`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use conversation::{
    MessageOptions, RUBRIC_FIELD, SystemMessage, TRAINING_COLUMNS, Truncate, UnreadAction, standard_name,
};
use reward::{Check, FittedRange, LengthPenalty, Reward, RewardKind, RewardOptions, RewardPart, ScoreSource};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use toml::Spanned;

use super::model::{ModelKeys, ModelReward};
use crate::settings::file::{SpannedTable, line_of, read_table};

/// The tables of a reward file.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct MemberTables {
    pub(super) parts: NamedTables,
    pub(super) checks: NamedTables,
}

type NamedTables = BTreeMap<Spanned<String>, SpannedTable>;

/// The keys of a part.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct PartKeys {
    #[serde(flatten)]
    source: SourceKeys,
    /// `{ free = N, limit = M }`: a length penalty, in place of a model. It is 0 if the policy wrote at most N
    /// characters, and falls to -1 at M characters.
    length: Option<LengthPenalty>,
    /// The part contributes weight × (score − offset) / scale. The default is 1.
    weight: Option<f64>,
    /// Subtracted from the score. The default is 0.
    offset: f64,
    /// Divides the score. The default is 1.
    scale: Option<f64>,
    /// The part's usual scores, as `assay calibrate` writes them.
    range: Option<FittedRange>,
    /// The fingerprint that the part's model had in `assay calibrate`. The server warns if the model has another one.
    calibrated_for: Option<String>,
}

/// The keys of a check.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct CheckKeys {
    #[serde(flatten)]
    source: SourceKeys,
    /// The share of the groups that the check's model scores. The default is 0.1.
    share: Option<f64>,
}

/// A column, or a model with the options that may differ between models. The others decide how a text is read.
#[derive(Default, PartialEq, Deserialize, JsonSchema)]
#[serde(default)]
struct SourceKeys {
    /// The name of a number that the caller sends, such as a verifier's result, in place of a model.
    column: Option<String>,
    #[serde(flatten)]
    model: ModelKeys,
    /// Overrides `max_length` at the top of the file, for this model only.
    max_length: Option<usize>,
    /// Overrides `truncation` at the top of the file, for this model only.
    truncation: Option<Truncate>,
    /// Overrides `system_message` at the top of the file, for this model only.
    system_message: Option<SystemMessage>,
    /// Overrides `unread` at the top of the file, for this model only.
    unread: Option<UnreadAction>,
}

/// Reads the tables of one file.
pub(super) struct MemberReader<'a> {
    pub(super) path: &'a Path,
    pub(super) text: &'a str,
    /// The keys at the top, which hold for all models.
    pub(super) reward: &'a Reward,
}

const OPTIONS_ADVICE: &str = "options for all models belong above the first [section]";
const MAX_PARTS: usize = 16;
const MAX_CHECKS: usize = 8;
const DEFAULT_SHARE: f64 = 0.1;
const MAX_NAME_BYTES: usize = 64;

impl MemberReader<'_> {
    /// Returns the parts, and the rewards of those that are models.
    pub(super) fn read_parts(&self, tables: NamedTables) -> Result<(Vec<RewardPart>, Vec<ModelReward>)> {
        ensure!(tables.len() <= MAX_PARTS, "{}: expected at most {MAX_PARTS}", self.reward.place("parts"));

        let mut parts = Vec::new();
        let mut models = Vec::new();
        for (name, table) in tables {
            let (keys, member) = self.read_member(RewardKind::Part, &name, table)?;
            let PartKeys { source, length, weight, offset, scale, range, calibrated_for } = keys;
            let weight = weight.unwrap_or(1.0);
            let scale = scale.unwrap_or(1.0);
            for (key, number) in [("weight", weight), ("offset", offset), ("scale", scale)] {
                ensure!(number.is_finite(), "{}: expected a finite number", member.place(key));
            }
            ensure!(scale > 0.0, "{}: expected a number above 0", member.place("scale"));
            ensure!(
                range.is_none_or(FittedRange::is_valid),
                "{}: expected two finite numbers, the lower one first",
                member.place("range")
            );

            let source = match length {
                Some(penalty) => {
                    let place = member.place("length");
                    ensure!(
                        source == SourceKeys::default(),
                        "{place}: it reads no model or column: give it its own part; {OPTIONS_ADVICE}"
                    );
                    ensure!(penalty.free < penalty.limit, "{place}: limit must be above free");
                    ScoreSource::Length(penalty)
                }
                None => self.read_source(source, member, &mut models)?,
            };
            parts.push(RewardPart { name: name.into_inner(), source, weight, offset, scale, range, calibrated_for });
        }
        Ok((parts, models))
    }

    /// Returns the checks, and the rewards of those that are models.
    pub(super) fn read_checks(
        &self,
        tables: NamedTables,
        parts: &[RewardPart],
    ) -> Result<(Vec<Check>, Vec<ModelReward>)> {
        ensure!(tables.len() <= MAX_CHECKS, "{}: expected at most {MAX_CHECKS}", self.reward.place("checks"));

        let mut checks = Vec::new();
        let mut models = Vec::new();
        for (name, table) in tables {
            let (CheckKeys { source, share }, member) = self.read_member(RewardKind::Check, &name, table)?;
            let name = name.into_inner();
            let is_taken = parts.iter().any(|part| part.name == name);
            ensure!(!is_taken, "{}: {name} is also a part: rename the check", self.reward.place("checks"));

            let place = member.place("share");
            ensure!(
                share.is_none() || source.column.is_none(),
                "{place}: all numbers of a column count: remove this line"
            );
            let share = share.unwrap_or(DEFAULT_SHARE);
            ensure!(share > 0.0 && share <= 1.0, "{place}: expected a number above 0 and at most 1");
            let source = self.read_source(source, member, &mut models)?;
            let model = models.last().filter(|_| source == ScoreSource::Model).map(|last| last.model_name.clone());
            checks.push(Check { name, source, model, share });
        }
        Ok((checks, models))
    }

    /// Returns the keys of a table, and a reward with its name and its lines.
    fn read_member<T: DeserializeOwned + JsonSchema>(
        &self,
        kind: RewardKind,
        name: &Spanned<String>,
        table: SpannedTable,
    ) -> Result<(T, Reward)> {
        let section = if kind == RewardKind::Part { "parts" } else { "checks" };
        let line = line_of(self.text, name);
        let name = name.get_ref();
        let is_plain = name.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-".contains(letter));
        if !is_plain || !(1..=MAX_NAME_BYTES).contains(&name.len()) {
            let path = self.path.display();
            bail!(
                "{path}:{line}: {section}.{name}: expected a name of at most {MAX_NAME_BYTES} letters, digits, _ and -"
            );
        }

        let (keys, mut file) = read_table(self.path, self.text, &format!("{section}.{name}."), table)?;
        file.lines.entry("model".to_owned()).or_insert(line);
        for (key, line) in self.reward.file.iter().flat_map(|top| top.lines.clone()) {
            file.lines.entry(key).or_insert(line);
        }

        let name = self.reward.member_name(name);
        Ok((keys, Reward { name, kind, file: Some(file), ..self.reward.clone() }))
    }

    /// Returns a column, or a model, whose reward it adds to `models`.
    fn read_source(&self, mut keys: SourceKeys, member: Reward, models: &mut Vec<ModelReward>) -> Result<ScoreSource> {
        if let Some(column) = keys.column.take() {
            let place = member.place("column");
            ensure!(
                keys == SourceKeys::default(),
                "{place}: a column has no model or options: remove those; {OPTIONS_ADVICE}"
            );
            check_column_name(&column, &place)?;
            return Ok(ScoreSource::Column(column));
        }
        ensure!(!keys.model.is_empty(), "{}: it is missing: name a model, or a column", member.place("model"));

        let SourceKeys { model, max_length, truncation, system_message, unread, .. } = keys;
        let mut model = model.resolve(member, self.path.parent().unwrap_or(self.path))?;
        let top = &self.reward.options;
        model.reward.options = RewardOptions {
            max_length: max_length.or(top.max_length),
            truncation: truncation.or(top.truncation),
            messages: MessageOptions {
                system_message: system_message.or(top.messages.system_message),
                unread: unread.or(top.messages.unread),
                rubric_lines: if model.reward.judge.is_some() { top.messages.rubric_lines } else { None },
                ..top.messages
            },
            missing: top.missing,
            ..RewardOptions::default()
        };

        models.push(model);
        Ok(ScoreSource::Model)
    }
}

/// Refuses a name under which the caller's numbers would not survive scoring and selection.
fn check_column_name(column: &str, place: &str) -> Result<()> {
    ensure!(!column.is_empty(), "{place}: expected the name of a column with numbers");

    let is_plain = !column.contains(',') && column == column.trim();
    ensure!(is_plain, "{place}: expected one name, without commas or spaces around it");

    let is_taken = job::is_reserved_name(column)
        || TRAINING_COLUMNS.contains(&column)
        || standard_name(column) == Some(RUBRIC_FIELD);
    ensure!(!is_taken, "{place}: {column} has another meaning in scored or selected rows: rename the numbers");
    Ok(())
}
