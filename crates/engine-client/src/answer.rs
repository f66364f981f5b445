//! The values that both engines return, and their checks.

use crate::error::{Error, excerpt};

/// The greatest sum of probabilities that rounding explains.
const MAX_MASS: f32 = 1.02;
/// The logarithm of the least positive f32. Engines write other numbers for a probability that is 0 in f32.
const MIN_LOG_PROBABILITY: f32 = -103.3;

/// The tokens that a model has written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completion {
    /// Their ids.
    pub ids: Vec<u32>,
    /// True if the model has ended its turn, and false if the limit has.
    pub is_finished: bool,
}

/// The names of a model at its engine.
#[derive(Clone)]
pub(crate) struct ModelNames {
    pub(crate) asked: String,
    /// vLLM answers with the first of its `--served-model-name`s, whichever was asked for.
    pub(crate) aliases: Vec<String>,
}

/// The model and the prompt that a call or its answer names.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) model: &'a str,
    pub(crate) prompt_tokens: usize,
}

impl Completion {
    /// Checks the length. An engine's own limit must not pass for a model that writes too much.
    pub(crate) fn checked(self, max_tokens: usize) -> Result<Self, Error> {
        let tokens = self.ids.len();
        if tokens == 0 || tokens > max_tokens {
            return Err(Error::Malformed(format!("it has {tokens} tokens, and not 1 to {max_tokens}")));
        }
        if !self.is_finished && tokens < max_tokens {
            let problem = format!("it was cut after {tokens} of {max_tokens} tokens: raise the engine's own limit");
            return Err(Error::Malformed(problem));
        }
        Ok(self)
    }
}

impl Subject<'_> {
    /// Checks that the right model has read the whole prompt, and nothing else.
    pub(crate) fn check(self, names: &ModelNames, prompt: &[u32]) -> Result<(), Error> {
        let model = &names.asked;
        if self.model != model && !names.aliases.iter().any(|alias| alias == self.model) {
            return Err(Error::Mismatch(format!(
                "answers with the model {:?}, and not {model:?}",
                excerpt(self.model)
            )));
        }
        if self.prompt_tokens != prompt.len() {
            return Err(Error::Malformed(format!("it is for {} tokens, and not {}", self.prompt_tokens, prompt.len())));
        }
        Ok(())
    }
}

/// Checks that the values are the logarithms of the probabilities of these labels.
pub(crate) fn checked_probabilities(labels: &[u32], values: &[f32]) -> Result<Vec<f32>, Error> {
    let distinct = values.iter().enumerate().filter(|(index, _)| !labels[..*index].contains(&labels[*index]));
    let mass: f32 = distinct.map(|(_, value)| value.exp()).sum();
    if mass > MAX_MASS {
        return Err(Error::Malformed(format!("the probabilities of the labels add up to {mass}")));
    }
    Ok(values.iter().map(|value| value.max(MIN_LOG_PROBABILITY)).collect())
}
