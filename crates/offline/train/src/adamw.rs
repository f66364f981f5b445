//! AdamW as in PyTorch, with moments that can be stored and restored.

use candle_core::{Result, Tensor, Var};

use crate::ops::{combine, combine_two};

/// The constants of AdamW.
#[derive(Debug, Clone, Copy, PartialEq, serde::Serialize)]
pub struct AdamSettings {
    /// The decay of both moments in a step.
    pub betas: [f64; 2],
    /// The number that is added to the divisor.
    pub epsilon: f64,
    /// The weight decay of matrices. Vectors have none.
    pub weight_decay: f64,
}

/// The moments of one variable: of its gradient, and of the gradient's square.
#[derive(Debug, Clone)]
pub(crate) struct Moments {
    pub(crate) first: Tensor,
    pub(crate) second: Tensor,
}

/// A step of the optimiser.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OptimizerStep {
    /// The number of the step, from 1.
    pub(crate) number: usize,
    /// The learning rate.
    pub(crate) rate: f64,
    /// The factor that limits the norm of all gradients.
    pub(crate) gradient_scale: f64,
}

impl Default for AdamSettings {
    fn default() -> Self {
        Self { betas: [0.9, 0.999], epsilon: 1e-8, weight_decay: 0.0 }
    }
}

// === impl Moments ===

impl Moments {
    pub(crate) fn zeros(variable: &Var) -> Result<Self> {
        Ok(Self { first: variable.zeros_like()?.detach(), second: variable.zeros_like()?.detach() })
    }

    /// Changes a variable by its gradient.
    pub(crate) fn update(
        &self,
        variable: &Var,
        gradient: &Tensor,
        settings: &AdamSettings,
        step: OptimizerStep,
    ) -> Result<()> {
        let scale = step.gradient_scale as f32;
        let [beta1, beta2] = settings.betas.map(|beta| beta as f32);
        let [share1, share2] = settings.betas.map(|beta| (1.0 - beta) as f32);
        combine(&self.first, gradient, |first, gradient| beta1 * first + share1 * (scale * gradient))?;
        combine(&self.second, gradient, |second, gradient| beta2 * second + share2 * (scale * gradient).powi(2))?;

        let [correction1, correction2] = settings.betas.map(|beta| 1.0 - beta.powi(step.number as i32));
        let rate = (step.rate / correction1) as f32;
        let root_correction = correction2.sqrt() as f32;
        let epsilon = settings.epsilon as f32;

        let weight_decay = if variable.rank() > 1 { settings.weight_decay } else { 0.0 };
        let decay = (1.0 - step.rate * weight_decay) as f32;
        combine_two(variable, &self.first, &self.second, |weight, first, second| {
            decay * weight - rate * (first / (second.sqrt() / root_correction + epsilon))
        })
    }
}
