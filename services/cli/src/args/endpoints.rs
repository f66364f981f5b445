//! Flags that name gateways, and give access to them: addresses, the API key and TLS.

use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context as _, Result, bail};
use client::Endpoint;
use runtime::Network;
use runtime::tls::ClientTls;

/// The gateways, and the access to them.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct EndpointArgs {
    /// Gateways: http://host:port, https://host:port or host:port
    #[arg(long, value_name = "URL,...", value_delimiter = ',', default_value = "http://127.0.0.1:7600")]
    #[arg(env = "ASSAY_URL", hide_env_values = true)]
    pub(crate) endpoint: Vec<EndpointAddress>,

    #[command(flatten)]
    pub(crate) key: KeyArgs,

    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

/// TLS settings for connections to gateways.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct TlsArgs {
    /// PEM file with the CAs that sign the gateways' certificates [default: the system's]
    #[arg(long, help_heading = "TLS", value_name = "FILE", requires = "endpoint")]
    pub(crate) ca: Option<PathBuf>,

    /// PEM file with a client certificate, for gateways that require one
    #[arg(long, help_heading = "TLS", value_name = "FILE", requires = "key", requires = "endpoint")]
    pub(crate) certificate: Option<PathBuf>,

    /// PEM file with the private key of --certificate
    #[arg(long, help_heading = "TLS", value_name = "FILE", requires = "certificate")]
    pub(crate) key: Option<PathBuf>,

    /// Name in the gateways' certificates [default: the host of --endpoint]
    #[arg(long, help_heading = "TLS", value_name = "NAME", requires = "endpoint")]
    pub(crate) domain: Option<String>,
}

/// The credentials of the caller.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct KeyArgs {
    /// API key, for gateways that require one; prefer the variable ASSAY_API_KEY, because other users of the machine
    /// can see flags
    #[arg(long, env = "ASSAY_API_KEY", value_name = "KEY", hide_env_values = true)]
    pub(crate) api_key: Option<String>,
}

/// The address of a gateway, as in `--endpoint`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndpointAddress {
    /// True for https, false for http, None without a scheme.
    secure: Option<bool>,
    /// `host:port`.
    authority: String,
}

// === impl EndpointArgs ===

impl EndpointArgs {
    /// Returns the gateways of `--endpoint`, and reads the TLS files.
    pub(crate) fn endpoints(&self) -> Result<Vec<Endpoint>> {
        let tls = self.tls.settings();
        if tls.is_some()
            && let Some(address) = self.endpoint.iter().find(|address| address.secure == Some(false))
        {
            bail!("--endpoint http://{} does not use TLS: use https://, or remove the TLS flags", address.authority);
        }

        self.endpoint.iter().map(|address| self.endpoint_at(address, tls.as_ref())).collect()
    }

    /// Returns one gateway. An address without a scheme uses TLS if a TLS flag is set.
    fn endpoint_at(&self, address: &EndpointAddress, tls: Option<&ClientTls>) -> Result<Endpoint> {
        let secure = address.secure.unwrap_or(tls.is_some());
        let tls = if secure { Some(tls.cloned().unwrap_or_default().watch("flags").context("TLS")?) } else { None };

        let scheme = if secure { "https" } else { "http" };
        let name = format!("{scheme}://{}", address.authority);
        let endpoint = Endpoint::new(name, Network::tcp(None, tls), address.authority.clone());

        match self.key.api_key.as_deref().filter(|key| !key.trim().is_empty()) {
            Some(key) => endpoint.with_key(key).ok().context(
                "--api-key or ASSAY_API_KEY has several lines or an invalid character: pass only the key, ak_...",
            ),
            None => Ok(endpoint),
        }
    }
}

// === impl TlsArgs ===

impl TlsArgs {
    /// Returns the TLS settings, if any flag is set.
    fn settings(&self) -> Option<ClientTls> {
        let Self { ca, certificate, key, domain } = self.clone();
        let settings = ClientTls { ca, certificate, key, domain };
        (settings != ClientTls::default()).then_some(settings)
    }
}

// === impl EndpointAddress ===

impl FromStr for EndpointAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || "expected http://host:port, https://host:port or host:port".to_owned();

        let text = text.trim();
        let (secure, rest) = match text.split_once("://") {
            None => (None, text),
            Some(("http", rest)) => (Some(false), rest),
            Some(("https", rest)) => (Some(true), rest),
            Some((scheme, _)) => return Err(format!("expected http or https, found {scheme:?}")),
        };

        if rest.contains('@') {
            return Err("a key does not belong in this URL: put it into ASSAY_API_KEY".to_owned());
        }

        // The last colon of an IPv6 address such as `[::1]` does not start a port.
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = match authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
            Some((host, port)) => (host, port.parse::<u16>().map_err(|_| invalid())?),
            None => (authority, if secure.ok_or_else(invalid)? { 443 } else { 80 }),
        };

        let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._[]:%".contains(&byte);
        if host.is_empty() || port == 0 || !host.bytes().all(is_host_byte) {
            return Err(invalid());
        }
        Ok(Self { secure, authority: format!("{host}:{port}") })
    }
}

#[cfg(test)]
mod tests;
