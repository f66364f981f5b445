//! The function that `CrossEncoder.predict` applies to logits. Scores stay logits, unless a request asks for it.

use serde_json::Value;

/// The activation that sentence-transformers has saved with a cross-encoder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SavedActivation {
    /// The logit itself.
    Identity,
    /// The library's default for one label.
    Sigmoid,
    /// The hyperbolic tangent.
    Tanh,
    /// A class that is not implemented, by its path.
    Other(String),
}

impl SavedActivation {
    /// Reads it from the library's settings, or else from config.json, where older versions keep it.
    pub(crate) fn read(settings: &Value, config: &Value) -> Option<Self> {
        let places = [
            &settings["activation_fn"],
            &config["sentence_transformers"]["activation_fn"],
            &config["sbert_ce_default_activation_function"],
        ];
        let path = places.into_iter().find_map(Value::as_str)?;

        Some(match path.strip_prefix("torch.nn.").and_then(|class| class.rsplit('.').next()) {
            Some("Identity") => Self::Identity,
            Some("Sigmoid") => Self::Sigmoid,
            Some("Tanh") => Self::Tanh,
            _ => Self::Other(path.to_owned()),
        })
    }

    /// Returns the name in headers and messages.
    pub fn name(&self) -> &str {
        match self {
            Self::Identity => "none",
            Self::Sigmoid => "sigmoid",
            Self::Tanh => "tanh",
            Self::Other(path) => path,
        }
    }

    /// Applies it to a logit. Returns `None` if it is not implemented.
    pub fn apply(&self, logit: f32) -> Option<f32> {
        match self {
            Self::Identity => Some(logit),
            Self::Sigmoid => Some((1.0 / (1.0 + f64::from(-logit).exp())) as f32),
            Self::Tanh => Some(f64::from(logit).tanh() as f32),
            Self::Other(_) => None,
        }
    }

    /// Returns a warning if the values of `predict` are not the logits.
    pub(crate) fn warning(&self) -> Option<String> {
        let advice = match self {
            Self::Identity => return None,
            Self::Sigmoid | Self::Tanh => "apply it to the scores, or set use_activation at /rerank or /score",
            Self::Other(_) => "apply it to the scores",
        };
        let name = self.name();
        Some(format!("scores are logits, but CrossEncoder.predict applies the saved activation_fn ({name}): {advice}"))
    }
}
