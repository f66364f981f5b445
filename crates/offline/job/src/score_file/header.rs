//! The header of a score file: everything that determines its scores. Field names and their order are a file format.

use conversation::{MessageOptions, ReadOptions};
use reward::{Readers, RewardIdentity, RewardOptions};
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::part::InputPart;
use crate::resume::{ChangedField, first_changed_field, upgrade_fingerprint};

/// The origin of the scores in a file. A run continues the file only if it has the same header.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ScoreHeader {
    /// SHA-256 of each input file; none for a pipe.
    #[serde(rename = "input")]
    pub input_hashes: Vec<String>,
    /// The part of the input that is scored; `None` for all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<InputPart>,
    /// Pairs of a default name and the column that is read in its place.
    pub columns: Vec<(String, String)>,
    /// The digest of the judge; empty for a reward model.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub judge: String,
    /// The JSON of the rubric that replaces those of the rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rubric: Option<String>,
    /// The fingerprint of the model; empty if scores of several versions are accepted.
    pub fingerprint: String,
    /// The settings with which conversations are scored.
    #[serde(flatten)]
    pub settings: ScoreSettings,
    /// The readers that have written into the file.
    #[serde(flatten)]
    pub readers: Readers,
    /// The identity of the reward. Headers that were stored before 0.6.0 have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reward: Option<RewardIdentity>,
}

/// The settings of a job that change its scores.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ScoreSettings {
    /// Maximum number of tokens in a conversation; `None` for the limit of the model.
    pub max_length: Option<usize>,
    /// The side on which longer conversations are truncated: `none`, `left` or `right`.
    pub truncate: String,
    /// True if special tokens in the content of messages are read as plain text.
    pub strict_special_tokens: bool,
    /// True if scores are normalized.
    #[serde(default)]
    pub normalize: bool,
    /// The token after which scores are also read.
    #[serde(default)]
    pub step_token: Option<String>,
    /// The treatment of system messages and of reasoning, without defaults.
    #[serde(flatten)]
    pub messages: MessageOptions,
}

// === impl ScoreSettings ===

impl ScoreSettings {
    /// Returns the settings of a job with these options, whose user has named this length.
    pub fn new(options: &RewardOptions, max_length: Option<usize>) -> Self {
        Self {
            max_length,
            truncate: options.truncation.unwrap_or_default().name().to_owned(),
            strict_special_tokens: options.messages.is_strict(),
            normalize: options.normalize.unwrap_or_default(),
            step_token: options.step_token.clone(),
            messages: options.messages.stored(),
        }
    }

    /// Returns the options with which the rows were read.
    pub fn reading(&self) -> ReadOptions {
        MessageOptions { strict_special_tokens: Some(self.strict_special_tokens), ..self.messages }.reading()
    }
}

// === impl ScoreHeader ===

impl ScoreHeader {
    /// Returns all its readers. Releases up to 0.7.0 name the reader of their gateway only in the reward.
    pub fn all_readers(&self) -> Readers {
        self.readers.clone().with_gateway(self.reward.as_ref())
    }

    /// Returns the first field that makes the scores of two files incomparable. Their rows may differ.
    pub(super) fn changed_scoring(&self, other: &Self) -> Result<Option<ChangedField>> {
        let [own, other] = [self, other].map(|header| Self {
            input_hashes: Vec::new(),
            part: None,
            columns: Vec::new(),
            ..header.clone()
        });
        Ok(first_changed_field(&own, &other)?)
    }

    /// Returns the first setting that differs from the stored header, in words.
    pub(super) fn changed_setting(&self, mut stored: Self, earlier_fingerprints: &[String]) -> Result<Option<String>> {
        upgrade_fingerprint(&mut stored.fingerprint, &self.fingerprint, earlier_fingerprints);

        let changed = first_changed_field(self, &stored)?;
        Ok(changed.map(|field| field.name.replace('_', " ")))
    }
}
