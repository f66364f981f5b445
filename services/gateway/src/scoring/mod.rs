//! Request handling that all client protocols share: authenticates callers, has conversations scored by a model's task,
//! and assembles the answers. `grpc` and `http` are thin layers over it. No type of either is used here.
//!
//! ```text
//! edge --Caller, CallOptions, ScoreInput--> token ids --runner--> outcomes --Answer--> edge
//! ```

mod call;
mod caller;
mod draft;
mod given;
mod kept;
mod lane;
mod readout;
mod samples;
mod sequence;
mod shorten;
mod tokenize;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch::{Serving, Version};
use prompt::{Encoder, Normalization, Steps};
use proto::v1::ProblemCode;
use protocol::ReadoutKind;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

pub(crate) use self::call::{Answer, Answered, Times};
pub(crate) use self::caller::Caller;
pub(crate) use self::given::ScoreInput;
pub(crate) use self::kept::ScoreCache;
pub(crate) use self::lane::{CallLane, StreamLane};
pub(crate) use self::samples::{Sampler, ServedScore, TrafficSample, TrafficSamples};
use self::sequence::Sequences;
pub(crate) use self::tokenize::Shown;
use crate::metrics;
use crate::options::ServedAdapter;
use crate::problem::Problem;
use crate::runner;
use crate::tenants::Accounts;
use crate::tokenizers::Tokenizers;

/// A served model, or an adapter of one.
#[derive(Clone)]
pub(crate) struct Model {
    pub(crate) name: String,
    /// Other names that clients may use.
    pub(crate) aliases: Vec<String>,
    /// The name of the model whose replicas compute it: its own, or that of the adapter's base.
    pub(crate) base: String,
    /// The name of the adapter among those of the base; empty if it is none.
    pub(crate) adapter: Arc<str>,
    pub(crate) encoder: Arc<Encoder>,
    /// The mean and the deviation of its scores. Those of a base do not hold for an adapter.
    pub(crate) normalization: Option<Normalization>,
    /// Such as `Gemma2ForSequenceClassification`.
    pub(crate) architecture: String,
    /// True if vLLM returns a row for each token of this model.
    pub(crate) pools_tokens: bool,
    pub(crate) max_length: usize,
    pub(crate) runner: runner::Handle,
    /// The samples of its traffic, without that of its adapters.
    pub(crate) sampler: Arc<Sampler>,
}

/// The public description of a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Listed {
    pub(crate) name: String,
    /// Generation of the weights; 0 until a replica was ready.
    pub(crate) generation: u64,
    /// Fingerprint of everything that determines the bits of a score; empty until a replica was ready.
    pub(crate) fingerprint: String,
    /// Maximum number of tokens in a conversation.
    pub(crate) max_length: usize,
    /// Number of replicas that accept work.
    pub(crate) replicas_ready: usize,
}

/// State that all calls share.
pub(crate) struct ScoringService {
    pub(crate) models: BTreeMap<String, Arc<Model>>,
    pub(crate) tokenizers: Tokenizers,
    pub(crate) accounts: Arc<Accounts>,
    /// The cache of recent scores.
    pub(crate) kept: Arc<ScoreCache>,
    pub(crate) default_timeout: Duration,
    pub(crate) stream_items: usize,
    /// Maximum size in bytes of a client's message.
    pub(crate) largest: usize,
    pub(crate) lanes: AtomicU64,
    pub(crate) sequences: Mutex<Sequences>,
    /// Cancelled when the gateway stops accepting calls.
    pub(crate) ending: CancellationToken,
    /// Cancelled when the gateway gives up accepted calls.
    pub(crate) ended: CancellationToken,
}

/// The model, tokenizer options and output kind of a call.
#[derive(Clone)]
pub(crate) struct CallOptions {
    model: Arc<Model>,
    options: prompt::Options,
    kind: ReadoutKind,
    /// The normalization of scores, if the caller wants it.
    normalization: Option<Normalization>,
    /// Positions at which scores are read besides the usual one.
    steps: Steps,
    /// The least generation of the served weights.
    min_generation: u64,
    /// The generation to score with, whether or not it is served.
    generation: Option<u64>,
}

/// Counts a call when it is dropped, so that cancelled calls are counted too.
pub(crate) struct Counted {
    call: &'static str,
    code: tonic::Code,
}

// === impl ScoringService ===

impl ScoringService {
    /// Runs a call and counts it under this name. Returns an error if the gateway shuts down before the call is done.
    pub(crate) async fn call<T>(
        &self,
        name: &'static str,
        work: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let counted = Counted::new(name);
        let done = match self.ending.is_cancelled() {
            true => None,
            false => self.ended.run_until_cancelled(work).await,
        };
        let done = done.unwrap_or_else(|| Err(Problem::ending()));
        counted.with(done.as_ref().err().map_or(tonic::Code::Ok, Problem::call));
        done
    }

    /// Looks up the model and checks the options of a call for scores. Errors name the field, `model` or `max_length`.
    pub(crate) fn reading(&self, model: &str, options: prompt::Options) -> Result<CallOptions, Problem> {
        let model = self.model(model)?;
        let limit = options.max_length.unwrap_or(model.max_length);
        if limit > model.max_length {
            let message = format!("{limit} exceeds the model's limit of {} tokens", model.max_length);
            return Err(Problem::bad_request("max_length", message));
        }
        let options = prompt::Options { max_length: Some(limit), ..options };
        let steps = model.encoder.pooling().steps();
        Ok(CallOptions {
            model,
            options,
            kind: ReadoutKind::Score,
            normalization: None,
            steps,
            min_generation: 0,
            generation: None,
        })
    }

    /// Returns the models that are no adapters.
    pub(crate) fn bases(&self) -> impl Iterator<Item = &Arc<Model>> + Clone {
        self.models.values().filter(|model| model.adapter.is_empty())
    }

    /// Looks up a model by its name or an alias; the only model if the name is empty.
    pub(crate) fn model(&self, name: &str) -> Result<Arc<Model>, Problem> {
        let served = || self.models.keys().cloned().collect::<Vec<_>>().join(", ");
        let mut models = self.bases();
        match (name, models.next(), models.next()) {
            ("", Some(only), None) => Ok(Arc::clone(only)),
            ("", ..) => Err(Problem::bad_request("model", format!("name one of {}", served()))),
            _ => self.named(name).cloned().ok_or_else(|| {
                let name: String = name.chars().take(200).collect();
                let message = format!("the model {name:?} is not served; served models: {}", served());
                Problem::new(ProblemCode::UnknownModel, message)
            }),
        }
    }

    fn named(&self, name: &str) -> Option<&Arc<Model>> {
        let is_alias = |model: &&Arc<Model>| model.aliases.iter().any(|alias| alias == name);
        self.models.get(name).or_else(|| self.models.values().find(is_alias))
    }
}

// === impl Model ===

impl Model {
    /// Returns the model, and each of its adapters as a model of its own. An adapter is also known as `model:adapter`.
    pub(crate) fn with_adapters(self, adapters: Vec<ServedAdapter>) -> impl Iterator<Item = Self> {
        let adapted = |ServedAdapter { name, encoder, .. }| {
            let names = std::iter::once(&self.name).chain(&self.aliases);
            let aliases = names.map(|base| format!("{base}:{name}")).collect();
            let normalization = encoder.as_ref().and_then(Encoder::normalization);
            let encoder = encoder.map_or_else(|| Arc::clone(&self.encoder), Arc::new);
            Self { aliases, adapter: name.as_str().into(), name, encoder, normalization, ..self.clone() }
        };
        let adapted: Vec<_> = adapters.into_iter().map(adapted).collect();
        std::iter::once(self).chain(adapted)
    }

    /// Returns the current public description of the model.
    pub(crate) fn listed(&self) -> Listed {
        let serving = self.runner.serving();
        let version = serving.version_of(&self.adapter);
        let replicas_ready = if version.is_some() { serving.ready } else { 0 };
        let version = version.map(|it| (it.generation, it.fingerprint.to_string()));
        let (generation, fingerprint) = version.unwrap_or_default();
        let (name, max_length) = (self.name.clone(), self.max_length);
        Listed { name, generation, fingerprint, max_length, replicas_ready }
    }

    /// Returns the fingerprints that earlier kernels gave to the served weights with this fingerprint.
    pub(crate) fn earlier_fingerprints(&self, fingerprint: &str) -> Vec<String> {
        self.runner.serving().fingerprints.map(|known| known.earlier_of(fingerprint)).unwrap_or_default()
    }

    /// Returns the kinds of readout that the model is served for; none until a replica has reported them.
    pub(crate) fn offered_kinds(&self) -> Arc<[ReadoutKind]> {
        self.runner.serving().offered_kinds
    }

    /// Returns the version that is served, or an error if the replicas have no scores of this model or adapter.
    fn served(&self, serving: &Serving) -> Result<Option<Version>, Problem> {
        let of_base = serving.fingerprints.as_deref().filter(|_| self.adapter.is_empty());
        if let Some(replicas) = of_base.filter(|replicas| replicas.is_only_a_base) {
            let adapters = replicas.adapters.keys().cloned().collect::<Vec<_>>().join(", ");
            let message = format!("{:?} has no reward head: name one of its adapters: {adapters}", self.base);
            return Err(Problem::bad_request("model", message));
        }

        let version = serving.version_of(&self.adapter);
        if serving.ready > 0 && version.is_none() {
            let (base, adapter) = (&self.base, &self.adapter);
            let message = format!(
                "the replicas of {base:?} do not have the adapter {adapter:?}: add it to their settings, with the same \
                 files as in those of the gateway"
            );
            return Err(Problem::new(ProblemCode::Unavailable, message));
        }
        Ok(version)
    }

    /// Returns true if the served weights have this generation or a later one.
    fn has_generation(&self, least: u64) -> bool {
        least == 0 || self.runner.serving().version.is_some_and(|version| version.generation >= least)
    }

    /// Waits until the served weights have this generation or a later one.
    async fn until_generation(&self, least: u64, deadline: Instant) -> Result<(), Problem> {
        let mut serving = self.runner.watcher().changes();
        let is_there = |serving: &Serving| serving.version.as_ref().is_some_and(|it| it.generation >= least);
        // the task of the model ends with the gateway
        if timeout_at(deadline, serving.wait_for(is_there)).await.is_ok_and(|found| found.is_ok()) {
            return Ok(());
        }
        let served = self.runner.serving().version.map_or(0, |version| version.generation);
        let message = format!("generation {least} is not served yet; the served generation is {served}");
        Err(Problem::new(ProblemCode::Unavailable, message))
    }

    /// Explains why no replica accepts work; None if one does.
    async fn why_none(&self) -> Option<String> {
        match self.runner.serving().ready {
            0 => Some(self.runner.why_none(&self.base).await),
            _ => None,
        }
    }
}

// === impl CallOptions ===

impl CallOptions {
    /// Returns the model.
    pub(crate) fn model(&self) -> &Model {
        &self.model
    }

    /// Returns true if the model scores steps. Its scores are probabilities.
    pub(crate) fn scores_steps(&self) -> bool {
        self.model.encoder.pooling().steps() != Steps::None
    }

    /// Returns true if the call gets scores of the served weights, without an adapter.
    fn is_plain(&self) -> bool {
        self.kind == ReadoutKind::Score && self.generation.is_none() && self.model.adapter.is_empty()
    }

    /// Returns the kind of readout.
    pub(crate) fn kind(&self) -> ReadoutKind {
        self.kind
    }

    /// Returns the same settings for another kind of readout.
    pub(crate) fn with_kind(self, kind: ReadoutKind) -> Self {
        let steps = if kind == ReadoutKind::Features { Steps::None } else { self.steps };
        Self { kind, steps, ..self }
    }

    /// Returns the same settings with scores after each `token`, or after these numbers of tokens. Without either, only
    /// models that score steps have them.
    pub(crate) fn with_steps(self, token: &str, positions: Vec<u32>) -> Result<Self, Problem> {
        let steps = match (token, positions.is_empty()) {
            ("", true) => return Ok(self),
            _ if self.kind == ReadoutKind::Features => {
                return Err(no_steps_of_features("output"));
            }
            ("", false) => Steps::At(positions.into()),
            (_, false) => {
                return Err(Problem::bad_request("step_positions", "give either step_token or step_positions"));
            }
            (token, true) => match self.model.encoder.token_id(token) {
                Some(id) => Steps::After(id),
                None => {
                    let token: String = token.chars().take(100).collect();
                    let message = format!("the model has no token {token:?}; its tokens are in tokenizer.json");
                    return Err(Problem::bad_request("step_token", message));
                }
            },
        };
        Ok(Self { steps, ..self })
    }

    /// Returns the same settings for weights of this generation or a later one, or of exactly the second generation. Zero
    /// stands for any.
    pub(crate) fn with_generations(self, least: u64, exact: u64) -> Self {
        Self { min_generation: least, generation: (exact > 0).then_some(exact), ..self }
    }

    /// Returns the same settings with normalized scores, if `normalize` is true.
    pub(crate) fn with_normalization(self, normalize: bool) -> Result<Self, Problem> {
        if normalize && self.kind == ReadoutKind::Features {
            return Err(Problem::bad_request("normalize", "only scores can be normalized, not features"));
        }
        let normalization = self.model.normalization.filter(|_| normalize);
        if normalize && normalization.is_none() {
            let message = "the model's config.json has no mean and std: omit this option to get raw scores";
            return Err(Problem::bad_request("normalize", message));
        }
        Ok(Self { normalization, ..self })
    }
}

/// Returns the error for steps of features. `option` is the one that is wrong.
fn no_steps_of_features(option: &str) -> Problem {
    Problem::bad_request(option, "steps are available only for scores, not for features")
}

// === impl Counted ===

impl Counted {
    pub(crate) fn new(call: &'static str) -> Self {
        Self { call, code: tonic::Code::Cancelled }
    }

    pub(crate) fn with(mut self, code: tonic::Code) {
        self.code = code;
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        metrics::request_done(self.call, self.code);
    }
}
