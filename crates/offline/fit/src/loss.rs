//! Loss functions of a pair's two rewards. Only losses that are convex in a linear head are supported: they have one
//! optimum, which does not depend on the starting point.

use std::fmt;
use std::str::FromStr;

use serde::{Serialize, Serializer};

/// A loss function. d is the difference of the rewards minus the pair's margin, s the logistic function.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Loss {
    /// -log s(d / temperature); the temperature is above 0.
    BradleyTerry {
        /// The divisor of differences.
        temperature: f64,
    },
    /// d^2.
    MarginSquare,
    /// -log s(r_chosen) - log(1 - s(r_rejected)): each response by itself.
    CrossEntropy,
    /// max(0, -d).
    Hinge,
}

/// An unknown or unsupported loss.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{name}: {reason}; expected {}", NAMES.join(", "))]
pub struct UnknownLoss {
    name: String,
    reason: &'static str,
}

/// The value of a loss at two rewards, with its derivatives.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Cost {
    /// The value.
    pub value: f64,
    /// The first derivatives, with respect to the chosen and to the rejected response's reward.
    pub slope: [f64; 2],
    /// The second derivatives: chosen and chosen, chosen and rejected, rejected and rejected.
    pub(crate) curvature: [f64; 3],
}

const NAMES: [&str; 4] = ["bradley-terry", "margin-mse", "cross-entropy", "hinge"];
/// Losses that reward models have been trained with, but which are not convex in the head.
const NOT_CONVEX: [&str; 3] = ["focal", "focal-penalty", "tempered-log"];

// === impl Loss ===

impl Loss {
    /// Returns the margin of pairs without one of their own. Losses whose minimum is at the margin need it to be above
    /// 0.
    pub fn default_margin(self) -> f64 {
        match self {
            Self::BradleyTerry { .. } | Self::CrossEntropy => 0.0,
            Self::MarginSquare | Self::Hinge => 1.0,
        }
    }

    /// Evaluates the loss at two rewards. The second derivative of the hinge loss is 0.
    pub fn cost(self, rewards: [f64; 2], margin: f64) -> Cost {
        let [chosen, rejected] = rewards;
        let d = chosen - rejected - margin;
        let from_difference = |value, slope: f64, curvature: f64| Cost {
            value,
            slope: [slope, -slope],
            curvature: [curvature, -curvature, curvature],
        };

        match self {
            Self::BradleyTerry { temperature: t } => {
                let p_win = logistic(d / t);
                let p_lose = logistic(-d / t);
                from_difference(softplus(-d / t), -p_lose / t, p_win * p_lose / (t * t))
            }
            Self::MarginSquare => from_difference(d * d, 2.0 * d, 2.0),
            Self::CrossEntropy => Cost {
                value: softplus(-chosen) + softplus(rejected),
                slope: [-logistic(-chosen), logistic(rejected)],
                curvature: [logistic(chosen) * logistic(-chosen), 0.0, logistic(rejected) * logistic(-rejected)],
            },
            Self::Hinge => from_difference((-d).max(0.0), if d < 0.0 { -1.0 } else { 0.0 }, 0.0),
        }
    }
}

impl FromStr for Loss {
    type Err = UnknownLoss;

    fn from_str(name: &str) -> Result<Self, UnknownLoss> {
        match name {
            "bradley-terry" => Ok(Self::BradleyTerry { temperature: 1.0 }),
            "margin-mse" => Ok(Self::MarginSquare),
            "cross-entropy" => Ok(Self::CrossEntropy),
            "hinge" => Ok(Self::Hinge),
            _ => {
                let reason = if NOT_CONVEX.contains(&name) {
                    "is not convex in the head, so it may have several optima"
                } else {
                    "is not a known loss"
                };
                Err(UnknownLoss { name: name.to_owned(), reason })
            }
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BradleyTerry { temperature: 1.0 } => f.write_str("bradley-terry"),
            Self::BradleyTerry { temperature } => write!(f, "bradley-terry, temperature {temperature}"),
            Self::MarginSquare => f.write_str("margin-mse"),
            Self::CrossEntropy => f.write_str("cross-entropy"),
            Self::Hinge => f.write_str("hinge"),
        }
    }
}

impl Serialize for Loss {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

// === impl Cost ===

impl Cost {
    /// Adds the penalty for rewards that are not centred on 0.
    pub(crate) fn centred(mut self, rewards: [f64; 2], centring: f64) -> Self {
        let sum = rewards[0] + rewards[1];
        self.value += centring * sum * sum;
        self.slope.iter_mut().for_each(|slope| *slope += 2.0 * centring * sum);
        self.curvature.iter_mut().for_each(|curvature| *curvature += 2.0 * centring);
        self
    }
}

/// Returns 1 / (1 + exp(-x)) without loss of precision for large |x|.
pub fn logistic(x: f64) -> f64 {
    let small = (-x.abs()).exp();
    if x < 0.0 { small / (1.0 + small) } else { 1.0 / (1.0 + small) }
}

/// Returns log(1 + exp(x)) without overflow.
pub fn softplus(x: f64) -> f64 {
    x.max(0.0) + (-x.abs()).exp().ln_1p()
}
