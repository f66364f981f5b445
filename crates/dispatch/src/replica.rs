//! Replicas as the registry, their leaders and this gateway describe them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use protocol::{CostModel, Fingerprints, ReadoutKind, Versions};

/// The id of a replica. It stays the same over all epochs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId(pub u64);

/// The id of a stream to the leader of a replica. The gateway chooses it and never uses it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// A version of a model: everything that determines the bits of a score.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// The generation of the weights.
    pub generation: u64,
    /// The fingerprint of the checkpoint and the numerics.
    pub fingerprint: Arc<str>,
}

/// The facts that tell why two versions differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionDetails {
    /// The fingerprint of the model without its named adapters.
    pub model_fingerprint: Arc<str>,
    /// The kind of device, the dtype, and the versions of libraries and kernels.
    pub numerics: Arc<str>,
}

/// The version that gateways stay with while replicas come and go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// A replica that has served it, by its name in the settings.
    pub replica: Arc<str>,
    /// The version.
    pub version: Version,
    /// Its details; None if a stored hold of 0.8.0 lacks them.
    pub details: Option<VersionDetails>,
    /// The most replicas that have had its numerics at a time; None in a stored hold of 0.8.0.
    pub peak_replicas: Option<u64>,
    /// The generations that are loaded.
    pub loaded: Arc<LoadedVersions>,
}

/// The version that a loaded generation stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedVersion {
    /// The version.
    pub version: Version,
    /// Its numerics, as in [`VersionDetails`].
    pub numerics: Arc<str>,
    /// The fingerprints of the scores of its model and adapters.
    pub fingerprints: Arc<Fingerprints>,
}

/// Loaded versions by their generation.
pub type LoadedVersions = BTreeMap<u64, LoadedVersion>;

/// The generations that replicas hold when they are awake, by the record of their model.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExpectedGenerations {
    /// Those that commands have loaded.
    pub by_commands: BTreeSet<u64>,
    /// Those that the settings of replicas name or have named, unless they were unloaded.
    pub by_settings: BTreeSet<u64>,
}

/// Requirements that a replica must meet to serve a model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaRequirements {
    /// The name of this gateway.
    pub gateway: Arc<str>,
    /// The name of the model.
    pub model: Arc<str>,
    /// Size of the vocabulary. Token ids are below this.
    pub vocab: u32,
    /// Number of tokens of a conversation that every replica must hold. Longer ones go to those that can.
    pub max_conversation_tokens: u64,
    /// Supported versions of the inner protocol.
    pub protocol: Versions,
}

/// The state of a rank.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RankPhase {
    /// It loads its share of the weights.
    Loading,
    /// It waits for the other ranks.
    Ready,
    /// It takes part in an epoch.
    Serving,
    /// It finishes accepted work and leaves.
    Draining,
}

/// The registry's record of a rank.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisteredRank {
    /// The name of the replica.
    pub replica: String,
    /// The name of the replica in the settings of its worker. All versions that the worker holds have the same one.
    pub configured_replica: String,
    /// The number of the rank.
    pub rank: u32,
    /// The name of the model, as clients use it.
    pub model: String,
    /// The state of the rank.
    pub state: RankPhase,
    /// The number of ranks in the replica.
    pub ranks: u32,
    /// The worker that holds the rank.
    pub holder: RankHolder,
    /// The version of the model that it computes.
    pub version: Version,
    /// Its details; None until the files were read.
    pub details: Option<VersionDetails>,
    /// The reason why the weights cannot be loaded; empty if there is none.
    pub problem: String,
}

/// The worker that holds the claim of a rank. The holder of rank 0 leads the replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RankHolder {
    /// The address that it serves at.
    pub address: String,
    /// The epoch that it takes part in; 0 if there is none.
    pub epoch: u64,
    /// The incarnation of the worker. It is only known from the registry, so it proves to the leader that the gateway
    /// has read the registry.
    pub incarnation: u128,
}

/// A change in the registry.
#[derive(Debug, Clone)]
pub enum RegistryChange {
    /// The complete set of records.
    Reset(Vec<RegisteredRank>),
    /// A record was written.
    Written(RegisteredRank),
    /// A generation of a model was promoted, or the choice was left to the number of replicas.
    Promoted {
        /// The name of the model, as clients use it.
        model: String,
        /// The only generation to serve.
        generation: Option<u64>,
    },
    /// The record of a model was written.
    Expected {
        /// The name of the model, as clients use it.
        model: String,
        /// The generations that it expects.
        generations: ExpectedGenerations,
    },
    /// A gateway has written the hold of a model.
    Held {
        /// The name of the model, as clients use it.
        model: String,
        /// The hold.
        hold: Hold,
    },
    /// A process whose model has slept has ended without draining. The view has the name in its settings.
    Vanished(ReplicaView),
    /// Another gateway lists a replica as vanished, for this much longer.
    Missed(ReplicaView, Duration),
    /// The record of a rank was removed.
    Removed {
        /// The name of the replica.
        replica: String,
        /// The number of the rank.
        rank: u32,
    },
}

/// The first message of a leader.
#[derive(Debug, Clone)]
pub struct Welcome {
    /// The chosen version of the inner protocol.
    pub protocol: u32,
    /// The epoch of the replica.
    pub epoch: u64,
    /// The version of the model that it computes.
    pub version: Version,
    /// The number of ranks.
    pub ranks: u32,
    /// The number of outputs of its head.
    pub outputs: u32,
    /// The names of the outputs, the score first. Empty if there is one, or if they are features.
    pub output_names: Arc<[String]>,
    /// The kinds of readout that it offers.
    pub offered_kinds: Arc<[ReadoutKind]>,
    /// Maximum number of tokens in a step.
    pub step_tokens: u64,
    /// Maximum number of tokens of a conversation; 0 stands for `step_tokens`.
    pub max_tokens: u64,
    /// The cost of its tokens.
    pub cost: CostModel,
    /// True if tenants share the pages of its prefix cache.
    pub shares_pages: bool,
    /// True if a step may take longer than a default timeout.
    pub has_long_steps: bool,
    /// Size of the vocabulary. Token ids are below this.
    pub vocab: u32,
    /// The fingerprints of the scores of its model and adapters.
    pub fingerprints: Fingerprints,
}

/// A replica that has started to accept work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Announcement {
    pub(crate) replica: ReplicaId,
    pub(crate) epoch: u64,
    pub(crate) version: Version,
    pub(crate) ranks: usize,
    /// The number of outputs of its head.
    pub(crate) outputs: usize,
    /// The names of the outputs, the score first. Empty if there is one, or if they are features.
    pub(crate) output_names: Arc<[String]>,
    /// The kinds of readout that it offers.
    pub(crate) offered_kinds: Arc<[ReadoutKind]>,
    /// Maximum number of tokens in a step.
    pub(crate) step_tokens: u64,
    /// Maximum number of tokens of a conversation; at least `step_tokens`.
    pub(crate) max_tokens: u64,
    /// The cost of its tokens.
    pub(crate) cost: CostModel,
    /// True if tenants share the pages of its prefix cache.
    pub(crate) shares_pages: bool,
    /// True if a step may take longer than a default timeout.
    pub(crate) has_long_steps: bool,
    /// The fingerprints of the scores of its model and adapters.
    pub(crate) fingerprints: Arc<Fingerprints>,
}

/// The reason why there is no link to a replica.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The connection failed.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// No welcome arrived in time.
    #[error("did not answer in time")]
    WelcomeTimeout,
    /// The leader refuses this gateway.
    #[error("refuses this gateway: {0}")]
    Refuses(String),
    /// The replica does not meet the requirements.
    #[error("is incompatible: {0}")]
    Incompatible(String),
    /// The leader violated the protocol.
    #[error("violates the protocol: {0}")]
    Protocol(&'static str),
    /// The connection broke.
    #[error("the connection broke: {0}")]
    Broken(String),
    /// The leader closed the connection.
    #[error("closed the connection")]
    Closed,
    /// The replica had work and sent neither answers nor credits for too long.
    #[error("stalled: no response to assigned work")]
    Stalled,
    /// The link belongs to an older epoch.
    #[error("a newer epoch was opened")]
    Replaced,
}

/// The version that is served, and the replicas for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Serving {
    /// The version; None before the first election. It is the same for all gateways that follow the registry.
    pub version: Option<Version>,
    /// Number of replicas of this version that accept work from this gateway.
    pub ready: usize,
    /// Number of replicas that would accept work but have another version.
    pub standby: usize,
    /// The kinds of readout that its replicas offer; empty until a replica has reported them.
    pub offered_kinds: Arc<[ReadoutKind]>,
    /// The fingerprints of the scores of the model and its adapters; None until a replica has reported them.
    pub fingerprints: Option<Arc<Fingerprints>>,
    /// For the fingerprint of each named adapter, the oldest loaded generation that has it.
    pub adapter_generations: Arc<BTreeMap<Arc<str>, u64>>,
    /// The generations that calls may name. They stay while their replicas sleep or restart.
    pub loaded: Arc<LoadedVersions>,
    /// Number of tokens of the longest conversation that one of its replicas holds; None until one has reported it.
    pub max_tokens: Option<u64>,
    /// True if a step of one of its replicas may take longer than a default timeout.
    pub has_long_steps: bool,
    /// The cost of its tokens.
    pub cost: CostModel,
}

/// A replica as this gateway sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaView {
    /// The name of the replica.
    pub name: String,
    /// The model that it serves.
    pub model: String,
    /// The address of its leader.
    pub address: String,
    /// Its ranks that have a record.
    pub ranks: BTreeMap<u32, RankView>,
    /// The number of ranks that it should have.
    pub world_size: u32,
    /// Its epoch; 0 if there is none.
    pub epoch: u64,
    /// Its role for this gateway.
    pub role: ReplicaRole,
    /// The speed of its last steps, for tokens at the start of a conversation.
    pub tokens_per_second: Option<u64>,
    /// The factor by which its steps take longer than those of other replicas, if it counts as slow.
    pub slowdown: Option<u32>,
    /// The reason why it gets no work although it is ready, unless it was loaded beside the served generation.
    pub idle_reason: Option<String>,
}

/// A rank, as its record describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RankView {
    /// The name of the replica in the settings of its worker. All versions that the worker holds have the same one.
    pub configured_replica: String,
    /// The state of the rank.
    pub state: RankPhase,
    /// The address of the worker that holds its claim.
    pub address: String,
    /// The version of the model that it would compute.
    pub version: Version,
    /// Its details; None until the files were read.
    pub details: Option<VersionDetails>,
    /// The reason why the weights cannot be loaded; empty if there is none.
    pub problem: String,
}

/// The role of a replica for this gateway.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ReplicaRole {
    /// There is no link, because no leader says that it serves.
    #[default]
    Away,
    /// A link is being opened.
    Dialing,
    /// It accepts work.
    Ready,
    /// It would accept work, but another version is served.
    Standby,
    /// It finishes the work that it has.
    Draining,
    /// The link has ended and will be dialed again. Holds the reason.
    Lost(String),
    /// The replica cannot be used. Holds the reason.
    Refused(String),
}

/// Maximum number of ranks of a replica.
const MAX_RANKS: u32 = 1024;
/// Maximum number of outputs of a head.
const MAX_OUTPUTS: u32 = 1 << 16;

// === impl Version ===

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "generation {} and fingerprint {}", self.generation, self.fingerprint)
    }
}

// === impl ReplicaId ===

impl ReplicaId {
    /// Returns the id of the replica with this name.
    pub fn from_name(name: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        Self(hasher.finish())
    }
}

// === impl Welcome ===

impl Welcome {
    /// Checks the welcome against the requirements and the expected epoch.
    pub(crate) fn check(
        self,
        replica: ReplicaId,
        epoch: u64,
        terms: &ReplicaRequirements,
    ) -> Result<Announcement, LinkError> {
        let Self { protocol, version, ranks, outputs, output_names, step_tokens, vocab, mut fingerprints, .. } = self;
        let unsuited = |reason: String| Err(LinkError::Incompatible(reason));

        if !terms.protocol.contains(protocol) {
            return unsuited(format!("it uses protocol version {protocol}"));
        }
        if self.epoch != epoch {
            return unsuited(format!("it is in epoch {}, not {epoch}", self.epoch));
        }
        if vocab != terms.vocab {
            return unsuited(format!("its vocabulary has {vocab} tokens, not {}", terms.vocab));
        }
        let max_tokens = self.max_tokens.max(step_tokens);
        if max_tokens < terms.max_conversation_tokens {
            let longest = terms.max_conversation_tokens;
            let holder = if max_tokens > step_tokens { "its prefix cache holds" } else { "its steps hold" };
            return unsuited(format!("{holder} {max_tokens} tokens, but a conversation may have {longest}"));
        }

        if ranks == 0 || ranks > MAX_RANKS || outputs == 0 || outputs > MAX_OUTPUTS || version.fingerprint.is_empty() {
            return Err(LinkError::Protocol("the welcome has no or too many ranks or outputs, or no fingerprint"));
        }
        if self.offered_kinds.is_empty() {
            return unsuited("it offers no kind of output that this gateway knows".to_owned());
        }
        let outputs = outputs as usize;
        if !output_names.is_empty() && output_names.len() != outputs {
            return Err(LinkError::Protocol("the welcome has the wrong number of output names"));
        }

        if fingerprints.model.is_empty() {
            fingerprints.model = Arc::clone(&version.fingerprint);
        }

        Ok(Announcement {
            replica,
            epoch,
            version,
            ranks: ranks as usize,
            outputs,
            output_names,
            offered_kinds: self.offered_kinds,
            step_tokens,
            max_tokens,
            cost: self.cost,
            shares_pages: self.shares_pages,
            has_long_steps: self.has_long_steps,
            fingerprints: fingerprints.into(),
        })
    }
}

// === impl Announcement ===

impl Announcement {
    /// Returns true if the replica can compute a conversation with this many tokens.
    pub(crate) fn holds(&self, conversation_tokens: u64) -> bool {
        conversation_tokens <= self.max_tokens
    }
}

// === impl Serving ===

impl Serving {
    /// Returns the version that answers name for an adapter's scores, or for those of the model if the name is empty.
    /// None if it is not known, or if the replicas do not have the adapter.
    pub fn version_of(&self, adapter: &str) -> Option<Version> {
        let version = self.version.as_ref()?;
        let fingerprint = match &self.fingerprints {
            Some(fingerprints) => fingerprints.get(adapter)?,
            None if adapter.is_empty() => &version.fingerprint,
            None => return None,
        };
        Some(Version { generation: version.generation, fingerprint: Arc::clone(fingerprint) })
    }

    /// Returns the state with the weights of a generation in place of the served ones, if that generation is loaded.
    pub fn with_generation(self, generation: Option<u64>) -> Self {
        let Some(loaded) = generation.and_then(|number| self.loaded.get(&number)).cloned() else { return self };
        Self { version: Some(loaded.version), fingerprints: Some(loaded.fingerprints), ..self }
    }

    /// Returns the result of [`Self::version_of`] for a loaded generation.
    pub fn loaded_version_of(&self, generation: u64, adapter: &str) -> Option<Version> {
        Some(Version { generation, fingerprint: Arc::clone(self.loaded.get(&generation)?.fingerprints.get(adapter)?) })
    }
}

// === impl LinkError ===

impl LinkError {
    /// Returns the role of a replica whose link has ended for this reason.
    pub(crate) fn role(&self) -> ReplicaRole {
        match self {
            Self::Refuses(_) | Self::Incompatible(_) | Self::Protocol(_) => ReplicaRole::Refused(self.to_string()),
            _ => ReplicaRole::Lost(self.to_string()),
        }
    }
}

// === impl RankView ===

impl RankView {
    /// Returns the dtype in its numerics, such as `int8` in `cuda NVIDIA H200 int8 kernels=4`; empty if it is not known.
    pub fn dtype(&self) -> &str {
        let mut words = self.details.iter().flat_map(|details| details.numerics.split(' '));
        words.find(|word| ["f32", "bf16", "f16"].contains(word) || word.starts_with("int")).unwrap_or_default()
    }
}

// === impl ReplicaView ===

impl ReplicaView {
    /// Returns true if its version is not that of its settings.
    pub fn is_loaded_later(&self) -> bool {
        self.ranks.values().next().is_some_and(|rank| rank.configured_replica != self.name)
    }

    /// Returns true if it says that it serves, but this gateway has no link to it.
    pub fn is_unreached(&self) -> bool {
        matches!(self.role, ReplicaRole::Dialing | ReplicaRole::Lost(_))
    }

    /// Returns true if a rank loads its weights.
    pub fn is_loading(&self) -> bool {
        self.ranks.values().any(|rank| rank.state == RankPhase::Loading)
    }

    /// Returns true if its weights cannot be loaded, or if gateways cannot use them.
    pub fn has_failed(&self) -> bool {
        matches!(self.role, ReplicaRole::Refused(_)) || self.ranks.values().any(|rank| !rank.problem.is_empty())
    }

    /// Returns the reason why it accepts no work, as a phrase to follow "of them".
    fn reason_for_clients(&self) -> &str {
        match &self.role {
            ReplicaRole::Draining => "is draining",
            ReplicaRole::Ready => "has just joined",
            ReplicaRole::Standby => "has different weights or numerics than the served version",
            ReplicaRole::Dialing => "is still connecting",
            ReplicaRole::Lost(reason) | ReplicaRole::Refused(reason) => reason,
            ReplicaRole::Away if self.has_failed() => "is out of service",
            ReplicaRole::Away if self.is_loading() => "is loading its weights",
            ReplicaRole::Away => "is not serving yet",
        }
    }

    /// Returns the reason why it accepts no work, for operators; empty if it accepts work or the role says enough.
    pub fn reason(&self) -> String {
        if let Some(reason) = &self.idle_reason {
            return reason.clone();
        }
        match (&self.role, self.ranks.get(&0)) {
            (ReplicaRole::Lost(reason) | ReplicaRole::Refused(reason), _) => reason.clone(),
            (ReplicaRole::Standby, Some(rank)) => {
                format!("another version is served, this replica has {}", rank.version)
            }
            (ReplicaRole::Away, None) => "no worker has claimed rank 0".to_owned(),
            (ReplicaRole::Away, Some(leader)) => self.reason_for_absence(leader),
            _ => String::new(),
        }
    }

    fn reason_for_absence(&self, leader: &RankView) -> String {
        if let Some(missing) = (0..self.world_size).find(|rank| !self.ranks.contains_key(rank)) {
            return format!("no worker has claimed rank {missing}");
        }

        if let Some((rank, view)) = self.ranks.iter().find(|(_, view)| view.version != leader.version) {
            return format!(
                "rank {rank} at {} has {}, but rank 0 at {} has {}",
                view.address, view.version, leader.address, leader.version
            );
        }

        let (rank, view) = self.ranks.iter().find(|(_, view)| view.state != RankPhase::Ready).unwrap_or((&0, leader));
        if !view.problem.is_empty() {
            return format!("rank {rank} at {} is out of service: {}", view.address, view.problem);
        }

        let activity = match view.state {
            RankPhase::Loading => "is loading its weights",
            RankPhase::Ready => "is ready, but no epoch has formed yet",
            RankPhase::Serving => "is in an epoch that has ended",
            RankPhase::Draining => "is draining",
        };
        format!("rank {rank}, claimed by {}, {activity}", view.address)
    }
}

/// Explains to a client why no replica of a model accepts work.
pub fn explain_unavailable<'a>(replicas: impl IntoIterator<Item = &'a ReplicaView>) -> String {
    let mut reasons: BTreeMap<&str, usize> = BTreeMap::new();
    for replica in replicas {
        *reasons.entry(replica.reason_for_clients()).or_default() += 1;
    }

    if reasons.is_empty() {
        return "no replica of the model is registered".to_owned();
    }

    let phrases: Vec<_> = reasons.iter().map(|(reason, count)| format!("{count} of them {reason}")).collect();
    format!("no replica of the model is ready: {}", phrases.join("; "))
}
