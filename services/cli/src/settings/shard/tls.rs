//! The settings of a shard's `[tls]`.

use anyhow::{Context as _, Result};
use runtime::Network;
use runtime::tls::{ClientTls, ServerTls};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// TLS for connections from gateways to shards, and between the workers of a replica.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct InnerTls {
    /// TLS of the side that connects to a shard.
    pub(crate) client: Option<ClientTls>,
    /// TLS of the shard's own port.
    pub(crate) server: Option<ServerTls>,
}

// === impl InnerTls ===

impl InnerTls {
    /// Returns a TCP network with these TLS settings.
    pub(crate) fn network(&self) -> Result<Network> {
        let server = self.server.as_ref().map(|tls| tls.watch("tls.server")).transpose().context("tls.server")?;
        let client = self.client.as_ref().map(|tls| tls.watch("tls.client")).transpose().context("tls.client")?;
        Ok(Network::tcp(server, client))
    }
}
