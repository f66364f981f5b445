//! The settings of `assay gateway`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use checkpoint::HubOptions;
use conversation::MessageOptions;
use discovery::Registry;
use dispatch::Routing;
use gateway::tenants::{KeyFile, KeyOptions};
use gateway::{Dialects, SampleOptions, ServedModel, ServiceLimits, ServiceOptions, Tenants};
use runtime::net::Pings;
use runtime::telemetry::Telemetry;
use runtime::tls::{ClientTls, ServerTls};
use runtime::{Network, server};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::catalog::Catalog;
use super::reward_file::locate_judge;
use super::served::ServedSettings;
use super::{ModelSettings, RegistrySettings, Settings, WeightsSpec, ports};

/// The timing of pings to clients. A busy client may need seconds to respond.
const CLIENT_PINGS: Pings = Pings { interval: Duration::from_secs(10), timeout: Duration::from_secs(20) };

/// The settings of a gateway.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize, JsonSchema, clap::Args)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct GatewaySettings {
    /// Name of the gateway in the logs of replicas.
    #[arg(skip)]
    pub(crate) name: String,
    /// Address for clients and for the status page, by default 127.0.0.1:7600. Port 0 selects any free port.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: String,
    /// Address for metrics and health, by default 127.0.0.1:7601; none disables them.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) http: String,
    /// Host names under which browsers may open the status page, besides IP addresses and localhost. If empty, any name
    /// is accepted, or none if listen is a loopback address.
    #[arg(skip)]
    pub(crate) hosts: Vec<String>,
    /// Reward files to serve, each under its name without .toml; in a settings file relative to it. The shards need the
    /// same files.
    #[arg(long = "reward", value_name = "FILE")]
    pub(crate) rewards: Vec<PathBuf>,
    /// These rewards with all models, once the files are read.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) catalog: Option<Catalog>,
    /// TLS for connections from clients.
    #[arg(skip)]
    pub(crate) tls: Option<ServerTls>,
    /// Limits on connections to the port for clients.
    #[arg(skip)]
    pub(crate) connections: server::ConnectionLimits,
    /// TLS for connections to shards.
    #[arg(skip)]
    pub(crate) shards: ShardConnections,
    /// Access to the registry (etcd), which lists the members of the cluster.
    #[command(flatten)]
    pub(crate) registry: RegistrySettings,
    /// Logs and traces.
    #[arg(skip)]
    pub(crate) telemetry: Telemetry,
    /// Limits on queued requests, memory and time.
    #[arg(skip)]
    pub(crate) limits: ServiceLimits,
    /// Rules for choosing replicas and for dropping those that fail.
    #[arg(skip)]
    pub(crate) routing: Routing,
    /// Treatment of system messages and of reasoning, for requests that do not choose one.
    #[arg(skip)]
    pub(crate) messages: MessageOptions,
    /// Settings of the HTTP dialects.
    #[arg(skip)]
    pub(crate) dialects: Dialects,
    /// Weights of the tenants' shares of the throughput, by name; other tenants have 1.
    #[arg(skip)]
    #[schemars(example = serde_json::json!({"lab": 2}))]
    pub(crate) tenants: Tenants,
    /// API keys that are accepted. Without them, no key is needed.
    #[arg(skip)]
    pub(crate) keys: KeyOptions,
    /// Prompts and responses that the status page shows.
    #[arg(skip)]
    pub(crate) samples: SampleOptions,
    /// Models to serve.
    #[arg(skip)]
    pub(crate) models: Vec<ServedSettings>,
}

/// TLS for connections to shards.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ShardConnections {
    /// CAs that the gateway trusts, and its own certificate.
    pub(crate) client: Option<ClientTls>,
}

// === impl GatewaySettings ===

impl Default for GatewaySettings {
    fn default() -> Self {
        Self {
            name: "gateway".to_owned(),
            listen: ports::GATEWAY.to_owned(),
            http: ports::GATEWAY_ADMIN.to_owned(),
            hosts: Vec::new(),
            rewards: Vec::new(),
            catalog: None,
            tls: None,
            connections: server::ConnectionLimits::default(),
            shards: ShardConnections::default(),
            registry: RegistrySettings::default(),
            telemetry: Telemetry::default(),
            limits: ServiceLimits::default(),
            routing: Routing::default(),
            messages: MessageOptions::default(),
            dialects: Dialects::default(),
            tenants: Tenants::default(),
            keys: KeyOptions::default(),
            samples: SampleOptions::default(),
            models: Vec::new(),
        }
    }
}

impl Settings for GatewaySettings {
    fn example() -> Self {
        let served = ServedSettings { model: ModelSettings::new("owner/name"), ..ServedSettings::default() };
        Self { models: vec![served], ..Self::default() }
    }

    fn fill_missing_model(&mut self) -> bool {
        let is_missing = self.catalog().models.is_empty();
        if is_missing {
            self.catalog = Some(Self::example().catalog());
        }
        is_missing
    }

    fn resolve_paths(&mut self, file: &Path) {
        let folder = file.parent().unwrap_or(file);
        self.rewards = self.rewards.iter().map(|reward| folder.join(reward)).collect();
        for served in &mut self.models {
            if let Some(engine) = &mut served.engine {
                engine.resolve(folder, &served.model.source);
            }
            for source in served.judge.iter_mut().chain(served.judges.iter_mut().flat_map(BTreeMap::values_mut)) {
                *source = locate_judge(folder, source);
            }
        }
    }

    fn read_rewards(&mut self) -> Result<()> {
        self.catalog = Some(Catalog::read(self.models.clone(), &self.rewards)?);
        Ok(())
    }

    fn check(&self) -> Result<()> {
        let all = self.catalog().weights();
        ensure!(!all.is_empty(), "no model is served: give --model, or [[models]] in the file, or --reward");

        let mut names = BTreeSet::new();
        for (number, weights) in all.iter().enumerate() {
            let served = &weights.settings;
            ensure!(!served.model.source.is_empty(), "models[{number}]: model is missing");
            weights.spec().readout.named_head()?;

            let adapters = served.model.adapters.iter().flat_map(|adapters| adapters.0.keys());
            let judges = served.judges.iter().flat_map(BTreeMap::keys);
            ensure!(judges.clone().all(|name| !name.is_empty()), "models[{number}]: the name of a judge is empty");
            for name in [&served.name()].into_iter().chain(&served.aliases).chain(adapters).chain(judges) {
                ensure!(
                    names.insert(name.clone()),
                    "models[{number}]: the name {name} is already in use, choose another one"
                );
            }
        }

        self.limits.check()?;
        self.samples.check()?;
        gateway::check_dialects(&self.dialects)?;
        self.keys.check()?;
        Ok(self.routing.check()?)
    }

    fn check_files(&self) -> Result<()> {
        self.client_network()?;
        self.shard_network()?;
        for served in self.catalog().weights() {
            served.engine_spec()?;
            served.locate_error(served.judge_specs().iter().try_for_each(|judge| judge.check()))?;
        }
        self.keys.file.as_deref().map(runtime::config::load::<KeyFile>).transpose()?;
        self.registry.options().map(drop)
    }
}

impl GatewaySettings {
    /// Returns its models, with the rewards that were read.
    pub(crate) fn catalog(&self) -> Catalog {
        self.catalog.clone().unwrap_or_else(|| Catalog::new(self.models.clone()))
    }

    /// Returns the models that shards compute, and not an engine.
    pub(crate) fn models_with_replicas(&self) -> impl Iterator<Item = WeightsSpec> {
        self.catalog().weights().into_iter().filter(|model| model.settings.engine.is_none())
    }

    /// Returns the network for connections from clients.
    pub(crate) fn client_network(&self) -> Result<Network> {
        let tls = self.tls.as_ref().map(|tls| tls.watch("tls")).transpose().context("tls")?;
        Ok(Network::tcp(tls, None).with_pings(CLIENT_PINGS))
    }

    /// Returns the network for connections to shards.
    pub(crate) fn shard_network(&self) -> Result<Network> {
        let client =
            self.shards.client.as_ref().map(|tls| tls.watch("shards.client")).transpose().context("shards.client")?;
        Ok(Network::tcp(None, client))
    }

    /// Returns the gateway's options. Reads the tokenizers of its models.
    pub(crate) async fn options(&self, hub: &HubOptions, registry: &Registry) -> Result<ServiceOptions> {
        let mut models = Vec::new();
        for served in self.catalog().weights() {
            models.push(served.open(hub, registry).await?);
        }
        self.options_for(models)
    }

    /// Returns the options of a gateway that serves these models, if their rewards suit their policies.
    pub(crate) fn options_for(&self, models: Vec<ServedModel>) -> Result<ServiceOptions> {
        models.iter().try_for_each(|model| assembly::check_policies(model, self.messages))?;
        Ok(ServiceOptions {
            name: self.name.clone(),
            rewards: self.catalog().rewards,
            limits: self.limits,
            routing: self.routing,
            tenants: self.tenants.clone(),
            keys: self.keys.clone(),
            samples: self.samples,
            hosts: self.hosts.clone(),
            messages: self.messages,
            dialects: self.dialects.clone(),
            ..ServiceOptions::new(models)
        })
    }
}
