//! The gateway or shard that is checked, and the settings that both kinds have.

use anyhow::Result;
use assembly::{ModelSpec, OpenModel, Purpose};
use checkpoint::HubOptions;
use runtime::Network;
use runtime::tls::{ClientTls, ServerTls};

use super::args::ServiceArgs;
use crate::args::HubArgs;
use crate::serve;
use crate::settings::{GatewaySettings, RegistrySettings, Settings as _, ShardSettings};

/// The service on this machine, running or not.
pub(super) enum CheckedService {
    Gateway(Box<GatewaySettings>, HubArgs),
    Shard(Box<ShardSettings>, HubArgs),
}

// === impl CheckedService ===

impl CheckedService {
    /// Reads the settings as the service does when it starts.
    pub(super) fn from_args(args: &ServiceArgs) -> Result<Self> {
        Ok(match args {
            ServiceArgs::Gateway(args) => Self::Gateway(serve::gateway_settings(args, None)?.into(), args.hub.clone()),
            ServiceArgs::Shard(args) => Self::Shard(serve::shard_settings(args, None)?.into(), args.hub.clone()),
        })
    }

    pub(super) fn registry(&self) -> &RegistrySettings {
        match self {
            Self::Gateway(settings, _) => &settings.registry,
            Self::Shard(settings, _) => &settings.registry,
        }
    }

    /// Checks that the files that the settings name can be used.
    pub(super) fn check_files(&self) -> Result<()> {
        match self {
            Self::Gateway(settings, _) => settings.check_files(),
            Self::Shard(settings, _) => settings.check_files(),
        }
    }

    /// Returns the address that the service listens at.
    pub(super) fn listen(&self) -> &str {
        match self {
            Self::Gateway(settings, _) => &settings.listen,
            Self::Shard(settings, _) => &settings.listen,
        }
    }

    /// Returns the TLS settings of the service's own port.
    pub(super) fn server_tls(&self) -> Option<&ServerTls> {
        match self {
            Self::Gateway(settings, _) => settings.tls.as_ref(),
            Self::Shard(settings, _) => settings.tls.server.as_ref(),
        }
    }

    /// Returns the network with which the service connects to workers.
    pub(super) fn worker_network(&self) -> Result<Network> {
        match self {
            Self::Gateway(settings, _) => settings.shard_network(),
            Self::Shard(settings, _) => settings.tls.network(),
        }
    }

    /// Returns the TLS settings of connections to workers.
    pub(super) fn worker_tls(&self) -> Option<&ClientTls> {
        match self {
            Self::Gateway(settings, _) => settings.shards.client.as_ref(),
            Self::Shard(settings, _) => settings.tls.client.as_ref(),
        }
    }

    /// Opens the models with replicas, by the names that clients use. They are offline, so that a check never downloads one.
    pub(super) fn open_models(&self) -> impl Iterator<Item = (String, assembly::Result<OpenModel>)> {
        let (hub, purpose) = match self {
            Self::Gateway(_, hub) => (hub, Purpose::Encode),
            Self::Shard(_, hub) => (hub, Purpose::Compute),
        };
        let hub = HubOptions { offline: true, ..hub.options() };

        self.model_specs().into_iter().map(move |(name, spec)| (name, assembly::open(&spec, &hub, purpose)))
    }

    fn model_specs(&self) -> Vec<(String, ModelSpec)> {
        match self {
            Self::Gateway(settings, _) => {
                settings.models_with_replicas().map(|model| (model.settings.name(), model.spec())).collect()
            }
            Self::Shard(settings, _) => settings.per_model().iter().map(|model| (model.name(), model.spec())).collect(),
        }
    }
}
