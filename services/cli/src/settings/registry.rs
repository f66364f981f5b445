//! The settings of `[registry]`, which gateways and shards share.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use discovery::{Credentials, EtcdOptions, Registry};
use runtime::config::DurationText;
use runtime::tls::ClientTls;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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

// === impl RegistrySettings ===

impl Default for RegistrySettings {
    fn default() -> Self {
        let endpoints = vec!["http://127.0.0.1:2379".to_owned()];
        let EtcdOptions { namespace, lease, attempt_timeout: attempt, deadline, .. } = EtcdOptions::new([""]);
        Self { endpoints, namespace, user: None, password_file: None, lease, attempt, deadline, tls: None }
    }
}

impl RegistrySettings {
    /// Returns a client of the registry.
    pub(crate) async fn connect(&self) -> Result<Registry> {
        Registry::etcd(self.options()?).await.context("[registry]")
    }

    /// Returns the options for etcd. Reads the files that the settings name.
    pub(crate) fn options(&self) -> Result<EtcdOptions> {
        let options = EtcdOptions {
            endpoints: self.endpoints.clone(),
            namespace: self.namespace.clone(),
            credentials: self.read_credentials()?,
            tls: self.tls.as_ref().map(|tls| tls.watch("registry.tls")).transpose().context("registry.tls")?,
            lease: self.lease,
            attempt_timeout: self.attempt,
            deadline: self.deadline,
        };

        options.check().context("registry")?;
        Ok(options)
    }

    fn read_credentials(&self) -> Result<Option<Credentials>> {
        match (&self.user, &self.password_file) {
            (None, None) => Ok(None),
            (Some(user), Some(file)) => {
                let password = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
                Ok(Some(Credentials { user: user.clone(), password: password.trim_end().to_owned() }))
            }
            _ => bail!("registry: user and password_file must be set together"),
        }
    }
}
