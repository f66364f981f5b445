//! Rewards as values. A policy trains on a reward: a model together with the options that change its scores.
//!
//! | module | job |
//! |---|---|
//! | `definition` | a named reward |
//! | `spec` | the reward of a file, with the weights that it uses |
//! | `parts`, `numbers` | the formula of one with several parts, and the numbers that callers send for it |
//! | `range` | bounds a part outside the scores on which it was calibrated |
//! | `identity` | everything that can change its scores, and its digest |
//! | `readers` | the versions of the reader that have made stored scores |
//! | `resolved`, `migration` | the parts that travel with an identity, and those of older files |
//! | `options`, `missing` | the options of a reward |
//! | `request` | those of a call, which also name the model and its version |
//! | `wire` | both in gRPC |

mod definition;
mod identity;
mod migration;
mod missing;
mod numbers;
mod options;
mod parts;
mod range;
mod readers;
mod request;
mod resolved;
mod spec;
mod wire;

pub use self::definition::{Check, KeyLines, Reward, RewardKind};
pub use self::identity::{Difference, RewardDigest, RewardIdentity};
pub use self::missing::{FallbackReason, MissingReward};
pub use self::numbers::{
    MISSING_ENTRIES, ResponseNumber, check_readable, parse_number, read_numbers, read_scored_numbers, split_numbers,
};
pub use self::options::{OptionError, RewardOptions};
pub use self::parts::{Combination, CombineRule, LengthPenalty, RewardPart, ScoreSource};
pub use self::range::FittedRange;
pub use self::readers::Readers;
pub use self::request::RequestOptions;
pub use self::resolved::{PartModel, ResolvedPart};
pub use self::spec::{Formula, ModelUse, RewardSpec, ServerDefaults};

#[cfg(test)]
mod tests;
