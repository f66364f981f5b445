//! The reward head that training starts from if the model has none: the one that `assay fit` finds with `--l2 0.1`.

use fit::{Loss, Objective, PreferencePair, PreferencePairs};

use super::error::RunError;
use super::examples::TrainingExample;

/// The default objective of `assay fit`.
const OBJECTIVE: Objective = Objective { loss: Loss::BradleyTerry { temperature: 1.0 }, l2: 0.1, centring: 0.0 };

/// Fits a linear head to the features of the chosen and the rejected response of each example.
pub(super) fn fit(examples: &[TrainingExample], features: &[[Vec<f32>; 2]]) -> Result<Vec<f32>, RunError> {
    let mut pairs = PreferencePairs::default();
    for (example, [chosen, rejected]) in examples.iter().zip(features) {
        let pair = PreferencePair {
            features: [chosen, rejected],
            lengths: example.lengths,
            margin: example.tokens.margin,
            prompt: example.prompt_hash,
        };
        if !pairs.push(pair) {
            return Err(RunError::InitialHead("the features of the pairs have different widths".into()));
        }
    }

    let head = fit::fit(&pairs, &OBJECTIVE).map_err(|error| RunError::InitialHead(error.into()))?;
    Ok(head.weight.into_iter().map(|weight| weight as f32).collect())
}

/// Returns the rewards that a linear head gives to both responses of each pair.
pub(super) fn rewards(head: &[f32], features: &[[Vec<f32>; 2]]) -> Vec<[f64; 2]> {
    features.iter().map(|[chosen, rejected]| [dot(chosen, head), dot(rejected, head)]).collect()
}

fn dot(features: &[f32], head: &[f32]) -> f64 {
    features.iter().zip(head).map(|(feature, weight)| f64::from(*feature) * f64::from(*weight)).sum()
}
