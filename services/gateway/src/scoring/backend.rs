//! One set of weights, with the task that has it computed. Its adapters, judges and rewards all share it.

use std::sync::Arc;
use std::time::Duration;

use dispatch::Serving;
use prompt::Encoder;
use proto::v1::{ProblemCode, ReplicaKind, WaitReason};
use protocol::ReadoutKind;
use tokio::time::{Instant, timeout, timeout_at};

use super::traffic::Sampler;
use crate::class_labels::ClassLabels;
use crate::options::ServedModel;
use crate::problem::Problem;
use crate::runner;
use crate::waits::{Waits, explain};

/// A set of weights.
pub(crate) struct Backend {
    pub(crate) name: String,
    /// Other names that clients may use.
    pub(crate) aliases: Vec<String>,
    /// The path of its folder, if clients may use that as a name too. It is never listed.
    pub(crate) path: Option<String>,
    /// The servers that compute it.
    pub(crate) kind: ReplicaKind,
    /// Number of tokens that they need after a sequence.
    pub(super) reserved_tokens: usize,
    /// Its encoder, with the cache of prompts.
    pub(super) encoder: Arc<Encoder>,
    /// Size of the vocabulary. Token ids are below this.
    pub(super) vocab: u32,
    /// Number of features of a conversation: the hidden size.
    pub(super) features: usize,
    /// Such as `Gemma2ForSequenceClassification`.
    pub(crate) architecture: String,
    /// True if vLLM returns a row for each token of this model.
    pub(crate) pools_tokens: bool,
    /// The labels, if its head is that of a classifier.
    pub(crate) class_labels: Option<ClassLabels>,
    /// Maximum number of tokens that its queue admits of one call.
    pub(super) max_call_tokens: u64,
    pub(crate) runner: runner::Handle,
    waits: Arc<Waits>,
    /// The samples of its traffic, without that of its adapters.
    pub(crate) sampler: Arc<Sampler>,
}

impl Backend {
    pub(crate) fn new(
        served: &ServedModel,
        encoder: Arc<Encoder>,
        runner: runner::Handle,
        max_call_tokens: u64,
        waits: Arc<Waits>,
    ) -> Self {
        Self {
            name: served.name.clone(),
            aliases: served.aliases.clone(),
            path: served.path.clone(),
            kind: if served.engine.is_some() { ReplicaKind::Engine } else { ReplicaKind::Shards },
            reserved_tokens: served.reserved_tokens(),
            encoder,
            vocab: served.vocab,
            features: served.features,
            architecture: served.architecture.clone(),
            pools_tokens: served.pools_tokens,
            class_labels: served.class_labels.clone(),
            max_call_tokens,
            runner,
            waits,
            sampler: Arc::default(),
        }
    }

    /// Returns the kinds of readout that the model is served for; none until a replica has reported them.
    pub(crate) fn offered_kinds(&self) -> Arc<[ReadoutKind]> {
        self.runner.serving().offered_kinds
    }

    /// Returns true if the served weights have this generation or a later one.
    pub(super) fn has_generation(&self, min_generation: u64) -> bool {
        serves_generation(&self.runner.serving(), min_generation)
    }

    /// Waits until the served weights have this generation or a later one.
    pub(super) async fn wait_for_generation(&self, min_generation: u64, deadline: Instant) -> Result<(), Problem> {
        let mut changes = self.runner.watcher().changes();
        let reached = changes.wait_for(|serving| serves_generation(serving, min_generation));
        // the inner result is an error if the task of the model has ended with the gateway
        if timeout_at(deadline, reached).await.is_ok_and(|result| result.is_ok()) {
            return Ok(());
        }

        let served = self.runner.serving().version.map_or(0, |version| version.generation);
        let message = format!("generation {min_generation} is not served yet; the served generation is {served}");
        Err(Problem::new(ProblemCode::Unavailable, message))
    }

    /// Waits until no replica has been ready for this time, and returns the reason.
    pub(super) async fn wait_for_outage(&self, limit: Duration) -> Option<Problem> {
        let mut changes = self.runner.watcher().changes();
        loop {
            changes.wait_for(|serving| serving.ready == 0).await.ok()?;
            let has_recovered = timeout(limit, changes.wait_for(|serving| serving.ready > 0)).await.is_ok();
            if !has_recovered && let Some(reason) = self.explain_outage().await {
                return Some(Problem::new(ProblemCode::Unavailable, reason));
            }
            // the task of the model ends with the gateway
            changes.has_changed().ok()?;
        }
    }

    /// Explains why no replica accepts work; None if one does.
    pub(super) async fn explain_outage(&self) -> Option<String> {
        if self.runner.serving().ready > 0 {
            return None;
        }
        if self.waits.outage(&self.name) == Some(WaitReason::Asleep) {
            return Some(explain(WaitReason::Asleep).to_owned());
        }
        Some(self.runner.explain_unavailable(&self.name).await)
    }
}

fn serves_generation(serving: &Serving, min_generation: u64) -> bool {
    serving.version.as_ref().is_some_and(|version| version.generation >= min_generation)
}
