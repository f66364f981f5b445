//! Flags of `assay keys`.

#![allow(rustdoc::broken_intra_doc_links, reason = "these doc comments are the text of --help, with brackets")]

use std::num::{NonZeroU32, NonZeroU64};
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use gateway::tenants::{Budget, FingerprintPrefix, KeyId, KeyPolicy, Moment, TenantName, current_time};
use reward::RewardDigest;
use runtime::config::DurationText;

use crate::args::{EndpointAddress, KeyArgs, TlsArgs};

/// Create, list, update, rotate and revoke the API keys of gateways
///
///     export ASSAY_API_KEY=$(assay keys create --file keys.toml --tenant ppo-run)
///     assay up --model DIR --keys keys.toml
///
/// Keys are stored in a file (--file), or in etcd for all gateways of a cluster (--etcd). --config
/// reads the place from [keys] in a gateway's settings. Gateways apply changes without a restart.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Keys {
    #[command(subcommand)]
    pub(crate) command: KeysCommand,
}

/// The subcommands of `assay keys`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Create a key and print it; it cannot be shown again
    Create {
        #[command(flatten)]
        store: KeyStoreArgs,
        /// Tenant that requests with this key are charged to
        #[arg(long, value_name = "NAME")]
        tenant: TenantName,
        /// Id of the key, shown in logs and used by these commands [default: random]
        #[arg(long, value_name = "ID")]
        id: Option<KeyId>,
        #[command(flatten)]
        terms: Box<KeyTerms>,
    },
    /// List the keys without their secrets, and what is spent and left of budgets
    List(Box<ListArgs>),
    /// Change the limits and permissions of a key, or the budget of a tenant
    ///
    /// The secret, the spent tokens and all that no flag names stay as they are.
    Update(Box<UpdateArgs>),
    /// Replace the secret of a key, and print the new key
    Rotate {
        #[command(flatten)]
        store: KeyStoreArgs,
        /// Id of the key: its public part, between the two underscores
        id: KeyId,
        /// Time for which the old secret stays valid, such as 24h; 0s revokes all old secrets at once
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = DurationText::parse)]
        overlap: Duration,
    },
    /// Delete keys; requests with them are refused from then on
    Revoke {
        #[command(flatten)]
        store: KeyStoreArgs,
        /// Ids of the keys: their public parts
        #[arg(required = true)]
        ids: Vec<KeyId>,
    },
}

/// Flags of `assay keys list`.
#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) store: KeyStoreArgs,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    /// Gateways that know what the keys of a file have spent; a key without --sees-all shows only its own tenant
    #[arg(long, value_name = "URL,...", value_delimiter = ',', env = "ASSAY_URL", hide_env_values = true)]
    pub(crate) endpoint: Vec<EndpointAddress>,

    #[command(flatten)]
    pub(crate) key: KeyArgs,

    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

/// Flags of `assay keys update`.
#[derive(Debug, clap::Args)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    pub(crate) store: KeyStoreArgs,

    /// Id of the key
    #[arg(required_unless_present = "tenant")]
    pub(crate) id: Option<KeyId>,

    /// Change the budget of this tenant, over all its keys
    #[arg(long, value_name = "NAME", conflicts_with = "id")]
    pub(crate) tenant: Option<TenantName>,

    #[command(flatten)]
    pub(crate) terms: KeyTerms,

    /// Flags to return to their defaults, such as budget,expires
    #[arg(long, value_name = "FLAG,FLAG", value_delimiter = ',', hide_possible_values = true)]
    pub(crate) unset: Vec<Term>,
}

/// The store of the keys.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct KeyStoreArgs {
    /// File with the keys, in TOML
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,

    /// Addresses of etcd nodes that hold the keys of a cluster, such as http://etcd-0:2379
    #[arg(long, value_name = "URL,URL", value_delimiter = ',')]
    pub(crate) etcd: Option<Vec<String>>,

    /// Settings of a gateway: [keys] names the store of the keys, [registry] the access to etcd
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// The permissions and limits of a key.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct KeyTerms {
    /// Models that the key may use [default: all]
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',')]
    pub(crate) models: Vec<String>,

    /// Weight of the tenant's share of the throughput, relative to other tenants [default: the gateway's setting, or 1]
    #[arg(long, value_name = "N")]
    pub(crate) share: Option<NonZeroU32>,

    /// Expiry: a time such as 2027-01-31 or 2027-01-31T12:00:00Z, or a duration from now such as 90d [default: never]
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_moment)]
    pub(crate) expires: Option<Moment>,

    /// Maximum conversations per second, averaged over a minute [default: no limit, here and below]
    #[arg(long, value_name = "N")]
    pub(crate) conversations_per_second: Option<NonZeroU32>,

    /// Maximum tokens per minute; a shared prefix counts for each conversation
    #[arg(long, value_name = "N")]
    pub(crate) tokens_per_minute: Option<NonZeroU64>,

    /// Maximum tokens in requests without a response yet
    #[arg(long, value_name = "N")]
    pub(crate) tokens_in_flight: Option<NonZeroU64>,

    /// Maximum tokens per day or month (UTC), such as 5000000/day
    #[arg(long, value_name = "N/day|N/month")]
    pub(crate) budget: Option<Budget>,

    /// Let the key see the usage and queues of all tenants, not only of its own
    #[arg(long)]
    pub(crate) sees_all: bool,

    /// Let the key load, promote and unload weights with `assay models`
    #[arg(long)]
    pub(crate) manages_models: bool,

    /// Score only with loaded weights whose fingerprint starts with this
    #[arg(long, value_name = "FINGERPRINT")]
    pub(crate) fingerprint: Option<FingerprintPrefix>,

    /// Score only with the reward that has this digest, which `assay status` shows
    #[arg(long, value_name = "DIGEST", value_parser = |text: &str| RewardDigest::try_from(text.to_owned()))]
    pub(crate) reward_digest: Option<RewardDigest>,

    /// Score only with this generation, for as long as it is loaded
    #[arg(long, value_name = "N")]
    pub(crate) generation: Option<u64>,
}

/// One of the [`KeyTerms`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Term {
    Models,
    Share,
    Expires,
    ConversationsPerSecond,
    TokensPerMinute,
    TokensInFlight,
    Budget,
    SeesAll,
    ManagesModels,
    Fingerprint,
    Generation,
    RewardDigest,
}

// === impl KeyTerms ===

impl KeyTerms {
    /// Returns the policy with the terms that are given. The others stay as they are.
    pub(crate) fn applied_to(&self, policy: KeyPolicy) -> KeyPolicy {
        KeyPolicy {
            models: if self.models.is_empty() { policy.models } else { Some(self.models.iter().cloned().collect()) },
            share: self.share.or(policy.share),
            expires: self.expires.or(policy.expires),
            conversations_per_second: self.conversations_per_second.or(policy.conversations_per_second),
            tokens_per_minute: self.tokens_per_minute.or(policy.tokens_per_minute),
            tokens_in_flight: self.tokens_in_flight.or(policy.tokens_in_flight),
            budget: self.budget.or(policy.budget),
            generation: self.generation.or(policy.generation),
            fingerprint: self.fingerprint.clone().or(policy.fingerprint),
            reward_digest: self.reward_digest.clone().or(policy.reward_digest),
            sees_all: self.sees_all || policy.sees_all,
            manages_models: self.manages_models || policy.manages_models,
            ..policy
        }
    }
}

// === impl Term ===

impl Term {
    /// Returns this term of a policy to its default.
    pub(crate) fn unset(self, policy: &mut KeyPolicy) {
        match self {
            Self::Models => policy.models = None,
            Self::Share => policy.share = None,
            Self::Expires => policy.expires = None,
            Self::ConversationsPerSecond => policy.conversations_per_second = None,
            Self::TokensPerMinute => policy.tokens_per_minute = None,
            Self::TokensInFlight => policy.tokens_in_flight = None,
            Self::Budget => policy.budget = None,
            Self::SeesAll => policy.sees_all = false,
            Self::ManagesModels => policy.manages_models = false,
            Self::Fingerprint => policy.fingerprint = None,
            Self::RewardDigest => policy.reward_digest = None,
            Self::Generation => policy.generation = None,
        }
    }
}

/// Parses a time, or a duration from now.
fn parse_moment(text: &str) -> Result<Moment, String> {
    // The parser of durations has no days, because their length can vary.
    let days = text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok());
    let duration = days.map(|days| Duration::from_secs(24 * 3600) * days).or_else(|| DurationText::parse(text).ok());

    match duration {
        Some(duration) => Ok(current_time() + duration),
        None => text.parse(),
    }
}
