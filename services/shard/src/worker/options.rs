//! The options and timeouts of a worker.

use std::collections::BTreeMap;
use std::time::Duration;

use model::PoolSize;
use protocol::Fingerprints;
use runtime::config::{DurationText, Unusable, ensure};
use runtime::server::ConnectionLimits;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::files::{OpenedFiles, ReplicaIdentity};
use crate::known_answers::AnswerFile;
use crate::placement::Placement;
use crate::plan::{CacheSettings, StepTimeLimit};
use crate::pool::PrefixCacheOptions;
use crate::ranks::RanksOptions;

/// Options of a worker.
#[derive(Debug, Clone)]
pub struct WorkerOptions {
    /// The name of the model that clients use.
    pub model: String,
    /// The name of the replica; unique in the cluster.
    pub replica: String,
    /// The ranks of this worker and their model.
    pub ranks: RanksOptions,
    /// The generation of the weights.
    pub generation: u64,
    /// The fingerprint of everything that affects the bits of any score of the replica. All of its workers must have the
    /// same one.
    pub fingerprint: String,
    /// The fingerprints of the model and of each adapter, in the order of the ranks' adapters.
    pub fingerprints: Fingerprints,
    /// The part of the fingerprints that describes the devices, the dtype and the kernels.
    pub numerics: String,
    /// The files that the other options were read from.
    pub files: OpenedFiles,
    /// A digest of config, tokenizer and chat template. Gateways must have the same one, or that of `files`.
    pub text_digest: String,
    /// True if its mean and std are not those in the files of the gateways.
    pub has_other_normalization: bool,
    /// A digest of the template for tools; empty if there is none. Gateways that render tools must have the same one.
    pub tool_template_digest: String,
    /// For each adapter that is not encoded like the model, a digest of its rules. Gateways must have the same one to
    /// use it.
    pub adapter_rules: BTreeMap<String, String>,
    /// Maximum number of tokens in a step.
    pub step_tokens: usize,
    /// The prefix cache.
    pub prefix_cache: PrefixCacheOptions,
    /// Time that a partial step waits for more pieces after the last arrival.
    pub linger: Duration,
    /// Number of tokens of the canary. On CPUs, the first step of an epoch has no others.
    pub probe_tokens: usize,
    /// The scores that the replica must reproduce before it serves.
    pub known_answers: Vec<AnswerFile>,
    /// The address under which others reach this worker; None for the address it listens on.
    pub advertise: Option<String>,
    /// Timeouts.
    pub patience: Patience,
    /// The limits of incoming connections.
    pub connections: ConnectionLimits,
}

/// Timeouts of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Patience {
    /// Interval of heartbeats between the workers of a replica.
    #[serde(with = "DurationText")]
    pub heartbeat: Duration,
    /// Time without a message after which a worker is considered gone.
    #[serde(with = "DurationText")]
    pub silence: Duration,
    /// Timeout for the ranks to connect to each other at the start of an epoch.
    #[serde(with = "DurationText")]
    pub forming: Duration,
    /// Timeout for ranks that wait for another rank within a step, if nothing else shows that it is gone.
    #[serde(with = "DurationText")]
    pub meeting: Duration,
    /// Timeout of each step on GPUs before an epoch serves, for every 8,192 tokens. It includes the start of NCCL.
    #[serde(with = "DurationText")]
    pub first_step: Duration,
    /// Minimum timeout of a step. Ten times the expected duration at the measured rate is added to it. On CPUs
    /// it counts from the last progress within the step.
    #[serde(with = "DurationText")]
    pub step: Duration,
    /// Timeout for finishing accepted work after the worker was told to stop.
    #[serde(with = "DurationText")]
    pub drain: Duration,
    /// Timeout for ranks to return from a step after its epoch has ended.
    #[serde(with = "DurationText")]
    pub quiesce: Duration,
    /// Interval at which a short conversation is computed again. Other bits take the replica out of service.
    #[serde(with = "DurationText")]
    pub canary: Duration,
}

/// Default number of tokens of the canary.
pub const DEFAULT_PROBE_TOKENS: usize = 32;
/// The speed below which a disk counts as failed.
const MIN_DISK_BYTES_PER_SECOND: usize = 5_000_000;

// === impl WorkerOptions ===

impl WorkerOptions {
    /// Sets the place of the weights, and adapts the timeouts to those that are read from disk.
    pub fn place_weights(&mut self, placement: Placement) {
        self.patience = self.patience.for_disk(placement.usage.transient_bytes, placement.step_bytes);
        self.ranks.placement = placement;
    }

    pub(crate) fn identity(&self) -> ReplicaIdentity {
        let digest = self.files.digest.clone();
        ReplicaIdentity { digest, replica: self.fingerprint.clone(), fingerprints: self.fingerprints.clone() }
    }

    pub(crate) fn with_identity(self, identity: ReplicaIdentity) -> Self {
        let ReplicaIdentity { digest, replica, fingerprints } = identity;
        Self { fingerprint: replica, fingerprints, files: OpenedFiles { digest, ..self.files }, ..self }
    }

    /// Returns the maximum number of tokens of a conversation in an epoch with this pool.
    pub(super) fn max_tokens(&self, pool: PoolSize) -> usize {
        self.cache_settings(pool).max_tokens(self.step_tokens)
    }

    /// Returns the leader's settings for an epoch with this pool.
    pub(super) fn cache_settings(&self, pool: PoolSize) -> CacheSettings {
        CacheSettings { shares_pages: self.prefix_cache.shares_pages, ..CacheSettings::new(&self.ranks.config, pool) }
    }
}

// === impl Patience ===

impl Default for Patience {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(500),
            silence: Duration::from_secs(2),
            forming: Duration::from_secs(5),
            meeting: Duration::from_secs(60),
            // NCCL's own limit for connecting, and a minute to compute
            first_step: Duration::from_secs(180),
            step: Duration::from_secs(10),
            drain: Duration::from_secs(60),
            quiesce: Duration::from_secs(60),
            canary: Duration::from_secs(60),
        }
    }
}

impl Patience {
    /// Checks that the timeouts can work.
    ///
    /// # Errors
    /// [`Unusable`], with the name of the setting.
    pub fn check(&self) -> Result<(), Unusable> {
        let Self { heartbeat, silence, forming, meeting, first_step, quiesce, canary, .. } = *self;
        ensure(!heartbeat.is_zero(), "patience.heartbeat", "more than 0s")?;
        ensure(silence > heartbeat, "patience.silence", "more than patience.heartbeat")?;
        ensure(!forming.is_zero(), "patience.forming", "more than 0s")?;
        ensure(!meeting.is_zero(), "patience.meeting", "more than 0s")?;
        ensure(!first_step.is_zero(), "patience.first_step", "more than 0s")?;
        ensure(!canary.is_zero(), "patience.canary", "more than 0s")?;
        ensure(!quiesce.is_zero(), "patience.quiesce", "more than 0s")
    }

    /// Returns the timeouts for ranks that read `step_bytes` in each step, and `transient_bytes` at a time.
    fn for_disk(self, transient_bytes: usize, step_bytes: usize) -> Self {
        let longest_read = |bytes: usize| Duration::from_secs((bytes / MIN_DISK_BYTES_PER_SECOND) as u64);
        let wait = longest_read(transient_bytes);
        Self {
            meeting: self.meeting.saturating_add(wait),
            step: self.step.saturating_add(wait),
            quiesce: self.quiesce.saturating_add(wait),
            canary: self.canary.max(longest_read(step_bytes)),
            ..self
        }
    }

    /// Returns the time limit of a step.
    pub(super) fn step_time_limit(&self) -> StepTimeLimit {
        StepTimeLimit { min: self.step, factor: 10.0, min_rate: 1.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_on_disk_get_time_for_a_read_and_a_rare_canary() {
        assert_eq!(Patience::default().for_disk(0, 0), Patience::default());

        let Patience { step, meeting, canary, .. } = Patience::default().for_disk(2_000_000_000, 54_000_000_000);
        assert_eq!([step, meeting, canary].map(|time| time.as_secs()), [410, 460, 3 * 3600]);
    }
}
