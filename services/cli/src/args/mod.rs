//! Flags that several commands share, and the environment variables that stand in for them. The flags of a single
//! command are in its own folder, and [`crate::commands`] has the tree of all commands.

mod compute;
mod endpoints;
mod hub;
mod limits;
mod model;
mod policy;
mod replicas;
mod reward;
mod rubric;
mod scoring;
mod shorthand;
mod typed;
mod values;

pub(crate) use self::compute::ComputeArgs;
pub(crate) use self::endpoints::{EndpointAddress, EndpointArgs, KeyArgs, TlsArgs};
pub(crate) use self::hub::HubArgs;
pub(crate) use self::limits::{DEFAULT_STEP_TOKENS_TEXT, LimitArgs, step_tokens};
pub(crate) use self::model::ModelArgs;
#[cfg(feature = "research")]
pub(crate) use self::model::ReadoutArgs;
pub(crate) use self::policy::PolicyArg;
pub(crate) use self::replicas::ReplicaArgs;
pub(crate) use self::reward::{REWARD_FLAG, RewardArg};
pub(crate) use self::rubric::RubricArgs;
pub(crate) use self::scoring::{GenerationArg, ScoringArgs};
pub(crate) use self::shorthand::{MODEL_ARGUMENT, add_model_argument, has_flag, parse_words};
pub(crate) use self::typed::{TypedFlags, flag_ids};
pub(crate) use self::values::{parse_column, parse_duration, parse_tenant};
