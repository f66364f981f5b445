//! Finds the conversations whose scores a replica or an engine must reproduce, and turns them into token ids.

use std::path::{Path, PathBuf};

use architecture::Output;
use checkpoint::CheckpointSource;
use conversation::{ColumnNames, Conversations, JsonRow, Record as _};
use model::ADAPTER_ID_BASE;
use prompt::{Encoder, Options};
use protocol::{KnownAnswer, KnownAnswers};
use serde_json::Value;

use crate::error::{Error, Result};
use crate::open::OpenModel;
use crate::spec::ModelSpec;
use crate::text;
use crate::variant::Variant;

/// The origin of a model's known answers. The first one that exists applies.
pub(crate) enum AnswerSource {
    /// The file of the settings, or else [`ANSWERS_FILE`] beside the weights.
    File(PathBuf),
    /// The scores on the card of a model that is known by its name.
    ModelCard([f32; 2]),
}

/// Reads rows with known answers for one model.
pub(crate) struct AnswerReader {
    pub(crate) encoder: Encoder,
    /// Maximum number of tokens of a conversation.
    pub(crate) max_length: usize,
}

/// The file with known answers in the folder of a model or an adapter.
pub const ANSWERS_FILE: &str = "known_answers.jsonl";

/// The prompt and the two responses of Skywork's model cards.
const MODEL_CARD_ROW: &str = include_str!("known_answers/model-card.jsonl");
/// The names of models, and the scores of the two responses on their cards.
const MODEL_CARD_SCORES: [(&str, [f32; 2]); 2] =
    [("Skywork-Reward-Gemma-2-27B-v0.2", [0.5625, -8.5]), ("Skywork-Reward-Llama-3.1-8B-v0.2", [13.6875, -9.1875])];

/// Returns the known answers for steps of `step_tokens` tokens. `file` is that of the settings.
///
/// # Errors
/// If a row is invalid, with its file and line.
pub(crate) fn known_answers(
    model: &OpenModel,
    file: Option<&Path>,
    step_tokens: usize,
) -> Result<Option<KnownAnswers>> {
    let variant = model.default_variant();
    let source = match file {
        Some(file) if !has_scores(model, variant) => {
            return Err(Error::in_file(file, "known answers are scores, and the model is served without a head"));
        }
        Some(file) => Some(AnswerSource::File(file.to_owned())),
        None => AnswerSource::of_variant(model, variant),
    };
    source.map_or(Ok(None), |source| AnswerReader::new(variant, step_tokens)?.read(&source))
}

/// Returns the known answers in the folders of the named adapters. They hold for the base of the settings only.
///
/// # Errors
/// If a row is invalid, with its file and line.
pub(crate) fn known_answers_of_adapters(model: &OpenModel, step_tokens: usize) -> Result<Vec<KnownAnswers>> {
    let mut files = Vec::new();
    for (adapter_id, (_, variant)) in (ADAPTER_ID_BASE + 1..).zip(model.named_variants()) {
        let Some(source) = AnswerSource::of_variant(model, variant) else { continue };
        let Some(mut known) = AnswerReader::new(variant, step_tokens)?.read(&source)? else { continue };
        for answer in &mut known.answers {
            answer.ids = [&[adapter_id], &*answer.ids].concat().into();
        }
        files.push(known);
    }
    Ok(files)
}

fn has_scores(model: &OpenModel, variant: &Variant) -> bool {
    variant.config.output == Output::Score && (variant.name().is_some() || !model.lacks_head())
}

// === impl AnswerSource ===

impl AnswerSource {
    /// Finds the answers that come with the weights in `folder`. `name` is that of a model which may have a card.
    pub(crate) fn of_weights(spec: &ModelSpec, folder: &Path, name: Option<&Path>) -> Option<Self> {
        let file = folder.join(ANSWERS_FILE);
        match (file.exists(), spec.changes_scores()) {
            (true, false) => Some(Self::File(file)),
            (false, false) => model_card_scores(name?).map(Self::ModelCard),
            (true, true) => {
                tracing::warn!(
                    "{}: not checked, because the settings choose a template, a head or a rule",
                    file.display()
                );
                None
            }
            (false, true) => None,
        }
    }

    /// With an adapter, the answers of the base do not count.
    fn of_variant(model: &OpenModel, variant: &Variant) -> Option<Self> {
        if !has_scores(model, variant) || model.spec.readout.output != Output::Score {
            return None;
        }
        let (config, name) = match &variant.checkpoint.adapter {
            Some(adapter) => (&adapter.config, None),
            None => (&variant.checkpoint.config, Some(source_path(&model.base.source))),
        };
        Self::of_weights(&model.spec, config.parent()?, name)
    }
}

fn source_path(source: &CheckpointSource) -> &Path {
    match source {
        CheckpointSource::Directory(folder) => folder,
        CheckpointSource::Hub { repo, .. } => Path::new(repo),
    }
}

/// Returns the scores on the model card, if a repository or a folder has the name of a known model.
fn model_card_scores(path: &Path) -> Option<[f32; 2]> {
    // the hub's cache has the folders models--OWNER--NAME/snapshots/COMMIT
    let is_snapshot = path.parent().is_some_and(|parent| parent.ends_with("snapshots"));
    let folder = path.ancestors().nth(if is_snapshot { 2 } else { 0 })?.file_name()?.to_str()?;
    let name = folder.rsplit("--").next()?;

    let (_, scores) = MODEL_CARD_SCORES.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
    Some(scores)
}

// === impl AnswerReader ===

impl AnswerReader {
    fn new(variant: &Variant, step_tokens: usize) -> Result<Self> {
        Ok(Self { encoder: variant.build_encoder()?, max_length: step_tokens.min(variant.config.max_positions) })
    }

    /// Returns None if the example of a model card cannot be encoded.
    pub(crate) fn read(&self, source: &AnswerSource) -> Result<Option<KnownAnswers>> {
        match source {
            AnswerSource::File(file) => self.read_file(file).map(Some),
            AnswerSource::ModelCard(scores) => Ok(self.read_model_card(*scores)),
        }
    }

    fn read_file(&self, file: &Path) -> Result<KnownAnswers> {
        if self.encoder.compares_responses() {
            let problem = "known answers are scores of single conversations, and the model only compares responses";
            return Err(Error::in_file(file, problem));
        }

        let bytes = text::read(file)?;
        if std::str::from_utf8(&bytes).is_err() {
            return Err(Error::in_file(file, "is not UTF-8: save it as JSON Lines in UTF-8, without compression"));
        }
        let lines = (1..).zip(bytes.split(|byte| *byte == b'\n'));

        let mut answers = Vec::new();
        for (number, line) in lines.filter(|(_, line)| !line.trim_ascii().is_empty()) {
            let place = format!("line {number}");
            let read = JsonRow::parse(line).and_then(|row| self.read_row(&row, &expected_scores(&row)?, &place));
            answers.extend(
                read.map_err(|problem| Error::Files { place: format!("{}:{number}", file.display()), problem })?,
            );
        }

        if answers.is_empty() {
            return Err(Error::in_file(file, "the file has no known answers: add a row, or remove it"));
        }
        Ok(KnownAnswers { file: Some(file.display().to_string()), answers, allowed_misses: 0 })
    }

    fn read_model_card(&self, scores: [f32; 2]) -> Option<KnownAnswers> {
        let row = JsonRow::parse(MODEL_CARD_ROW.as_bytes());
        match row.and_then(|row| self.read_row(&row, &scores, "its example")) {
            Ok(answers) => Some(KnownAnswers { file: None, answers, allowed_misses: 0 }),
            Err(problem) => {
                tracing::warn!("the example of the model card is not checked: {problem}");
                None
            }
        }
    }

    fn read_row(&self, row: &JsonRow<'_>, scores: &[f32], place: &str) -> Result<Vec<KnownAnswer>, String> {
        let Conversations { failures, inputs, .. } = Conversations::from_row(row, &ColumnNames::default());
        if let Some(failure) = failures.iter().flatten().next() {
            let advice = if row.json_text("scores").is_some() { "; run `assay score` with --with-input" } else { "" };
            return Err(format!("{failure}{advice}"));
        }
        if failures.len() != scores.len() {
            return Err(format!("expected: has {} scores for {} conversations", scores.len(), failures.len()));
        }

        let tolerance = tolerance(row)?;
        let options = Options { max_length: Some(self.max_length), ..Options::default() };
        let conversations = inputs.iter().flat_map(|input| self.encoder.encode(input, &options).items);

        let mut answers = Vec::new();
        for (number, (conversation, &score)) in (1..).zip(conversations.zip(scores)) {
            let ids = conversation.map_err(|error| error.to_string())?.ids;
            let ids = self.encoder.pooling().ids_to_read(&ids).into();
            let place = if scores.len() > 1 { format!("response {number} of {place}") } else { place.to_owned() };
            answers.push(KnownAnswer { place, ids, score, tolerance });
        }
        Ok(answers)
    }
}

/// Reads the column `expected`: a score, or a list with one for each conversation. `assay score` calls it `scores`.
fn expected_scores(row: &JsonRow<'_>) -> Result<Vec<f32>, String> {
    let is_scored = row.json_text("expected").is_none() && row.json_text("scores").is_some();
    let scores = match column(row, if is_scored { "scores" } else { "expected" }) {
        Some(Value::Array(scores)) => scores.iter().map(finite_number).collect(),
        Some(score) => finite_number(&score).map(|score| vec![score]),
        None => None,
    };

    let problem = if is_scored {
        "scores: a conversation has no score: remove this row"
    } else {
        "expected: must be the known score, or a list with one for each response"
    };
    scores.ok_or_else(|| problem.to_owned())
}

fn tolerance(row: &JsonRow<'_>) -> Result<Option<f32>, String> {
    // a misspelled column would leave the wide default in force
    if let Some(name) = row.columns().find(|name| *name != "tolerance" && name.to_lowercase().starts_with("tol")) {
        return Err(format!("{name}: the column is called tolerance"));
    }

    let Some(value) = column(row, "tolerance") else { return Ok(None) };
    let tolerance = finite_number(&value).filter(|tolerance| *tolerance >= 0.0);
    tolerance.map(Some).ok_or_else(|| "tolerance: must be a number from 0, such as 0.1".to_owned())
}

/// Returns the value of a column; null if it is no valid JSON, such as NaN.
fn column(row: &JsonRow<'_>, name: &str) -> Option<Value> {
    row.json_text(name).map(|json| serde_json::from_str(json).unwrap_or_default())
}

fn finite_number(value: &Value) -> Option<f32> {
    value.as_f64().map(|number| number as f32).filter(|number| number.is_finite())
}
