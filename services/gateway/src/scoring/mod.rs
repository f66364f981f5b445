//! Request handling that all client protocols share. `grpc` and `http` are thin layers over [`ScoringService`], and no
//! type of either is used here.
//!
//! ```text
//! grpc, http
//!     |  Caller, CallOptions, ScoreInput
//!     v
//! encode: token ids --> cache --misses--> limits of the key --> runner --> replicas
//!     |                   |                                       |
//!     | invalid           | hits, and scores of other calls       | outcomes
//!     v                   v                                       v
//! draft: an Answer for each conversation ------------------------------> grpc, http
//! ```
//!
//! | module | job |
//! |---|---|
//! | `call` | the steps above, in order; start here |
//! | `caller`, `options`, `model_options`, `input`, `answer` | the arguments and the result of a call |
//! | `renewed_call` | a call that keeps its place in the queue as long as scores arrive |
//! | `named_reward` | anything that a call can name: one model, or parts with their rule |
//! | `model`, `backend` | one way to score with a set of weights, and those weights |
//! | `encode`, `readout` | token ids, and the positions at which they are read |
//! | `conversion`, `size` | the way of all inputs to the tokenizer threads, and the limits on their size |
//! | `body_memory`, `reservation` | the memory of a parsed body and of the answers |
//! | `scorer` | the way in which a model scores: by its head, by preferences, or as a judge |
//! | `draft`, `slot`, `cache` | the answers while they are filled in, and the cache of recent scores |
//! | `fields`, `combine` | the rubric and the numbers of a row, and the reward from the scores of its parts |
//! | `pins` | keys that accept only one generation or one reward |
//! | `substitute` | the reward of a response without a score |
//! | `refused_rollouts` | the errors that trainers hide, for the log and the status |
//! | `lane`, `sequence` | the order of the rows of one run, or of the items of one stream |
//! | `tokenize`, `truncate` | calls that need only the tokenizer |
//! | `watch`, `sample_row` | add an answered call to the statistics and the samples of its run |
//! | `check_queue`, `checks` | the groups that the models of checks score later, and the task that does it |
//! | `traffic` | samples of the traffic, for comparisons of versions |
//! | `counter` | the metric of finished calls |

mod answer;
mod backend;
mod blame;
mod body_memory;
mod cache;
mod call;
mod caller;
mod check_queue;
mod checks;
mod combine;
mod conversion;
mod counter;
mod draft;
mod encode;
mod fields;
mod input;
mod lane;
mod model;
mod model_options;
mod named_reward;
mod options;
mod pins;
mod readout;
mod refused_rollouts;
mod renewed_call;
mod reservation;
mod sample_row;
mod scorer;
mod sequence;
mod size;
mod slot;
mod substitute;
mod tokenize;
mod traffic;
mod truncate;
mod watch;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use conversation::MessageOptions;
use parking_lot::Mutex;
use proto::v1::{ProblemCode, Wait};
use runtime::axum::http::HeaderMap;
use runtime::server::Ledger;
use tokio_util::sync::CancellationToken;

pub(crate) use self::answer::{Answer, CallAnswers, KeptCritique, StageTimes};
pub(crate) use self::backend::Backend;
pub(crate) use self::body_memory::BodyMemory;
use self::cache::ScoreCache;
pub(crate) use self::caller::Caller;
use self::check_queue::CheckQueue;
pub(crate) use self::counter::CallCounter;
pub(crate) use self::fields::FieldReader;
pub(crate) use self::input::ScoreInput;
pub(crate) use self::lane::{CallLane, StreamLane};
pub(crate) use self::model::Model;
pub(crate) use self::named_reward::{ModelListing, NamedReward, name_rewards};
pub(crate) use self::options::CallOptions;
pub(crate) use self::pins::{StoppedKey, stopped_keys};
pub(crate) use self::readout::check_offered;
pub(crate) use self::scorer::{Scorer, TokenizedText};
use self::sequence::Sequences;
pub(crate) use self::size::check_json_size;
pub(crate) use self::substitute::advise_substitutes;
pub(crate) use self::traffic::{ServedScore, TrafficSample, TrafficSamples};
use crate::large_calls;
use crate::options::ServiceLimits;
use crate::problem::Problem;
use crate::runs::RunWatch;
use crate::tenants::Accounts;
use crate::tokenizers::Tokenizers;
use crate::waits::concerns;

/// State that all calls share.
pub(crate) struct ScoringService {
    pub(crate) rewards: BTreeMap<String, Arc<NamedReward>>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) runs: Arc<RunWatch>,
    /// The groups that wait for the checks of each reward that has a model for one.
    check_queues: BTreeMap<String, CheckQueue>,
    tokenizers: Tokenizers,
    json_memory: Ledger,
    answer_memory: Ledger,
    pub(crate) cache: Arc<ScoreCache>,
    next_lane: AtomicU64,
    sequences: Mutex<Sequences>,

    /// The treatment of system messages and of reasoning in calls that do not choose one.
    default_messages: MessageOptions,
    /// Timeout of calls that do not set one.
    pub(crate) default_timeout: Duration,
    /// True if the settings have chosen that timeout.
    has_chosen_timeout: bool,
    /// Maximum number of unanswered items in a stream.
    pub(crate) max_stream_items: usize,
    /// Maximum size of a client's message.
    pub(crate) max_message_bytes: usize,

    /// Cancelled when the gateway stops accepting calls.
    pub(crate) draining: CancellationToken,
    /// Cancelled when the gateway gives up accepted calls.
    pub(crate) aborted: CancellationToken,
}

/// Maximum number of characters of an unknown model's name that an error repeats.
const MAX_QUOTED_NAME_CHARS: usize = 200;
/// The name that clients of SGLang send if the user has named no model.
const DEFAULT_MODEL: &str = "default";

/// The weights that a command manages, and the reward by which it has named them.
pub(crate) struct WeightsTarget {
    pub(crate) backend: Arc<Backend>,
    pub(crate) reward: Arc<NamedReward>,
}

// === impl ScoringService ===

impl ScoringService {
    pub(crate) fn new(
        rewards: BTreeMap<String, Arc<NamedReward>>,
        tokenizers: Tokenizers,
        runs: Arc<RunWatch>,
        limits: &ServiceLimits,
        default_messages: MessageOptions,
    ) -> Self {
        let checked = rewards.values().filter(|reward| !reward.checks.is_empty());
        Self {
            check_queues: checked.map(|reward| (reward.name.clone(), CheckQueue::new(reward.checks.len()))).collect(),
            rewards,
            accounts: Arc::clone(&runs.accounts),
            runs,
            tokenizers,
            json_memory: Ledger::new(body_memory::JSON_MEMORY),
            answer_memory: Ledger::new(reservation::ANSWER_MEMORY),
            cache: Arc::new(ScoreCache::new(limits.score_cache)),
            next_lane: AtomicU64::new(0),
            sequences: Mutex::default(),
            default_messages,
            default_timeout: limits.timeout,
            has_chosen_timeout: limits.timeout != ServiceLimits::default().timeout,
            max_stream_items: limits.stream_items.get(),
            max_message_bytes: limits.message,
            draining: CancellationToken::new(),
            aborted: CancellationToken::new(),
        }
    }

    /// Runs a call and counts it under this name. Returns an error if the gateway shuts down before the call is done.
    pub(crate) async fn call<T>(
        &self,
        name: &'static str,
        work: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let counter = CallCounter::new(name);
        let work = pin!(work);
        let work = large_calls::run(work);
        let finished = if self.draining.is_cancelled() { None } else { self.aborted.run_until_cancelled(work).await };
        let result = finished.unwrap_or_else(|| Err(Problem::shutting_down()));

        if let Err(problem) = &result {
            // its message may quote a conversation
            tracing::debug!(route = name, reason = problem.code.word(), "call failed");
        }
        counter.finish(result.as_ref().err().map_or(tonic::Code::Ok, Problem::grpc_code));
        result
    }

    /// Returns the rewards that have the name of their weights.
    pub(crate) fn bases(&self) -> impl Iterator<Item = &Arc<NamedReward>> + Clone {
        self.rewards.values().filter(|reward| reward.base().is_none())
    }

    /// Returns all sets of weights, by name.
    pub(crate) fn backends(&self) -> impl Iterator<Item = &Arc<Backend>> + Clone {
        self.bases().map(|base| &base.first_model().backend)
    }

    /// Returns the main reason why calls with these headers wait, for each model and adapter that has one.
    pub(crate) fn waits_for(&self, headers: &HeaderMap) -> Vec<Wait> {
        let Ok(account) = self.accounts.identify(headers) else { return Vec::new() };
        let waits = self.accounts.waits.list(|tenant| tenant == account.tenant.as_str());

        let main_wait = |reward: &Arc<NamedReward>| {
            let wait =
                waits.iter().find(|wait| reward.models().iter().any(|model| concerns(wait, &model.backend.name)))?;
            Some(Wait { model: reward.name.clone(), ..wait.clone() })
        };
        self.rewards.values().filter_map(main_wait).collect()
    }

    /// Looks up a reward by its name, an alias or its path. An empty name and `default` stand for the only model or reward.
    pub(crate) fn reward(&self, name: &str) -> Result<Arc<NamedReward>, Problem> {
        if let Some(reward) = self.find_reward(name) {
            return Ok(Arc::clone(reward));
        }
        if !name.is_empty() && name != DEFAULT_MODEL {
            let name: String = name.chars().take(MAX_QUOTED_NAME_CHARS).collect();
            let message = format!("the model {name:?} is not served; served models: {}", self.model_names());
            return Err(Problem::new(ProblemCode::UnknownModel, message));
        }

        self.default_reward()
            .cloned()
            .ok_or_else(|| Problem::bad_request("model", format!("name one of {}", self.model_names())))
    }

    /// Finds the weights that a name stands for. An empty name means the only ones, without those of checks.
    pub(crate) fn weights_target(&self, name: &str) -> Result<WeightsTarget, Problem> {
        let mut rewards = self.rewards.values().filter(|reward| reward.may_be_default());
        let shared = rewards.next().and_then(|first| first.main_backend()).filter(|first| {
            rewards.all(|other| other.main_backend().is_some_and(|backend| Arc::ptr_eq(backend, first)))
        });
        let reward = match shared {
            Some(backend) if name.is_empty() && self.default_reward().is_none() => self.reward(&backend.name)?,
            _ => self.reward(name)?,
        };

        let Some(backend) = reward.main_backend().cloned() else {
            let parts = Vec::from_iter(reward.models().iter().map(|model| model.name.as_str())).join(", ");
            return Err(Problem::bad_request(
                "model",
                format!("{} has several models: name one of {parts}", reward.name),
            ));
        };
        Ok(WeightsTarget { backend, reward })
    }

    /// Returns the reward of which this one is a part, or else the same one.
    fn whole_of<'a>(&'a self, reward: &'a NamedReward) -> &'a NamedReward {
        reward.whole.as_ref().and_then(|name| self.rewards.get(name)).map_or(reward, |whole| whole)
    }

    /// Returns true for the reward that answers the calls that name none.
    pub(crate) fn is_default(&self, reward: &NamedReward) -> bool {
        reward.may_be_default() && self.default_reward().is_some()
    }

    fn default_reward(&self) -> Option<&Arc<NamedReward>> {
        only(self.rewards.values().filter(|reward| reward.may_be_default()))
    }

    fn find_reward(&self, name: &str) -> Option<&Arc<NamedReward>> {
        if let Some(reward) = self.rewards.get(name) {
            return Some(reward);
        }
        let by_alias = self.rewards.values().find(|reward| reward.aliases.iter().any(|alias| alias == name));
        by_alias.or_else(|| self.bases().find(|reward| reward.first_model().backend.path.as_deref() == Some(name)))
    }

    /// Lists the names of all models, for error messages.
    fn model_names(&self) -> String {
        self.rewards.keys().cloned().collect::<Vec<_>>().join(", ")
    }
}

/// Returns the element of an iterator that has exactly one.
fn only<T>(mut elements: impl Iterator<Item = T>) -> Option<T> {
    let first = elements.next()?;
    elements.next().is_none().then_some(first)
}

/// Converts a count to the 32 bits that answers have for it.
pub(crate) fn saturating_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
