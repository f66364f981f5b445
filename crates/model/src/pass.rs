//! The two things that a step can compute: the model, or the few layers of the check at load.

use architecture::{Config, Output};
use protocol::{LABEL_OUTPUTS, Partial, Partials};

/// The part of a model that a step computes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Pass {
    /// All layers and the head.
    #[default]
    Model,
    /// The first layers, for a [`LoadCheck`](crate::LoadCheck). The outputs are features. Those of a language model's
    /// head follow them, because devices compute that head too.
    LoadCheck,
}

/// Maximum sliding window of the check: shorter than its conversations, and longer than a block of keys.
const MAX_CHECK_WINDOW: usize = 72;
/// Maximum soft cap of the check. Gemma-2's cap of 50 changes so little that a kernel without it would pass.
const MAX_CHECK_SOFT_CAP: f64 = 2.0;
/// Maximum size of the biases of queries and keys in the check. Those of Qwen2.5 exceed 100, where bf16 has only whole
/// numbers. An input that differs in its last bit then rounds some keys the other way, which looks like a fault.
const MAX_CHECK_BIAS: f32 = 2.0;

impl Pass {
    /// Returns the number of values per conversation.
    pub fn outputs(self, config: &Config) -> usize {
        match self {
            Self::Model => config.outputs(),
            Self::LoadCheck if config.output == Output::Labels => config.hidden + LABEL_OUTPUTS,
            Self::LoadCheck => config.hidden,
        }
    }

    /// Returns the indices of the layers, in the order in which they are computed.
    ///
    /// The check takes the first layer of each kind. A last layer computes only pooled rows, by other code, so the next
    /// layer of the kind that ends the model follows.
    pub(crate) fn layers(self, config: &Config) -> Vec<usize> {
        let all = 0..config.layers.len();
        let Some(last) = all.clone().next_back().filter(|_| self == Self::LoadCheck) else { return all.collect() };

        let kind = |index: usize| config.layers[index].kind;
        let is_first_of_kind = |index: &usize| (0..*index).all(|earlier| kind(earlier) != kind(*index));
        let mut layers: Vec<_> = all.clone().filter(is_first_of_kind).collect();

        let ending = all.into_iter().find(|index| kind(*index) == kind(last) && !layers.contains(index));
        layers.push(ending.unwrap_or(last));
        layers
    }

    /// Returns the sliding window for a layer that has this one.
    pub(crate) fn window(self, window: usize) -> usize {
        match self {
            Self::Model => window,
            Self::LoadCheck => window.min(MAX_CHECK_WINDOW),
        }
    }

    /// Returns the soft cap for a model that has this one.
    pub(crate) fn soft_cap(self, soft_cap: f64) -> f64 {
        match self {
            Self::Model => soft_cap,
            Self::LoadCheck => soft_cap.min(MAX_CHECK_SOFT_CAP),
        }
    }

    /// Returns the bias of a query or key for a model that has this one.
    pub(crate) fn bias(self, bias: f32) -> f32 {
        match self {
            Self::Model => bias,
            Self::LoadCheck => bias.clamp(-MAX_CHECK_BIAS, MAX_CHECK_BIAS),
        }
    }

    /// Returns the config of a model whose layers compute what this pass does.
    pub(crate) fn config(self, model_config: &Config) -> Config {
        let mut config = model_config.clone();
        if self == Self::LoadCheck {
            config.output = Output::Features;
        }

        config.soft_cap = config.soft_cap.map(|soft_cap| self.soft_cap(soft_cap));
        for layer in &mut config.layers {
            layer.window = layer.window.map(|window| self.window(window));
        }
        config
    }
}

/// Joins the features and the label outputs of each sequence to the outputs of [`Pass::LoadCheck`].
pub(crate) fn side_by_side(features: &Partials, labels: &Partials) -> Partials {
    let mut joined = Partials::empty(features.outputs() + labels.outputs());
    for (features, labels) in features.iter().zip(labels.iter()) {
        joined.push(Partial { values: &[features.values, labels.values].concat(), checksum: features.checksum });
    }
    joined
}
