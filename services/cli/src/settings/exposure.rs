//! Finds unprotected access in the settings. Anyone who can write to etcd, or act as a worker of a replica, can change
//! scores. Services log this at startup and continue.

use runtime::net::is_loopback;

use super::{GatewaySettings, RegistrySettings, ShardSettings};

// === impl RegistrySettings ===

impl RegistrySettings {
    /// Describes the risk if etcd is on another machine and used without TLS or authentication.
    pub(crate) fn exposure(&self) -> Option<String> {
        let host = |endpoint: &str| endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest).to_owned();
        let mut remote = self.endpoints.iter().filter(|endpoint| !is_loopback(&host(endpoint)));
        let endpoint = remote.find(|endpoint| !endpoint.starts_with("https://") || !self.is_authenticated());

        endpoint.map(|endpoint| {
            format!(
                "etcd at {endpoint} lacks TLS or authentication, and anyone who can write to it can change scores: \
                 set https endpoints, and a user or a certificate, under [registry] (docs/guide/cluster.md)"
            )
        })
    }

    /// True if this process authenticates to etcd.
    fn is_authenticated(&self) -> bool {
        self.user.is_some() || self.tls.as_ref().is_some_and(|tls| tls.certificate.is_some())
    }
}

// === impl GatewaySettings ===

impl GatewaySettings {
    /// Describes the risk if clients send their keys without TLS.
    pub(crate) fn exposure(&self) -> Option<String> {
        let is_exposed = self.keys.requires_keys() && self.tls.is_none() && !is_loopback(&self.listen);
        is_exposed.then(|| {
            format!("clients send their keys to {} without TLS: set [tls], or terminate TLS in a proxy", self.listen)
        })
    }
}

// === impl ShardSettings ===

impl ShardSettings {
    /// Describes the risk if anyone can connect to the shard.
    pub(crate) fn exposure(&self) -> Option<String> {
        let requires_certificate = self.tls.server.as_ref().is_some_and(|server| server.client_ca.is_some());
        (!requires_certificate && !is_loopback(&self.listen)).then(|| {
            format!(
                "anyone who can reach {} can use this shard, or join its replica if etcd accepts them: set \
                 [tls.server] with client_ca (docs/reference/cluster.md#tls)",
                self.listen
            )
        })
    }
}
