//! Finds the conversations whose scores a replica or an engine must reproduce, and turns them into token ids.
//!
//! They come from the first of:
//! 1. the file of the settings
//! 2. `known_answers.jsonl` beside the weights
//! 3. the model card, for the models that are known by name. At a replica, these cause only a warning.

use std::path::{Path, PathBuf};

use architecture::Output;
use checkpoint::CheckpointSource;
use conversation::{ColumnNames, Conversations, JsonRow, Record as _};
use model::ADAPTER_ID_BASE;
use prompt::{Encoder, Options};
use protocol::KnownAnswer;
use serde_json::Value;

use crate::error::{Error, Result};
use crate::open::OpenModel;
use crate::text;
use crate::variant::Variant;

/// Reads rows with known answers for one model.
pub(crate) struct AnswerReader {
    pub(crate) encoder: Encoder,
    /// Maximum number of tokens of a conversation.
    pub(crate) max_length: usize,
}

/// The file with known answers in the folder of a model or an adapter.
pub const ANSWERS_FILE: &str = "known_answers.jsonl";
/// Default of the largest difference from a known score. It leaves room for bf16, on both sides.
const DEFAULT_TOLERANCE: f32 = 0.5;

/// The prompt and the two responses of Skywork's model cards.
const MODEL_CARD_ROW: &str = include_str!("known_answers/model-card.jsonl");
/// The names of models, and the scores of the two responses on their cards.
const MODEL_CARD_SCORES: [(&str, [f32; 2]); 2] =
    [("Skywork-Reward-Gemma-2-27B-v0.2", [0.5625, -8.5]), ("Skywork-Reward-Llama-3.1-8B-v0.2", [13.6875, -9.1875])];

/// Returns the known answers for steps of `step_tokens` tokens. `file` is that of the settings.
///
/// # Errors
/// If a row is invalid, with its file and line.
pub(crate) fn known_answers(model: &OpenModel, file: Option<&Path>, step_tokens: usize) -> Result<Vec<KnownAnswer>> {
    let variant = model.default_variant();
    if let Some(file) = file {
        if variant.config.output != Output::Score || model.lacks_head() {
            return Err(Error::in_file(file, "known answers are scores, and the model is served without a head"));
        }
        return AnswerReader::new(variant, step_tokens)?.read_file(file);
    }

    if model.lacks_head() {
        return Ok(Vec::new());
    }
    if let Some(file) = own_answers_file(model, variant) {
        return AnswerReader::new(variant, step_tokens)?.read_file(&file);
    }
    if has_own_scores(model)
        && variant.adapter.is_none()
        && let Some(scores) = model_card_scores(source_path(&model.base.source))
    {
        return Ok(AnswerReader::new(variant, step_tokens)?.read_model_card(scores));
    }
    Ok(Vec::new())
}

/// Returns the known answers in the folders of the named adapters. They hold for the base of the settings only.
///
/// # Errors
/// If a row is invalid, with its file and line.
pub(crate) fn known_answers_of_adapters(model: &OpenModel, step_tokens: usize) -> Result<Vec<KnownAnswer>> {
    let mut answers = Vec::new();
    for (adapter_id, (_, variant)) in (ADAPTER_ID_BASE + 1..).zip(model.named_variants()) {
        let Some(file) = own_answers_file(model, variant) else { continue };
        for answer in AnswerReader::new(variant, step_tokens)?.read_file(&file)? {
            answers.push(KnownAnswer { ids: [&[adapter_id], &*answer.ids].concat().into(), ..answer });
        }
    }
    Ok(answers)
}

/// Returns true unless the settings change the scores that the model's files give.
fn has_own_scores(model: &OpenModel) -> bool {
    model.spec.readout.output == Output::Score && !model.spec.changes_scores()
}

/// Returns the file beside the weights, if it applies. With an adapter, that of the base does not count.
fn own_answers_file(model: &OpenModel, variant: &Variant) -> Option<PathBuf> {
    let checkpoint = &variant.checkpoint;
    let config = checkpoint.adapter.as_ref().map_or(&checkpoint.config, |adapter| &adapter.config);
    let file = Some(config.with_file_name(ANSWERS_FILE)).filter(|file| file.exists())?;

    if !has_own_scores(model) && variant.config.output == Output::Score {
        tracing::warn!("{}: not checked, because the settings choose a template, a head or a rule", file.display());
    }
    has_own_scores(model).then_some(file)
}

fn source_path(source: &CheckpointSource) -> &Path {
    match source {
        CheckpointSource::Directory(folder) => folder,
        CheckpointSource::Hub { repo, .. } => Path::new(repo),
    }
}

/// Returns the scores on the model card, if a repository or a folder has the name of a known model.
pub(crate) fn model_card_scores(path: &Path) -> Option<[f32; 2]> {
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

    pub(crate) fn read_file(&self, file: &Path) -> Result<Vec<KnownAnswer>> {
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
            let place = format!("{}:{number}", file.display());
            let read = JsonRow::parse(line).and_then(|row| self.read_row(&row, &expected_scores(&row)?, &place));
            answers.extend(read.map_err(|problem| Error::Files { place, problem })?);
        }

        if answers.is_empty() {
            return Err(Error::in_file(file, "the file has no known answers: add a row, or remove it"));
        }
        Ok(answers)
    }

    pub(crate) fn read_model_card(&self, scores: [f32; 2]) -> Vec<KnownAnswer> {
        let row = JsonRow::parse(MODEL_CARD_ROW.as_bytes());
        match row.and_then(|row| self.read_row(&row, &scores, "the example of the model card")) {
            Ok(answers) => answers.into_iter().map(|answer| KnownAnswer { is_required: false, ..answer }).collect(),
            Err(problem) => {
                tracing::warn!("the example of the model card is not checked: {problem}");
                Vec::new()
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
            let place = if scores.len() > 1 { format!("{place}, response {number}") } else { place.to_owned() };
            answers.push(KnownAnswer { place, ids, score, tolerance, is_required: true });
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

fn tolerance(row: &JsonRow<'_>) -> Result<f32, String> {
    // a misspelled column would leave the wide default in force
    if let Some(name) = row.columns().find(|name| *name != "tolerance" && name.to_lowercase().starts_with("tol")) {
        return Err(format!("{name}: the column is called tolerance"));
    }

    let Some(value) = column(row, "tolerance") else { return Ok(DEFAULT_TOLERANCE) };
    let tolerance = finite_number(&value).filter(|tolerance| *tolerance >= 0.0);
    tolerance.ok_or_else(|| "tolerance: must be a number from 0, such as 0.1".to_owned())
}

/// Returns the value of a column; null if it is no valid JSON, such as NaN.
fn column(row: &JsonRow<'_>, name: &str) -> Option<Value> {
    row.json_text(name).map(|json| serde_json::from_str(json).unwrap_or_default())
}

fn finite_number(value: &Value) -> Option<f32> {
    value.as_f64().map(|number| number as f32).filter(|number| number.is_finite())
}
