//! The settings of `assay gateway`.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use checkpoint::HubOptions;
use clap::ArgGroup;
use conversation::MessageOptions;
use discovery::Registry;
use dispatch::Routing;
use engine::{JudgeSpec, ModelSpec, Purpose, ServedSpec};
use gateway::tenants::{KeyFile, KeyOptions, SampleOptions};
use gateway::{Dialects, ServedModel, ServiceLimits, ServiceOptions, Tenants};
use model::Output;
use runtime::net::Pings;
use runtime::telemetry::Telemetry;
use runtime::tls::{ClientTls, ServerTls};
use runtime::{Network, server};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use super::{DEFAULT_STEP_TOKENS, ModelSettings, OutputKind, RegistrySettings, Settings, ShardModel, ports};

/// The timing of pings to clients. A busy client may need seconds to respond.
const CLIENT_PINGS: Pings = Pings { interval: Duration::from_secs(10), timeout: Duration::from_secs(20) };
/// Time to wait for the record of a model that has its files. The gateway starts without it then.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// Has no effect: version 1 of the inner protocol is always refused.
    #[arg(skip)]
    #[schemars(extend("deprecated" = true))]
    pub(crate) refuse_protocol_1: bool,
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

/// A model that a gateway serves.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, Serialize, JsonSchema, clap::Args)]
#[serde(default)]
#[command(
    mut_arg("model", |model| model.required(false).default_value("").hide_default_value(true).group("source").help(
        "Model to serve instead of those in the settings file: a folder, or owner/name on the hub"
    )),
    group(ArgGroup::new("of_model").multiple(true).requires("source")
        .args(["name", "adapters", "adapter", "chat_template", "reward_head", "score_label", "bos"]))
)]
pub(crate) struct ServedSettings {
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) model: ModelSettings,
    /// Other names of the model for clients. Many trainers send the path of their own copy of the model.
    #[arg(skip)]
    pub(crate) aliases: Vec<String>,
    /// Maximum tokens in a conversation; by default the model's limit, as far as a replica holds it. Without it,
    /// requests that truncate and name no length keep at most 8192 (the default size of a step).
    #[arg(long, value_name = "N", requires = "source")]
    #[schemars(example = 4096)]
    pub(crate) max_length: Option<NonZeroUsize>,
    /// Judge with which a language model is served: a file, relative to this one, or a built-in judge, which `assay
    /// judges` lists. The shards need output_kind = "labels".
    #[arg(skip)]
    #[schemars(example = &"default")]
    pub(crate) judge: Option<String>,
    /// Further judges on the same replicas, by name. Clients use such a name like that of a model.
    #[arg(skip)]
    #[schemars(example = json!({ "tone": "tone.toml" }))]
    pub(crate) judges: Option<BTreeMap<String, String>>,
}

// === impl GatewaySettings ===

impl Default for GatewaySettings {
    fn default() -> Self {
        Self {
            name: "gateway".to_owned(),
            listen: ports::GATEWAY.to_owned(),
            http: ports::GATEWAY_ADMIN.to_owned(),
            hosts: Vec::new(),
            refuse_protocol_1: false,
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
        let is_missing = self.models.is_empty();
        if is_missing {
            self.models = Self::example().models;
        }
        is_missing
    }

    fn resolve_paths(&mut self, file: &Path) {
        let folder = file.parent().unwrap_or(file);
        for served in &mut self.models {
            for source in served.judge.iter_mut().chain(served.judges.iter_mut().flat_map(BTreeMap::values_mut)) {
                if !judge::BUILT_IN.contains(&source.as_str()) {
                    *source = folder.join(&source).display().to_string();
                }
            }
        }
    }

    fn check(&self) -> Result<()> {
        ensure!(!self.models.is_empty(), "no model is served: give --model, or [[models]] in the file");

        let mut names = BTreeSet::new();
        for (number, served) in self.models.iter().enumerate() {
            ensure!(!served.model.source.is_empty(), "models[{number}]: model is missing");
            served.spec().readout.named_head()?;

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
        for judge in self.models.iter().flat_map(ServedSettings::judge_specs) {
            judge.check()?;
        }
        self.keys.file.as_deref().map(runtime::config::load::<KeyFile>).transpose()?;
        self.registry.options().map(drop)
    }
}

impl GatewaySettings {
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
        for served in &self.models {
            models.push(served.open(hub, registry).await.with_context(|| served.model.source.clone())?);
        }
        Ok(self.options_for(models))
    }

    /// Returns the options of a gateway that serves these models.
    pub(crate) fn options_for(&self, models: Vec<ServedModel>) -> ServiceOptions {
        ServiceOptions {
            name: self.name.clone(),
            limits: self.limits,
            routing: self.routing,
            tenants: self.tenants.clone(),
            keys: self.keys.clone(),
            samples: self.samples,
            hosts: self.hosts.clone(),
            messages: self.messages,
            dialects: self.dialects.clone(),
            ..ServiceOptions::new(models)
        }
    }
}

// === impl ServedSettings ===

impl ServedSettings {
    /// Opens the model. If its files are gone, those of a later generation may take their place.
    async fn open(&self, hub: &HubOptions, registry: &Registry) -> Result<ServedModel> {
        let spec = self.spec();
        let served = self.served_spec(DEFAULT_STEP_TOKENS.get());
        let error = match engine::open(&spec, hub, Purpose::Encode) {
            Ok(model) => {
                let record = timeout(RECORD_TIMEOUT, shard::read_record(registry, &served.name)).await;
                return Ok(engine::serve_in_cluster(&model, hub, &served, &record.unwrap_or_default())?);
            }
            Err(error) => error,
        };

        let record = shard::read_record(registry, &served.name).await;
        match engine::serve_from_record(&spec, hub, &served, &record) {
            Ok(model) => Ok(model.ok_or(error)?),
            Err(problem) => bail!("{error}; {problem}; put its config and tokenizer back"),
        }
    }

    /// Returns the model. A gateway does not need the formula of the reward head: the shards decide what the model
    /// outputs.
    pub(crate) fn spec(&self) -> ModelSpec {
        self.model.spec(Output::Features, self.judge_specs())
    }

    /// Returns true for a language model that is served as a judge.
    pub(crate) fn has_judge(&self) -> bool {
        !self.judge_specs().is_empty()
    }

    fn judge_specs(&self) -> Vec<JudgeSpec> {
        let own = self.judge.iter().map(|source| JudgeSpec { name: None, source: source.clone() });
        let named = self.judges.iter().flatten();
        own.chain(named.map(|(name, source)| JudgeSpec { name: Some(name.clone()), source: source.clone() })).collect()
    }

    /// Returns the model as a shard serves it.
    pub(crate) fn to_shard_model(&self, output_kind: OutputKind) -> ShardModel {
        ShardModel { model: self.model.clone(), output_kind, ..ShardModel::default() }
    }

    /// Returns the name of the model for clients.
    pub(crate) fn name(&self) -> String {
        self.model.name()
    }

    /// Returns the names and the limit of the model, for replicas with steps of `step_tokens`.
    pub(crate) fn served_spec(&self, step_tokens: usize) -> ServedSpec {
        let name = self.name();
        let mut aliases = self.aliases(&name);

        // Clients of vLLM send the name that the server was started with, unless the model was given another one.
        let source = &self.model.source;
        let mut path = None;
        if self.model.name.is_none() {
            let repository = source.trim_start_matches(checkpoint::HUB_PREFIX).to_owned();
            if Path::new(source).is_absolute() || Path::new(source).exists() {
                path = Some(source.clone());
            } else if repository != name && !aliases.contains(&repository) {
                aliases.push(repository);
            }
        }
        ServedSpec { name, aliases, path, max_length: self.max_length.map(usize::from), step_tokens }
    }

    /// Returns the aliases in the settings. If the model is a symbolic link without a name in the settings, its target
    /// is an alias too, because versions before 0.3 used that name.
    pub(super) fn aliases(&self, name: &str) -> Vec<String> {
        let mut aliases = self.aliases.clone();
        if self.model.name.is_none()
            && let Ok(target) = Path::new(&self.model.source).canonicalize()
            && let Some(target_name) = target.file_name()
        {
            let target_name = target_name.to_string_lossy().into_owned();
            if target_name != name && !aliases.contains(&target_name) {
                aliases.push(target_name);
            }
        }
        aliases
    }
}
