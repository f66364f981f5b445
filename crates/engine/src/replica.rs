//! Prepares a model for a shard: the options of its worker, and a function that opens the versions that are loaded later.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;

use checkpoint::{Digest, HubOptions};
use model::{Compute, Device};
use prompt::TokenRules;
use proto::shard::v1::WeightsSource;
use runtime::server::ConnectionLimits;
use shard::{OpenVersion, Patience, RanksOptions, WorkerOptions};

use crate::error::{Error, Result};
use crate::memory;
use crate::open::{OpenModel, Purpose, open, open_checked};
use crate::spec::ModelSpec;
use crate::variant::{StoredNormalization, Variant};

/// Number of tokens in the first step of a version with an adapter. The weights of its base have proven themselves, and
/// reading them again takes most of the time of a small step.
const ADAPTER_PROBE_TOKENS: usize = 4;

/// The part of a replica that runs in this process.
#[derive(Debug, Clone)]
pub struct ReplicaSpec {
    /// The name of the model that clients use.
    pub model: String,
    /// The name of the replica; unique in the cluster.
    pub name: String,
    /// The generation of the weights.
    pub generation: u64,
    /// The ranks of this process.
    pub ranks: Range<usize>,
    /// Total number of ranks of the replica.
    pub world_size: usize,
    /// The device and the number format of each rank of this process.
    pub computes: Vec<Compute>,
    /// Total number of CPU threads for these ranks.
    pub threads: usize,
    /// Maximum number of tokens in a step.
    pub step_tokens: usize,
    /// A file with the scores that the weights of the settings must reproduce.
    pub known_answers: Option<PathBuf>,
    /// The address under which others reach the worker; None for the address it listens on.
    pub advertise: Option<String>,
    /// The limits of incoming connections.
    pub connections: ConnectionLimits,
    /// Timeouts.
    pub timeouts: Patience,
}

/// The options of a model's worker, and the function that opens its other versions.
pub type HostedModel = (WorkerOptions, OpenVersion);

/// Opens the versions of a served model.
struct VersionOpener {
    spec: ModelSpec,
    hub: HubOptions,
    replica: ReplicaSpec,
    /// The rules by which gateways encode conversations.
    rules: TokenRules,
    /// The mean and the standard deviation with which gateways normalize scores.
    normalization: Option<StoredNormalization>,
    /// The digest of the text files of the served base.
    base_digest: Digest,
    /// The digest that gateways have.
    text_digest: String,
    /// The digest of the template for tools that gateways have.
    tool_template: Option<Digest>,
}

/// Checks the devices of ranks with their driver, kernels and libraries, before anything is downloaded or loaded. Logs
/// a known fault of the libraries once.
///
/// # Errors
/// If something is missing, with the remedy.
pub fn check_devices(computes: &[Compute], world_size: usize) -> Result<()> {
    static WARNING: Once = Once::new();
    for compute in computes {
        if let Some(warning) = compute.check_start(world_size)? {
            WARNING.call_once(|| tracing::warn!("{warning}"));
        }
    }
    Ok(())
}

/// Opens a model that these replicas will load. Downloads its weights only if it fits their ranks and GPUs.
///
/// # Errors
/// Those of [`open`]. Also if the model does not fit.
pub fn open_for_replicas<'a>(
    spec: &ModelSpec,
    hub: &HubOptions,
    replicas: impl IntoIterator<Item = &'a ReplicaSpec>,
) -> Result<OpenModel> {
    open_checked(spec, hub, Purpose::Compute, |model| {
        let config = &model.main.config;
        for ReplicaSpec { computes, world_size, .. } in replicas {
            config.check_world_size(*world_size)?;
            for compute in computes {
                compute.check(config)?;
                memory::check_gpu(config, compute, *world_size)?;
            }
        }
        Ok(())
    })
}

// === impl OpenModel ===

impl OpenModel {
    /// Returns what a shard needs to hold this model and its later versions.
    ///
    /// # Errors
    /// If the model does not fit the ranks or the devices, or its weights cannot be read.
    pub fn host(&self, replica: &ReplicaSpec, hub: &HubOptions) -> Result<HostedModel> {
        self.refuse_language_model()?;
        let mut options = self.worker_options(replica)?;
        options.known_answers.extend(self.known_answers_of_adapters(replica.step_tokens)?);

        let opener = VersionOpener {
            spec: self.spec.clone(),
            hub: hub.clone(),
            // later versions have other scores
            replica: ReplicaSpec { known_answers: None, ..replica.clone() },
            rules: self.default_variant().rules.clone(),
            normalization: self.default_variant().normalization(),
            base_digest: self.base.text_digest()?,
            text_digest: options.text_digest.clone(),
            tool_template: self.tool_template,
        };
        Ok((options, Arc::new(move |weights| opener.open(weights).map_err(|error| error.to_string()))))
    }

    fn worker_options(&self, replica: &ReplicaSpec) -> Result<WorkerOptions> {
        self.main.config.check_world_size(replica.world_size)?;
        let identity = self.identity(&replica.computes, replica.world_size)?;

        Ok(WorkerOptions {
            model: replica.model.clone(),
            replica: replica.name.clone(),
            ranks: RanksOptions {
                config: self.main.config.clone(),
                weights: self.weights(),
                ranks: replica.ranks.clone(),
                world_size: replica.world_size,
                threads: replica.threads,
                computes: replica.computes.clone(),
            },
            generation: replica.generation,
            fingerprint: identity.replica,
            fingerprints: identity.fingerprints,
            text_digest: self.text_digest()?,
            tool_template_digest: self.tool_template_digest(),
            adapter_rules: self.adapter_rules(),
            step_tokens: replica.step_tokens,
            linger: Duration::ZERO,
            probe_tokens: if self.default_variant().is_unmerged() {
                ADAPTER_PROBE_TOKENS
            } else {
                shard::DEFAULT_PROBE_TOKENS
            },
            known_answers: self.known_answers(replica.known_answers.as_deref(), replica.step_tokens)?,
            advertise: replica.advertise.clone(),
            connections: replica.connections,
            patience: replica.timeouts,
        })
    }
}

// === impl VersionOpener ===

impl VersionOpener {
    /// Finds the weights of a version. Checks that gateways can use it, and that there is memory for it.
    fn open(&self, weights: &WeightsSource) -> Result<WorkerOptions> {
        self.replica.computes.iter().try_for_each(Compute::check_available)?;

        let mut version = self.open_model(weights)?;
        self.apply_tool_template(&mut version)?;
        let mut options = version.worker_options(&self.replica)?;

        // Trainers save the tokenizer again beside an adapter, so its rules count and not its bytes.
        if version.base.text_digest()? == self.base_digest {
            self.check_same_rules(version.default_variant())?;
            options.text_digest.clone_from(&self.text_digest);
        }

        memory::check(&options.ranks)?;
        Ok(options)
    }

    /// Opens a version with its adapter beside the base, so that versions share the base's memory. GPUs merge an adapter
    /// that cannot be computed there, such as one with its own embedding.
    fn open_model(&self, weights: &WeightsSource) -> Result<OpenModel> {
        let open_spec = |spec| open(spec, &self.hub, Purpose::Compute);
        let unmerged = self.spec.for_version(weights, false);
        let merged = self.spec.for_version(weights, true);
        if merged == unmerged || self.replica.computes.iter().all(|compute| compute.device == Device::Cpu) {
            return open_spec(&unmerged);
        }

        // first, so that a failed download is an error, and does not decide how this replica computes the version
        let merged = open_spec(&merged)?;
        let shares_base = |version: &OpenModel| model::check_unmerged(&version.main.config, &version.weights()).is_ok();
        Ok(open_spec(&unmerged).ok().filter(shares_base).unwrap_or(merged))
    }

    /// Gives a version the template for tools of the served model, which gateways use. It must not have another one.
    fn apply_tool_template(&self, version: &mut OpenModel) -> Result<()> {
        if version.default_variant().tool_template.is_some_and(|digest| Some(digest) != self.tool_template) {
            return Err(Error::Settings(
                "its additional_chat_templates/tool_use.jinja is not that of the served model, so gateways cannot use \
                 it: serve it under another name"
                    .to_owned(),
            ));
        }
        version.tool_template = self.tool_template;
        Ok(())
    }

    /// Checks that gateways can encode conversations and normalize scores for a version as for the served model.
    fn check_same_rules(&self, version: &Variant) -> Result<()> {
        let mut differences = version.rules.differing_names(&self.rules);
        if let Some(served) = &self.normalization
            && version.normalization().is_some_and(|normalization| normalization != *served)
        {
            differences.push("mean and std");
        }
        if differences.is_empty() {
            return Ok(());
        }

        Err(Error::Settings(format!(
            "it is read by other rules than the served model ({}), so gateways cannot use it: serve it under another \
             name, or start them with an adapter of the same trainer",
            differences.join(", ")
        )))
    }
}
