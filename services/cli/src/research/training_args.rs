//! Flags for the objective and the optimiser, which `assay train` and `assay recipe export` have in common.

use std::num::NonZeroUsize;

use anyhow::{Result, anyhow, ensure};
use clap::ValueEnum;
use fit::{PairObjective, TrainingLoss};

/// The objective of a pair.
#[derive(Debug, clap::Args)]
pub(super) struct ObjectiveArgs {
    /// Loss of a pair: bradley-terry, focal, focal-penalty, hinge, tempered-log, margin-mse or cross-entropy
    #[arg(long, default_value = "bradley-terry", value_name = "LOSS")]
    loss: TrainingLoss,

    /// Parameter of the loss: the temperature of bradley-terry [default: 1], the exponent of focal and focal-penalty
    /// [default: 2], or t of tempered-log [default: 0.5]
    #[arg(long, value_name = "X")]
    loss_parameter: Option<f64>,

    /// Margin by which the reward of the chosen response should be higher, for rows without one [default: 1 for
    /// margin-mse and hinge, otherwise 0]
    #[arg(long, value_name = "M")]
    margin: Option<f64>,

    /// Weight of a penalty on the squared sum of a pair's rewards, which centers them around 0
    #[arg(long, default_value = "0", value_name = "C")]
    centring: f64,
}

/// The steps of the optimiser.
#[derive(Debug, clap::Args)]
pub(super) struct OptimiserArgs {
    /// Number of passes over all pairs
    #[arg(long, default_value = "2", value_name = "N")]
    pub(super) epochs: NonZeroUsize,

    /// Number of pairs in a step
    #[arg(long, default_value = "32", value_name = "N")]
    pub(super) batch_size: NonZeroUsize,

    /// Highest learning rate [default: 1e-4, and 1e-5 with --full]
    #[arg(long, value_name = "LR")]
    pub(super) learning_rate: Option<f64>,

    /// Share of the steps in which the learning rate rises
    #[arg(long, default_value = "0.05", value_name = "SHARE")]
    pub(super) warmup: f64,

    /// Shape of the learning rate after the warm-up, down to 0
    #[arg(long, value_enum, default_value = "cosine", value_name = "SHAPE")]
    pub(super) schedule: DecayName,

    /// Weight decay of matrices
    #[arg(long, default_value = "1e-3", value_name = "DECAY")]
    pub(super) weight_decay: f64,

    /// Largest norm of the gradients; larger ones are scaled down
    #[arg(long, default_value = "1", value_name = "NORM")]
    pub(super) max_gradient: f64,
}

/// The shape of the learning rate after the warm-up.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum DecayName {
    Cosine,
    Linear,
}

// === impl ObjectiveArgs ===

impl ObjectiveArgs {
    /// Returns the margin of pairs that have none.
    pub(super) fn margin(&self) -> f64 {
        self.margin.unwrap_or_else(|| self.loss.default_margin())
    }

    /// Checks the flags, and returns the objective of a pair.
    pub(super) fn objective(&self) -> Result<PairObjective> {
        let Self { loss, loss_parameter, centring, .. } = *self;
        ensure!(self.margin().is_finite(), "--margin must be a finite number");
        ensure!(centring.is_finite() && centring >= 0.0, "--centring must be 0 or above");

        let loss = match loss_parameter {
            Some(parameter) => {
                loss.with_parameter(parameter).map_err(|problem| anyhow!("--loss-parameter: {problem}"))?
            }
            None => loss,
        };
        Ok(PairObjective { loss, centring })
    }
}

// === impl OptimiserArgs ===

impl OptimiserArgs {
    /// Checks the ranges of the values.
    pub(super) fn check(&self) -> Result<()> {
        let is_positive = |value: f64| value.is_finite() && value > 0.0;
        ensure!(self.learning_rate.is_none_or(is_positive), "--learning-rate must be above 0");
        ensure!(is_positive(self.max_gradient), "--max-gradient must be above 0");
        ensure!(self.weight_decay == 0.0 || is_positive(self.weight_decay), "--weight-decay must be 0 or above");
        ensure!((0.0..1.0).contains(&self.warmup), "--warmup must be at least 0 and below 1");
        Ok(())
    }

    /// Returns the number of steps for this number of pairs.
    pub(super) fn steps(&self, pairs: usize) -> usize {
        pairs.div_ceil(self.batch_size.get()) * self.epochs.get()
    }

    /// Returns the number of steps in which the learning rate rises.
    pub(super) fn warmup_steps(&self, steps: usize) -> usize {
        (self.warmup * steps as f64).ceil() as usize
    }
}
