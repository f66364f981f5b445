//! Finds unprotected access in the settings. Anyone who can write to etcd, or act as a worker of a replica, can change
//! scores. Services log this at startup and continue.

use runtime::net::is_loopback;

use super::{GatewaySettings, RegistrySettings, ShardSettings};

// === impl RegistrySettings ===

impl RegistrySettings {
    /// Describes the risk if etcd is on another machine and used without TLS or authentication.
    pub(crate) fn exposure(&self) -> Option<String> {
        let mut remote = self.remote_endpoints();
        let endpoint = remote.find(|endpoint| !endpoint.starts_with("https://") || !self.is_authenticated());

        endpoint.map(|endpoint| {
            format!(
                "etcd at {endpoint} lacks TLS or authentication, and anyone who can write to it can change scores: \
                 set https endpoints, and a user or a certificate, under [registry] (docs/guide/cluster.md)"
            )
        })
    }

    /// Returns the endpoints that are not on loopback.
    pub(crate) fn remote_endpoints(&self) -> impl Iterator<Item = &String> {
        self.endpoints.iter().filter(|endpoint| !endpoint.rsplit("://").next().is_some_and(is_loopback))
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
