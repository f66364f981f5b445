//! The errors for tensors that are missing or unexpected, with advice that follows from the names of the other tensors.

use std::cmp::Reverse;

use super::Weights;
use crate::error::{Error, Result};

/// Maximum number of tensor names in the error for a missing tensor.
const MAX_LISTED_NAMES: usize = 6;
/// Parts of the names of an adapter's tensors. Other weights in such a checkpoint are those of the base model alone.
const ADAPTER_NAMES: [&str; 2] = ["lora_", "ia3_"];

/// Advice for a checkpoint with an adapter.
const UNMERGED_ADAPTER: &str =
    "; there are tensors of an adapter: merge it into its base with peft's merge_and_unload() and save that";
/// Advice for a language model where a reward model is needed.
pub const NO_HEAD_ADVICE: &str = "; this is a language model without a reward head: serve it as a judge with \
    `--judge default`, make a head with `assay fit`, or choose a reward model; if row 0 of lm_head is a reward head, as in \
    Nemotron's reward models, pass --reward-head lm_head";

/// The reason why a tensor is missing, as the names of the existing ones show it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MissingCause {
    UnmergedAdapter,
    ValueHead,
    LanguageModel,
    Unknown,
}

impl MissingCause {
    fn advice(self) -> &'static str {
        match self {
            Self::UnmergedAdapter => UNMERGED_ADAPTER,
            Self::ValueHead => {
                "; there is a value head: save the model as ...ForSequenceClassification with its head as score.weight"
            }
            Self::LanguageModel => NO_HEAD_ADVICE,
            Self::Unknown => "",
        }
    }
}

impl Weights {
    /// Refuses a checkpoint with the tensors of an adapter that was not merged.
    pub(crate) fn check_merged(&self) -> Result<()> {
        let is_of_adapter = |name: &str| ADAPTER_NAMES.iter().any(|part| name.contains(part));
        let Some((name, entry)) = self.tensors.iter().find(|(name, _)| is_of_adapter(name)) else { return Ok(()) };

        let problem = format!("belongs to an adapter, which would be ignored{UNMERGED_ADAPTER}");
        Err(self.tensor_error(entry.file, name, problem))
    }

    /// Returns the error for a tensor in the file with the index `file`.
    pub(super) fn tensor_error(&self, file: usize, tensor: &str, problem: String) -> Error {
        self.files.get(file).map_or_else(|| self.missing_error(tensor), |file| file.tensor_error(tensor, problem))
    }

    /// Returns the error for a missing tensor.
    pub(super) fn missing_error(&self, name: &str) -> Error {
        let cause = self.missing_cause(name);
        Error::MissingTensor {
            tensor: name.to_owned(),
            files: self.files.len(),
            first: self.files.first().map_or_else(String::new, |file| file.path().display().to_string()),
            hint: self.list_similar_names(name) + cause.advice(),
            is_language_model: cause == MissingCause::LanguageModel,
        }
    }

    /// Lists the names of existing tensors, most similar to `name` first.
    fn list_similar_names(&self, name: &str) -> String {
        let common_prefix = |other: &str| name.bytes().zip(other.bytes()).take_while(|(a, b)| a == b).count();
        let mut names: Vec<&str> = self.tensors.keys().map(String::as_str).collect();
        names.sort_by_key(|other| (Reverse(common_prefix(other)), other.matches('.').count()));

        if names.is_empty() {
            String::new()
        } else if names.len() <= MAX_LISTED_NAMES {
            format!("; there are {}", names.join(", "))
        } else {
            let more = names.len() - MAX_LISTED_NAMES;
            format!("; there are {} and {more} more", names[..MAX_LISTED_NAMES].join(", "))
        }
    }

    fn missing_cause(&self, name: &str) -> MissingCause {
        let any_name_contains =
            |parts: &[&str]| self.tensors.keys().any(|name| parts.iter().any(|part| name.contains(part)));
        if any_name_contains(&[".base_layer.", "modules_to_save", "original_module"]) {
            MissingCause::UnmergedAdapter
        } else if any_name_contains(&["v_head.", "value_head.", "summary."]) {
            MissingCause::ValueHead
        } else if self.names.is_missing_head(name) {
            MissingCause::LanguageModel
        } else {
            MissingCause::Unknown
        }
    }
}
