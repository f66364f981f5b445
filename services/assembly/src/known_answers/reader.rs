//! Turns the rows of known answers into token ids.

use std::path::Path;

use conversation::{ColumnNames, Conversations, JsonRow, Record as _};
use prompt::{Encoder, Layout, Options};
use protocol::{KnownAnswer, KnownAnswers};
use reward::Reward;
use serde_json::Value;

use super::AnswerSource;
use crate::error::{Error, Result};
use crate::text;

/// Reads rows with known answers for one model.
pub(crate) struct AnswerReader {
    pub(super) encoder: Encoder,
    /// Maximum number of tokens of a conversation.
    pub(super) max_length: usize,
    /// The id that chooses a named adapter.
    pub(super) adapter_id: Option<u32>,
    /// The reward whose scores the rows have.
    pub(super) reward: Reward,
    /// True to read the rows of `assay score` as readers up to 6 did: a response's markers act, and no step is added.
    pub(crate) is_literal: bool,
}

/// The prompt and the two responses of Skywork's model cards.
const MODEL_CARD_ROW: &str = include_str!("model-card.jsonl");

impl AnswerReader {
    /// Creates a reader for the scores of a model itself.
    pub(crate) fn new(encoder: Encoder, max_length: usize) -> Self {
        Self { encoder, max_length, adapter_id: None, reward: Reward::default(), is_literal: false }
    }

    /// Returns None if the example of a model card cannot be encoded.
    pub(crate) fn read(&self, source: &AnswerSource) -> Result<Option<KnownAnswers>> {
        match source {
            AnswerSource::File(file) => self.read_file(file).map(Some),
            AnswerSource::ModelCard(card) => Ok(self.read_model_card(card.scores)),
        }
    }

    pub(super) fn read_file(&self, file: &Path) -> Result<KnownAnswers> {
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
            let read = JsonRow::parse(line).and_then(|row| self.read_row(&row, &self.raw_scores(&row)?, &place));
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
        match row.and_then(|row| self.read_row(&row, &scores.map(Some), "its example")) {
            Ok(answers) => Some(KnownAnswers { file: None, answers, allowed_misses: 0 }),
            Err(problem) => {
                tracing::warn!("the example of the model card is not checked: {problem}");
                None
            }
        }
    }

    /// Returns the scores that the head must give for a row. A fallback reward is none.
    fn raw_scores(&self, row: &JsonRow<'_>) -> Result<Vec<Option<f32>>, String> {
        let scores = self.part_scores(row).map_or_else(|| expected_scores(row), Ok)?;
        if self.reward.options.normalize == Some(true)
            && let Some(normalization) = self.encoder.normalization()
        {
            return Ok(scores.into_iter().map(|score| Some(normalization.undo(score?))).collect());
        }
        Ok(scores)
    }

    /// Returns the scores of a part, from the results of its whole reward.
    fn part_scores(&self, row: &JsonRow<'_>) -> Option<Vec<Option<f32>>> {
        let (_, part) = self.reward.part_name()?;
        let substitutes = column(row, "substitutes").unwrap_or_default();

        let mut scores = Vec::new();
        for (index, parts) in column(row, "part_scores")?.as_array()?.iter().enumerate() {
            let score = finite_number(&parts[part]);
            // one failed response must not send the others to the totals of the reward
            if score.is_none() && !substitutes[index].is_number() {
                return None;
            }
            scores.push(score);
        }
        Some(scores)
    }

    fn encoding(&self, row: &JsonRow<'_>) -> Options {
        // an encoder model without a choice has given no score to a conversation but that of a pair
        let is_literal = self.is_literal || !is_scored(row) || self.encoder.layout() == Layout::ExplicitPair;

        let options = &self.reward.options;
        Options {
            max_length: Some(options.max_length.map_or(self.max_length, |length| length.min(self.max_length))),
            truncate: options.truncation.unwrap_or_default(),
            messages: options.messages,
            step_token: options.step_token.as_deref().and_then(|token| self.encoder.token_id(token)),
            is_literal,
        }
    }

    fn read_row(&self, row: &JsonRow<'_>, scores: &[Option<f32>], place: &str) -> Result<Vec<KnownAnswer>, String> {
        let options = self.encoding(row);
        let Conversations { failures, inputs, .. } =
            Conversations::read(row, &ColumnNames::default(), options.messages.reading());
        if let Some(failure) = failures.iter().flatten().next() {
            let advice = if row.json_text("scores").is_some() { "; run `assay score` with --with-input" } else { "" };
            return Err(format!("{failure}{advice}"));
        }
        if failures.len() != scores.len() {
            return Err(format!("expected: has {} scores for {} conversations", scores.len(), failures.len()));
        }

        let tolerance = tolerance(row)?;
        let conversations = inputs.iter().flat_map(|input| self.encoder.encode(input, &options).items);

        let mut answers = Vec::new();
        for (number, (conversation, &score)) in (1..).zip(conversations.zip(scores)) {
            let Some(score) = score else { continue };
            let ids = conversation.map_err(|error| error.to_string())?.ids;
            let ids = [self.adapter_id.as_slice(), self.encoder.pooling().ids_to_read(&ids)].concat().into();
            let place = if scores.len() > 1 { format!("response {number} of {place}") } else { place.to_owned() };
            answers.push(KnownAnswer { place, ids, score, tolerance });
        }
        Ok(answers)
    }
}

/// Reads the column `expected`: a score, or a list with one for each conversation. `assay score` calls it `scores`.
fn expected_scores(row: &JsonRow<'_>) -> Result<Vec<Option<f32>>, String> {
    let is_scored = is_scored(row);
    let entries = match column(row, if is_scored { "scores" } else { "expected" }).unwrap_or_default() {
        Value::Array(entries) => entries,
        entry => vec![entry],
    };
    let substitutes = column(row, "substitutes").unwrap_or_default();

    let problem = if is_scored {
        "scores: a conversation has no score: remove this row"
    } else {
        "expected: must be the known score, or a list with one for each response"
    };
    let mut scores = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        let is_fallback = is_scored && substitutes[index].is_number();
        scores.push(if is_fallback { None } else { Some(finite_number(entry).ok_or(problem)?) });
    }
    Ok(scores)
}

/// True for a row that `assay score` has written.
fn is_scored(row: &JsonRow<'_>) -> bool {
    row.json_text("expected").is_none() && row.json_text("scores").is_some()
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
