//! The objective of a pair in training: more loss functions than those for which a linear head has one optimum, and a
//! penalty.
//!
//! Source: Skywork-Reward, arXiv 2410.18451.

use std::fmt;
use std::str::FromStr;

use serde::{Serialize, Serializer};

use crate::loss::{Cost, Loss, logistic, softplus};

/// A loss function. d is the difference of the rewards minus the pair's margin, s the logistic function.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum TrainingLoss {
    /// A loss for which a linear head can be fitted, too.
    Convex(Loss),
    /// -(1 - s(d))^focus log s(d).
    Focal {
        /// The exponent, 0 or above.
        focus: f64,
    },
    /// -(1 - 2 max(s(d) - 1/2, 0))^focus log s(d).
    FocalPenalty {
        /// The exponent, 0 or above.
        focus: f64,
    },
    /// (1 - s(d)^(1 - t)) / (1 - t).
    TemperedLog {
        /// t, from 0 to below 1.
        tempering: f64,
    },
}

/// The objective of a pair: its loss, and a penalty that centres the rewards on 0.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct PairObjective {
    /// The loss function.
    pub loss: TrainingLoss,
    /// The factor of (r_chosen + r_rejected)^2.
    pub centring: f64,
}

// === impl TrainingLoss ===

impl TrainingLoss {
    /// The names of all loss functions.
    pub const NAMES: [&str; 7] =
        ["bradley-terry", "focal", "focal-penalty", "hinge", "tempered-log", "margin-mse", "cross-entropy"];

    /// Returns the margin of pairs without one of their own. Losses whose minimum is at the margin need it to be above
    /// 0.
    pub fn default_margin(self) -> f64 {
        match self {
            Self::Convex(loss) => loss.default_margin(),
            _ => 0.0,
        }
    }

    /// Returns the name, which is one of [`NAMES`](Self::NAMES), and the parameter if the loss has one.
    pub fn parts(self) -> (&'static str, Option<f64>) {
        match self {
            Self::Convex(Loss::BradleyTerry { temperature }) => ("bradley-terry", Some(temperature)),
            Self::Convex(Loss::MarginSquare) => ("margin-mse", None),
            Self::Convex(Loss::CrossEntropy) => ("cross-entropy", None),
            Self::Convex(Loss::Hinge) => ("hinge", None),
            Self::Focal { focus } => ("focal", Some(focus)),
            Self::FocalPenalty { focus } => ("focal-penalty", Some(focus)),
            Self::TemperedLog { tempering } => ("tempered-log", Some(tempering)),
        }
    }

    /// Returns the loss function with another parameter.
    ///
    /// # Errors
    /// If the parameter is out of range, or the loss has none.
    pub fn with_parameter(self, parameter: f64) -> Result<Self, String> {
        let (changed, is_valid, range) = match self {
            Self::Convex(Loss::BradleyTerry { .. }) => {
                (Self::Convex(Loss::BradleyTerry { temperature: parameter }), parameter > 0.0, "above 0")
            }
            Self::Focal { .. } => (Self::Focal { focus: parameter }, parameter >= 0.0, "0 or above"),
            Self::FocalPenalty { .. } => (Self::FocalPenalty { focus: parameter }, parameter >= 0.0, "0 or above"),
            Self::TemperedLog { .. } => {
                (Self::TemperedLog { tempering: parameter }, (0.0..1.0).contains(&parameter), "from 0 to below 1")
            }
            Self::Convex(_) => return Err(format!("{self} has no parameter")),
        };

        if is_valid && parameter.is_finite() {
            Ok(changed)
        } else {
            Err(format!("{parameter} is out of range, expected a number {range}"))
        }
    }

    /// Returns the loss and its derivatives with respect to the chosen and to the rejected response's reward.
    fn value(self, rewards: [f64; 2], margin: f64) -> (f64, [f64; 2]) {
        let [chosen, rejected] = rewards;
        let d = chosen - rejected - margin;
        let p_win = logistic(d);
        let p_lose = logistic(-d);
        let log = softplus(-d);

        let (value, slope) = match self {
            Self::Convex(loss) => {
                let Cost { value, slope, .. } = loss.cost([chosen, rejected], margin);
                return (value, slope);
            }
            Self::Focal { focus } => (p_lose.powf(focus) * log, -p_lose.powf(focus) * (focus * p_win * log + p_lose)),
            Self::FocalPenalty { focus } if d > 0.0 => {
                let factor = (2.0 * p_lose).powf(focus);
                (factor * log, -factor * (focus * p_win * log + p_lose))
            }
            Self::FocalPenalty { .. } => (log, -p_lose),
            Self::TemperedLog { tempering } => {
                let power = p_win.powf(1.0 - tempering);
                ((1.0 - power) / (1.0 - tempering), -power * p_lose)
            }
        };
        (value, [slope, -slope])
    }
}

impl FromStr for TrainingLoss {
    type Err = String;

    /// Returns the loss function of a name, with its usual parameter.
    fn from_str(name: &str) -> Result<Self, String> {
        Ok(match name {
            "focal" => Self::Focal { focus: 2.0 },
            "focal-penalty" => Self::FocalPenalty { focus: 2.0 },
            "tempered-log" => Self::TemperedLog { tempering: 0.5 },
            _ => {
                let unknown = |_| format!("unknown loss {name:?}; expected {}", Self::NAMES.join(", "));
                Self::Convex(name.parse().map_err(unknown)?)
            }
        })
    }
}

impl fmt::Display for TrainingLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Convex(loss) => write!(f, "{loss}"),
            Self::Focal { focus } => write!(f, "focal, exponent {focus}"),
            Self::FocalPenalty { focus } => write!(f, "focal-penalty, exponent {focus}"),
            Self::TemperedLog { tempering } => write!(f, "tempered-log, t {tempering}"),
        }
    }
}

impl Serialize for TrainingLoss {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

// === impl PairObjective ===

impl PairObjective {
    /// Returns the objective of a pair and its derivatives with respect to the two rewards.
    pub fn value(&self, rewards: [f64; 2], margin: f64) -> (f64, [f64; 2]) {
        let (value, slopes) = self.loss.value(rewards, margin);
        let sum = rewards[0] + rewards[1];
        (value + self.centring * sum * sum, slopes.map(|slope| slope + 2.0 * self.centring * sum))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slopes_match_finite_differences() {
        for name in TrainingLoss::NAMES {
            let objective = PairObjective { loss: name.parse().unwrap(), centring: 0.1 };
            for (rewards, margin) in [([0.3, -0.4], 0.2), ([-1.0, 2.0], 0.0), ([4.0, 1.0], 0.5), ([60.0, -60.0], 1.0)] {
                let (_, slopes) = objective.value(rewards, margin);
                for side in 0..2 {
                    let moved = |by: f64| {
                        let mut moved = rewards;
                        moved[side] += by;
                        objective.value(moved, margin).0
                    };
                    let expected = (moved(1e-5) - moved(-1e-5)) / 2e-5;
                    assert!((slopes[side] - expected).abs() < 1e-6, "{name} {rewards:?}: {slopes:?}, {expected}");
                }
            }
        }
    }

    #[test]
    fn a_loss_is_found_by_its_name() {
        for name in TrainingLoss::NAMES {
            assert_eq!(name.parse::<TrainingLoss>().unwrap().parts().0, name);
        }
    }

    #[test]
    fn equal_rewards_cost_log_two() {
        let objective = |loss| PairObjective { loss, centring: 0.0 }.value([0.5; 2], 0.0).0;
        assert!((objective("bradley-terry".parse().unwrap()) - 2f64.ln()).abs() < 1e-15);
        assert!((objective(TrainingLoss::FocalPenalty { focus: 3.0 }) - 2f64.ln()).abs() < 1e-15);
        assert!((objective(TrainingLoss::Focal { focus: 1.0 }) - 0.5 * 2f64.ln()).abs() < 1e-15);
    }
}
