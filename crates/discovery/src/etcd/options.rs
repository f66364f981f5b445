//! Options for connecting to an etcd cluster.

use std::fmt;
use std::time::Duration;

use etcd_client::{ConnectOptions, TlsOptions};
use tokio::sync::watch;

use crate::{Error, Key};

/// Addresses, credentials and timeouts for etcd.
#[derive(Clone)]
pub struct EtcdOptions {
    /// The nodes, as `http://host:port` or `https://host:port`. A failed call is retried on the next one.
    pub endpoints: Vec<String>,
    /// The prefix of all keys. It lets several clusters share one etcd.
    pub namespace: String,
    /// The user to log in as, if etcd requires authentication.
    pub credentials: Option<Credentials>,
    /// The trusted authorities and the client's certificate; for `https` endpoints. New connections use the latest.
    pub tls: Option<watch::Receiver<TlsOptions>>,
    /// Time after which the claims of a dead process expire, in whole seconds. etcd has its own minimum.
    pub lease: Duration,
    /// Timeout for the response of a node. A watch that receives nothing for twice as long switches to another node.
    pub attempt_timeout: Duration,
    /// Total time for retries of a call.
    pub deadline: Duration,
}

/// The credentials of an etcd user.
#[derive(Clone)]
pub struct Credentials {
    /// The name.
    pub user: String,
    /// The password.
    pub password: String,
}

// === impl EtcdOptions ===

impl EtcdOptions {
    /// Returns options for these endpoints, with the default namespace and timeouts.
    pub fn new<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            namespace: "assay".to_owned(),
            credentials: None,
            tls: None,
            lease: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(2),
            deadline: Duration::from_secs(15),
        }
    }

    /// Checks the options.
    ///
    /// # Errors
    /// [`Error::Option`] or [`Error::Key`], with the name of the option.
    pub fn check(&self) -> Result<(), Error> {
        let refuse = |option, reason: &str| Err(Error::Option { option, reason: reason.to_owned() });

        Key::new(&*self.namespace)?;
        if self.endpoints.is_empty() {
            return refuse("endpoints", "the list is empty");
        }
        for endpoint in &self.endpoints {
            let host = endpoint.strip_prefix(if self.tls.is_some() { "https://" } else { "http://" });
            if host.is_none_or(|host| host.is_empty() || host.contains('/')) {
                let reason = match self.tls {
                    Some(_) => format!("{endpoint:?} is not of the form https://host:port"),
                    None => format!("{endpoint:?} is not of the form http://host:port (https needs tls options)"),
                };
                return refuse("endpoints", &reason);
            }
        }

        if self.lease < Duration::from_secs(1) || self.lease.subsec_nanos() != 0 {
            return refuse("lease", "expected a whole number of seconds, at least 1");
        }
        if self.attempt_timeout.is_zero() || self.attempt_timeout > self.lease / 3 {
            return refuse("attempt", "expected more than 0, and at most a third of the lease");
        }
        if self.deadline < self.attempt_timeout {
            return refuse("deadline", "must be at least as long as an attempt");
        }
        Ok(())
    }

    /// Returns the options of etcd's client.
    pub(crate) fn connect_options(&self) -> ConnectOptions {
        let mut options = ConnectOptions::new().with_require_leader(true).with_connect_timeout(self.attempt_timeout);
        if let Some(credentials) = &self.credentials {
            options = options.with_user(&credentials.user, &credentials.password);
        }
        if let Some(tls) = &self.tls {
            options = options.with_tls(tls.borrow().clone());
        }
        options
    }
}

impl fmt::Debug for EtcdOptions {
    /// Formats the options without secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { endpoints, namespace, .. } = self;
        f.debug_struct("EtcdOptions")
            .field("endpoints", endpoints)
            .field("namespace", namespace)
            .finish_non_exhaustive()
    }
}
