//! The settings of the services: a TOML file for each, merged with flags. Unknown keys and invalid values are errors.
//!
//! Each setting is a field with a doc comment and a default. `assay config show` prints both, and clap derives a flag
//! from fields with `#[arg(long)]`. Settings of a library are the library's own struct.

mod adapters;
mod device;
mod exposure;
mod flags;
mod gateway;
mod model_name;
mod nccl;
mod readout;
mod shard;
mod show;
mod threads;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use discovery::{Credentials, EtcdOptions, Registry};
use model::Output;
use runtime::Network;
use runtime::config::DurationText;
use runtime::tls::{ClientTls, ServerTls};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) use self::adapters::{Adapters, adapter_specs};
pub(crate) use self::device::{Devices, DtypeName};
pub(crate) use self::flags::Flags;
pub(crate) use self::gateway::{GatewaySettings, ServedSettings, ShardConnections};
pub(crate) use self::nccl::check_nccl;
pub(crate) use self::readout::{BosName, head_names};
pub(crate) use self::shard::{STEP_TOKENS, ShardModel, ShardSettings};
pub(crate) use self::show::show;
pub(crate) use self::threads::{parse_threads, threads_or_cores};

/// Default addresses. The ports are above the system's ports and below Linux's ephemeral ports, which start at 32768. A
/// shard has no admin port by default; 7611 is reserved for it.
mod ports {
    pub(super) const GATEWAY: &str = "127.0.0.1:7600";
    pub(super) const GATEWAY_ADMIN: &str = "127.0.0.1:7601";
    pub(super) const SHARD: &str = "127.0.0.1:7610";
}

/// The settings of a service.
pub(crate) trait Settings: DeserializeOwned + JsonSchema + Serialize {
    /// Returns the defaults with an example model, because a service needs one.
    fn example() -> Self;

    /// Sets the example model if none is set, and returns true in that case. A flag may still name the model.
    fn complete(&mut self) -> bool;

    /// Checks the values without reading other files.
    fn check(&self) -> Result<()>;

    /// Checks that the files that the settings name can be used.
    fn check_files(&self) -> Result<()>;
}

/// The output of a model.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum OutputKind {
    /// The output of the reward head
    #[default]
    Score,
    /// The input of the reward head: the hidden state of the last token after the final norm
    Features,
}

/// Access to the registry in etcd, which lists the members of the cluster.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize, JsonSchema, clap::Args)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct RegistrySettings {
    /// Addresses of the etcd nodes, as http://host:port or https://host:port.
    #[arg(long = "etcd", value_name = "URL,URL", value_delimiter = ',')]
    pub(crate) endpoints: Vec<String>,
    /// Prefix of all keys in etcd.
    #[arg(skip)]
    pub(crate) namespace: String,
    /// User name for etcd.
    #[arg(skip)]
    pub(crate) user: Option<String>,
    /// File with the password of the user.
    #[arg(skip)]
    pub(crate) password_file: Option<PathBuf>,
    /// Time until the registration of a failed process expires.
    #[arg(skip)]
    #[serde(with = "DurationText")]
    pub(crate) lease: Duration,
    /// Timeout of a request to one node; at most a third of the lease.
    #[arg(skip)]
    #[serde(with = "DurationText")]
    pub(crate) attempt: Duration,
    /// Total time of a call, including retries.
    #[arg(skip)]
    #[serde(with = "DurationText")]
    pub(crate) deadline: Duration,
    /// TLS for https endpoints.
    #[arg(skip)]
    pub(crate) tls: Option<ClientTls>,
}

/// TLS for connections from gateways to shards, and between the workers of a replica.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct InnerTls {
    /// TLS of the side that connects to a shard.
    pub(crate) client: Option<ClientTls>,
    /// TLS of the shard's own port.
    pub(crate) server: Option<ServerTls>,
}

// === impl Output ===

impl From<OutputKind> for Output {
    fn from(kind: OutputKind) -> Self {
        match kind {
            OutputKind::Score => Self::Score,
            OutputKind::Features => Self::Features,
        }
    }
}

// === impl RegistrySettings ===

impl Default for RegistrySettings {
    fn default() -> Self {
        let endpoints = vec!["http://127.0.0.1:2379".to_owned()];
        let EtcdOptions { namespace, lease, attempt, deadline, .. } = EtcdOptions::new([""]);
        Self { endpoints, namespace, user: None, password_file: None, lease, attempt, deadline, tls: None }
    }
}

impl RegistrySettings {
    pub(crate) async fn registry(&self) -> Result<Registry> {
        Registry::etcd(self.options()?).await.context("[registry]")
    }

    /// Returns the options for etcd. Reads the files that the settings name.
    pub(crate) fn options(&self) -> Result<EtcdOptions> {
        let mut options = EtcdOptions::new(self.endpoints.clone());
        options.namespace.clone_from(&self.namespace);
        (options.lease, options.attempt, options.deadline) = (self.lease, self.attempt, self.deadline);
        options.credentials = match (&self.user, &self.password_file) {
            (Some(user), Some(file)) => {
                let password = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
                Some(Credentials { user: user.clone(), password: password.trim_end().to_owned() })
            }
            (user, file) => {
                ensure!(user.is_none() && file.is_none(), "registry: user and password_file must be set together");
                None
            }
        };
        options.tls = self.tls.as_ref().map(ClientTls::load).transpose().context("registry.tls")?;
        options.check().context("registry")?;
        Ok(options)
    }
}

// === impl InnerTls ===

impl InnerTls {
    /// Returns a TCP network with these TLS settings.
    pub(crate) fn network(&self) -> Result<Network> {
        let server = self.server.as_ref().map(ServerTls::load).transpose().context("tls.server")?;
        let client = self.client.as_ref().map(ClientTls::load).transpose().context("tls.client")?;
        Ok(Network::tcp(server, client))
    }
}

#[cfg(test)]
mod tests;
