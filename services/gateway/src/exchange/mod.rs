//! The exchange that all dialects share, over HTTP and gRPC. A dialect converts its body to [`ScoreParams`], and a
//! [`ScoringResult`] to its response.
//!
//! | module | job |
//! |---|---|
//! | `request` | everything between these two conversions |
//! | `address` | the options in the URL |
//! | `params`, `scores` | the types that dialects and `request` pass to each other |
//! | `fields`, `inputs`, `json` | the parts of bodies that dialects have in common |
//! | `template`, `rollout` | texts that are already rendered, and the default reading of a trainer's text |
//! | `label` | rubrics in the labels that trainers send |
//! | `tei`, `tensors` | the bodies that have both an HTTP and a gRPC form |
//! | `clients` | error responses |

mod address;
mod clients;
mod fields;
mod inputs;
mod json;
mod label;
mod params;
mod request;
mod rollout;
mod scores;
pub(crate) mod tei;
mod template;
pub(crate) mod tensors;

use std::sync::Arc;

pub(crate) use self::address::Address;
pub(crate) use self::clients::{ClientProfile, openai_error, plain_error};
pub(crate) use self::fields::{Document, Documents, OpenAiList, OtherFields, Strings, TokenUsage, texts_to_rank};
pub(crate) use self::inputs::{Inputs, TemplateFields, TextInput};
pub(crate) use self::json::{parse_json, parse_value, replace_non_finite};
pub(crate) use self::params::{Activation, PartLimits, ScoreParams};
pub(crate) use self::request::{
    DialectRequest, DialectResponse, ExplainFormatter, PreparedCall, ScoreBody, error_path, score, unix_seconds,
};
pub(crate) use self::scores::{ConversationScore, ScoringResult, WARNING_HEADER, score_headers};
use crate::observer::Observer;
use crate::options::Dialects;
use crate::scoring::ScoringService;
use crate::versions::Versions;

/// State that all handlers share.
pub(crate) struct GatewayState {
    pub(crate) scoring: Arc<ScoringService>,
    pub(crate) observer: Observer,
    pub(crate) versions: Arc<Versions>,
    /// Settings of the dialects.
    pub(crate) dialects: Dialects,
    /// Logs the guesses in calls of dialects, whose clients do not show them.
    pub(crate) guess_log: conversation::GuessLog,
}
