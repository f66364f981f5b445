//! Fits a linear reward head on the features of a frozen backbone to preference pairs, up to the optimum, and
//! cross-validates it.
//!
//! A response with features h has the reward r = w . h. The head w minimises the mean over the pairs of
//!
//! ```text
//! loss(r_chosen, r_rejected) + centring (r_chosen + r_rejected)^2
//! ```
//!
//! plus l2 / 2 |v|^2. Here v is the head for features that are divided by their standard deviations, so that the
//! penalty does not depend on a feature's scale. The sum is convex, and with l2 above 0 it has one optimum.
//!
//! | module | job |
//! |---|---|
//! | `pairs` | the features, and products with them |
//! | `loss` | the loss functions and their derivatives |
//! | `newton` | the optimum of smooth losses |
//! | `preconditioner` | lets its steps learn from each other |
//! | `hinge` | the optimum of the hinge loss |
//! | `judgement` | cross-validation |
//! | `combination` | the same fit for the parts of a reward, with weights of at least 0 |
//! | `pair_objective` | the objective of a pair for training, where it need not be convex |

mod combination;
mod hinge;
mod judgement;
mod loss;
mod newton;
mod pair_objective;
mod pairs;
mod preconditioner;

pub use self::combination::{
    Calibration, CombinedAccuracy, RankedGroup, Scaling, calibrate, cross_validate, share_of_ties,
};
pub use self::judgement::{CrossValidation, Histogram, Judgement, Proportion};
pub use self::loss::{Cost, Loss, UnknownLoss, logistic, softplus};
use self::newton::SmoothProblem;
pub use self::pair_objective::{PairObjective, TrainingLoss};
use self::pairs::ScaledPairs;
pub use self::pairs::{PreferencePair, PreferencePairs};

/// The objective that a head minimises.
#[derive(Debug, Clone, Copy, PartialEq, serde::Serialize)]
pub struct Objective {
    /// The loss of a pair.
    pub loss: Loss,
    /// The weight of the L2 penalty; above 0.
    pub l2: f64,
    /// The weight of the penalty that keeps the rewards of a pair centred on 0; 0 disables it.
    pub centring: f64,
}

/// A fitted head.
#[derive(Debug, Clone, PartialEq)]
pub struct FittedHead {
    /// The weights, for features that are not scaled.
    pub weight: Vec<f64>,
    /// The distance from the optimum: the norm of the remaining gradient, or the duality gap for the hinge loss.
    pub residual: f64,
    /// False if the solver of the hinge loss has stopped at its limit of work.
    pub is_optimal: bool,
}

/// Maximum distance of a head with a smooth loss from the best one, relative to its length.
const MAX_ERROR: f64 = 2e-4;

/// An error of fitting or judging a head.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Error {
    /// There are too few prompts.
    #[error("the pairs have only {found} different prompts, expected at least {least}")]
    TooFew {
        /// The number of prompts.
        found: usize,
        /// The required number.
        least: usize,
    },
    /// The objective has no optimum that can be found.
    #[error("{0}")]
    Objective(&'static str),
    /// The solver did not converge.
    #[error("the solver did not converge, the distance from the optimum is {rest:.1e}: try a larger l2")]
    NotConverged {
        /// The distance from the optimum, as in [`FittedHead`].
        rest: f64,
    },
}

// === impl Objective ===

impl Objective {
    /// Checks that the objective has an optimum that can be found.
    ///
    /// # Errors
    /// Names the invalid setting.
    pub fn check(&self) -> Result<(), Error> {
        let is_positive = |value: f64| value.is_finite() && value > 0.0;
        let problem = match self.loss {
            _ if !is_positive(self.l2) => "l2 must be above 0: without it there may be no optimum",
            _ if self.centring != 0.0 && !is_positive(self.centring) => "centring must be 0 or above",
            Loss::BradleyTerry { temperature } if !is_positive(temperature) => "the temperature must be above 0",
            Loss::Hinge if self.centring > 0.0 => "centring requires a smooth loss and cannot be used with hinge",
            _ => return Ok(()),
        };
        Err(Error::Objective(problem))
    }
}

/// Fits a head to these pairs.
///
/// # Errors
/// If there are no pairs, or the objective has no optimum that can be found.
pub fn fit(pairs: &PreferencePairs, objective: &Objective) -> Result<FittedHead, Error> {
    let indices: Vec<usize> = (0..pairs.len()).collect();
    let pairs = ScaledPairs::new(pairs, &indices);
    let head = optimum(&pairs, objective)?;

    if head.weight.iter().all(|weight| *weight == 0.0) {
        return Err(Error::Objective(
            "the best head is 0: chosen and rejected responses have the same features, or the loss needs a margin",
        ));
    }
    Ok(FittedHead { weight: pairs.scaled(head.weight), ..head })
}

/// Returns the best head for scaled features.
fn optimum(pairs: &ScaledPairs<'_>, objective: &Objective) -> Result<FittedHead, Error> {
    objective.check()?;
    if pairs.len() == 0 {
        return Err(Error::TooFew { found: 0, least: 1 });
    }

    match objective.loss {
        Loss::Hinge => Ok(hinge::solve(pairs, objective)),
        _ => SmoothProblem { pairs, objective }.solve(MAX_ERROR),
    }
}

#[cfg(test)]
mod tests;
