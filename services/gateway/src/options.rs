//! The options of a gateway as typed values. The caller builds them from flags and files.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use conversation::MessageOptions;
use dispatch::Routing;
use judge::Judge;
use prompt::Encoder;
pub use proto::TENANT_KEY;
use protocol::Versions;
use reward::{MissingReward, Reward, RewardSpec};
use runtime::config::{BytesText, DurationText, Unusable, ensure};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::class_labels::ClassLabels;
use crate::lengths::LengthLimits;
use crate::runs::SampleOptions;
use crate::served_engine::ServedEngine;
use crate::tenants::{KeyOptions, Tenants};

/// All options of a gateway.
pub struct ServiceOptions {
    /// The name of the gateway in the logs of replicas.
    pub name: String,
    /// The models to serve: at least one, with unique names.
    pub models: Vec<ServedModel>,
    /// The rewards of files. Each of these models was opened for their uses of it.
    pub rewards: Vec<RewardSpec>,
    /// Limits on the work held at a time, and timeouts.
    pub limits: ServiceLimits,
    /// Rules for choosing replicas and for dropping those that fail.
    pub routing: Routing,
    /// The weights of tenants.
    pub tenants: Tenants,
    /// API keys.
    pub keys: KeyOptions,
    /// The prompts and responses that the status page shows.
    pub samples: SampleOptions,
    /// Host names that browsers may use for the web page and related paths, besides IP addresses and `localhost`. If
    /// empty, all names are accepted, or none if only this machine can reach the gateway.
    pub hosts: Vec<String>,
    /// Settings of the HTTP dialects.
    pub dialects: Dialects,
    /// The treatment of system messages and of reasoning, for requests that do not choose one.
    pub messages: MessageOptions,
    /// Supported versions of the inner protocol.
    pub protocol: Versions,
}

/// Limits on the work that a gateway holds at a time, and timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ServiceLimits {
    /// Maximum number of tokens that are queued or computed, for each model.
    pub queue_tokens: u64,
    /// Maximum number of conversations that are queued or computed, for each model.
    pub queue_conversations: u64,
    /// Memory for clients' messages, reserved before they are read and released with the answer. At least four times
    /// `message`.
    #[serde(with = "BytesText")]
    pub queue_bytes: usize,
    /// Maximum size of a client's message.
    #[serde(with = "BytesText")]
    pub message: usize,
    /// Maximum number of unanswered items in a stream.
    pub stream_items: NonZeroUsize,
    /// Memory for the cache of tokenized prompts; 0B disables it.
    #[serde(with = "BytesText")]
    pub prompt_cache: usize,
    /// Memory for the cache of scores, used when a client repeats a request; 0B disables it.
    #[serde(with = "BytesText")]
    pub score_cache: usize,
    /// Number of threads that render and tokenize. The maximum is one for each core, and so is the default, up to 64.
    /// Two more keep calls from waiting for those of another size.
    pub tokenizer_threads: NonZeroUsize,
    /// Timeout of calls that do not set one.
    #[serde(with = "DurationText")]
    pub timeout: Duration,
    /// Time after the start of another gateway at which clients are asked to reconnect, so that it gets a share of
    /// them. The load balancer must know it by then. 0s never asks.
    #[serde(with = "DurationText")]
    pub rebalance_after: Duration,
    /// Time for which new calls are still accepted after the gateway was told to stop, so that load balancers can take
    /// it out.
    #[serde(with = "DurationText")]
    pub lame_duck: Duration,
    /// Time that accepted work may still take after that.
    #[serde(with = "DurationText")]
    pub drain: Duration,
}

/// Settings of the HTTP dialects. Their names are in docs/reference/api.md#dialects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Dialects {
    /// Dialects that answer the paths they share with others, the most preferred first.
    pub preferred: Vec<String>,
    /// Dialects whose texts are parsed back into messages and rendered with the model's own template. Of other
    /// dialects, only OpenRLHF, slime and LLaMA-Factory parse texts, and only those in another template.
    pub own_template: Vec<String>,
    /// Reward of a response without a score, unless the address has `missing=`: `raise` fails the request, `lowest` is
    /// the lowest reward of its rubric or group, and a number is used as it is.
    #[schemars(with = "String")]
    pub missing: MissingReward,
    /// Origins of other web pages that may call the gateway (CORS), such as `https://lab.example`. If empty, none may.
    pub origins: Vec<String>,
}

/// A model to serve.
pub struct ServedModel {
    /// The name that clients use.
    pub name: String,
    /// Other names that clients may use. Trainers send the path of their own copy.
    pub aliases: Vec<String>,
    /// The path of its folder, if clients may use that as a name too. It is never listed.
    pub path: Option<String>,
    /// The LoRA adapters that its replicas compute beside it.
    pub adapters: Vec<ServedAdapter>,
    /// The judge that answers under its name, if it is a language model.
    pub judge: Option<Arc<Judge>>,
    /// The engine that computes it in place of replicas.
    pub engine: Option<Arc<ServedEngine>>,
    /// The named rewards that its replicas compute.
    pub rewards: Vec<ServedReward>,
    /// True if it is served only because its rewards name it. They then answer the calls that name no model.
    pub is_only_for_rewards: bool,
    /// Converts conversations to token ids.
    pub encoder: Encoder,
    /// The name of its architecture in transformers, such as `Gemma2ForSequenceClassification`.
    pub architecture: String,
    /// True if vLLM serves its class only with the task `token_classify`. `/pooling` then returns rows by default.
    pub pools_tokens: bool,
    /// The labels, if its head is that of a classifier.
    pub class_labels: Option<ClassLabels>,
    /// The limits on the tokens of a conversation.
    pub lengths: LengthLimits,
    /// Size of the vocabulary. Token ids are below this.
    pub vocab: u32,
    /// Number of features of a conversation: the hidden size.
    pub features: usize,
    /// A digest of the encoder's files. Replicas with another digest are refused.
    pub text_digest: String,
    /// The digest of other files that encode in the same way, which replicas may have instead; empty if none is known.
    pub equivalent_text_digest: String,
    /// A digest of the template for tools; empty if that is no file of its own. Replicas must have the same one.
    pub tool_template_digest: String,
}

/// An adapter to serve beside a model.
pub struct ServedAdapter {
    /// The name that clients use like that of a model.
    pub name: String,
    /// Converts its conversations to token ids. None: the encoder of the model does.
    pub encoder: Option<Encoder>,
    /// A digest of the rules in which that encoder differs. Only replicas with the same one offer the adapter.
    pub rules: Option<String>,
}

/// A reward to serve with a model.
#[derive(Clone)]
pub struct ServedReward {
    /// Its name, its adapter and its options.
    pub definition: Arc<Reward>,
    /// The contents of its judge.
    pub judge: Option<Arc<Judge>>,
}

/// Maximum number of tokenizer threads. No machine has more cores.
const MAX_TOKENIZER_THREADS: usize = 1024;
/// Each thread keeps up to 4 MiB of words and patterns, and a pod without a limit sees all cores of its node.
const MAX_DEFAULT_TOKENIZER_THREADS: NonZeroUsize = NonZeroUsize::MIN.saturating_add(63);

// === impl ServiceOptions ===

impl ServiceOptions {
    /// Creates options for these models, with defaults for everything else.
    pub fn new(models: Vec<ServedModel>) -> Self {
        Self {
            name: "gateway".to_owned(),
            models,
            rewards: Vec::new(),
            limits: ServiceLimits::default(),
            routing: Routing::default(),
            tenants: Tenants::default(),
            keys: KeyOptions::default(),
            samples: SampleOptions::default(),
            hosts: Vec::new(),
            dialects: Dialects::default(),
            messages: MessageOptions::default(),
            protocol: Versions::CURRENT,
        }
    }
}

// === impl ServedModel ===

impl ServedModel {
    /// Returns the number of tokens that must stay free after a sequence.
    pub fn reserved_tokens(&self) -> usize {
        self.engine.as_ref().map_or(0, |engine| engine.reserved_tokens())
    }

    /// Returns the digest of the rules of each adapter that is not encoded like the model.
    pub fn adapter_rules(&self) -> HashMap<String, String> {
        self.adapters.iter().filter_map(|adapter| Some((adapter.name.clone(), adapter.rules.clone()?))).collect()
    }
}

// === impl ServiceLimits ===

impl Default for ServiceLimits {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        Self {
            queue_tokens: 64_000_000,
            queue_conversations: 1_000_000,
            queue_bytes: 256 << 20,
            message: 8 << 20,
            stream_items: NonZeroUsize::MIN.saturating_add(1023),
            prompt_cache: 64 << 20,
            score_cache: 16 << 20,
            tokenizer_threads: cores.min(MAX_DEFAULT_TOKENIZER_THREADS),
            timeout: Duration::from_secs(600),
            rebalance_after: Duration::from_secs(30),
            lame_duck: Duration::ZERO,
            drain: Duration::from_secs(30),
        }
    }
}

impl ServiceLimits {
    /// Checks the limits.
    ///
    /// # Errors
    /// Returns [`Unusable`] with the name of an invalid setting.
    pub fn check(&self) -> Result<(), Unusable> {
        ensure(self.queue_tokens > 0, "limits.queue_tokens", "at least 1")?;
        ensure(self.queue_conversations > 0, "limits.queue_conversations", "at least 1")?;
        ensure(self.message > 0, "limits.message", "more than 0B")?;
        let min_queue_bytes = self.message.saturating_mul(4);
        ensure(self.queue_bytes >= min_queue_bytes, "limits.queue_bytes", "at least four times limits.message")?;
        ensure(self.tokenizer_threads.get() <= MAX_TOKENIZER_THREADS, "limits.tokenizer_threads", "at most 1024")?;
        ensure(!self.timeout.is_zero(), "limits.timeout", "more than 0s")
    }
}
