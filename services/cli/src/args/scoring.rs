//! Flags that select the source of scores: a model in this process, or a gateway.

use std::num::{NonZeroU64, NonZeroUsize};
use std::time::Duration;

use anyhow::{Result, ensure};
use assembly::ModelSpec;
use clap::ArgGroup;
use tonic::metadata::{Ascii, MetadataValue};

use super::compute::ComputeArgs;
use super::endpoints::{EndpointAddress, EndpointArgs, KeyArgs, TlsArgs};
use super::hub::HubArgs;
use super::limits::LimitArgs;
use super::model::{ModelArgs, ReadoutArgs};
use super::replicas::ReplicaArgs;
use super::reward::RewardArg;
use super::typed::{TypedFlags, flag_ids};
use super::values::{parse_duration, parse_tenant};
use crate::settings::Catalog;

/// Selects what computes the scores: a model loaded in this process, or a gateway. Flatten it last, because it ends
/// with help headings.
#[derive(Debug, Clone, clap::Args)]
#[command(
    mut_arg("adapter", |adapter| adapter.conflicts_with("endpoint")),
    mut_arg("chat_template", |template| template.conflicts_with("endpoint"))
)]
pub(crate) struct ScoringArgs {
    #[command(flatten)]
    pub(crate) typed: TypedFlags,

    /// Folder with a checkpoint, or owner/name on the Hugging Face hub; with --endpoint, the gateway's name of the
    /// model or the reward
    #[arg(long, value_name = "DIR|OWNER/NAME", required_unless_present = "endpoint")]
    pub(crate) model: Option<String>,

    /// The models of `--reward`, which replace the other flags for the model.
    #[arg(skip)]
    pub(crate) catalog: Catalog,

    #[command(flatten)]
    pub(crate) hub: HubArgs,

    #[command(flatten)]
    pub(crate) readout: ReadoutArgs,

    #[command(flatten)]
    pub(crate) replicas: ReplicaArgs,

    #[command(flatten)]
    pub(crate) limits: LimitArgs,

    #[command(flatten)]
    pub(crate) remote: RemoteArgs,
}

/// Flags of `assay score` for scores from a gateway.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(
    next_help_heading = "Scores from a gateway",
    group(ArgGroup::new("local").multiple(true).conflicts_with("endpoint").args(flag_ids::<ReplicaArgs>()).arg("revision"))
)]
pub(crate) struct RemoteArgs {
    /// Gateways that compute the scores: http://host:port, https://host:port or host:port
    ///
    /// If one fails, the next of the list takes over. Example: --endpoint http://gw-0:7600,http://gw-1:7600
    ///
    /// Without this flag, `assay score` and `assay eval` use ASSAY_URL, unless --model is a path or owner/name.
    #[arg(long, value_name = "URL,...", value_delimiter = ',')]
    endpoint: Vec<EndpointAddress>,

    /// Tenant that the requests are charged to
    #[arg(long, value_name = "NAME", requires = "endpoint", value_parser = parse_tenant)]
    pub(crate) tenant: Option<MetadataValue<Ascii>>,

    /// Timeout of each row at the gateway, such as 30s; its conversations then have the status deadline_exceeded
    /// [default: none]
    #[arg(long, value_name = "DURATION", requires = "endpoint", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,

    /// Time to keep retrying while no gateway can be reached or none has a replica, such as 10m
    #[arg(long, value_name = "DURATION", requires = "endpoint", value_parser = parse_duration, default_value = "60s")]
    pub(crate) retry_for: Duration,

    /// Continue if the gateways start to serve another version of the model
    ///
    /// Scores of two versions are not comparable: a difference between two conversations may come from the versions. By
    /// default a run therefore stops with exit status 2 when a second version appears, for example during an upgrade,
    /// and its output has scores of the first version only. With this flag it continues, and --stats lists all
    /// fingerprints.
    #[arg(long, requires = "endpoint")]
    pub(crate) mixed_versions: bool,

    #[command(flatten)]
    key: KeyArgs,

    #[command(flatten)]
    tls: TlsArgs,
}

/// The flag of `assay score` and `assay eval` for weights that are not served.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct GenerationArg {
    /// Generation of the weights to score with, as from `assay models load` [default: the served one]
    ///
    /// With API keys, this needs a key that was created with --manages-models.
    #[arg(long, value_name = "N", requires = "endpoint", conflicts_with = "mixed_versions")]
    #[arg(help_heading = "Scores from a gateway")]
    pub(crate) generation: Option<NonZeroU64>,
}

// === impl GenerationArg ===

impl GenerationArg {
    /// Returns the name of a model in reports.
    #[cfg(feature = "research")]
    pub(crate) fn report_name(self, model: String) -> String {
        match self.generation {
            Some(generation) => format!("{model} (generation {generation})"),
            None => model,
        }
    }
}

// === impl ScoringArgs ===

impl ScoringArgs {
    /// Returns the flags that run a model in this process. Its files are selected by [`ModelArgs::spec`].
    pub(crate) fn for_local_model(
        model: &ModelArgs,
        tensor_parallel: NonZeroUsize,
        compute: &ComputeArgs,
        limits: &LimitArgs,
    ) -> Self {
        Self {
            typed: TypedFlags::default(),
            model: Some(model.model.clone()),
            catalog: model.catalog.clone(),
            hub: model.hub.clone(),
            readout: model.readout.clone(),
            replicas: ReplicaArgs {
                count: NonZeroUsize::MIN,
                tensor_parallel,
                compute: compute.clone(),
                threads: None,
                max_batch_tokens: None,
            },
            limits: limits.clone(),
            remote: RemoteArgs::default(),
        }
    }

    /// Returns these flags with the model and the options of a reward file, if there is one.
    pub(crate) fn with_reward(&self, reward: &RewardArg) -> Result<Self> {
        let mut limits = self.limits.clone();
        let catalog = reward.load(&mut limits, &self.hub.options())?;
        ensure!(
            catalog.models.is_empty() || !self.remote.has_endpoint(),
            "--reward cannot be used with --endpoint: pass it where the model is served, and name the served reward \
             with --model"
        );
        Ok(Self { catalog, limits, ..self.clone() })
    }

    /// Returns the model to load, or the first of a reward's parts.
    pub(crate) fn spec(&self) -> ModelSpec {
        match self.catalog.weights().first() {
            Some(served) => served.scoring_spec(),
            None => self.readout.spec(self.model.clone().unwrap_or_default(), None),
        }
    }
}

// === impl RemoteArgs ===

impl RemoteArgs {
    /// True if a gateway computes the scores.
    pub(crate) fn has_endpoint(&self) -> bool {
        !self.endpoint.is_empty()
    }

    /// Returns the gateways.
    pub(crate) fn gateways(&self) -> EndpointArgs {
        EndpointArgs { endpoint: self.endpoint.clone(), key: self.key.clone(), tls: self.tls.clone() }
    }
}
