//! Parses the addresses of gateways.

use std::str::FromStr;

use anyhow::{Context as _, Result};
use client::Endpoint;
use runtime::Network;

use super::args::EndpointArgs;

/// The address of a gateway, as in `--endpoint`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndpointAddress {
    /// True for https, false for http, None without a scheme.
    secure: Option<bool>,
    /// `host:port`.
    authority: String,
}

// === impl EndpointAddress ===

impl FromStr for EndpointAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (secure, rest) = match text.split_once("://") {
            None => (None, text),
            Some(("http", rest)) => (Some(false), rest),
            Some(("https", rest)) => (Some(true), rest),
            Some((scheme, _)) => return Err(format!("expected http or https, found {scheme:?}")),
        };
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        let expected = || "expected http://host:port, https://host:port or host:port".to_owned();
        let (host, port) = match authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
            Some((host, port)) => (host, port.parse::<u16>().map_err(|_| expected())?),
            None => (authority, if secure.ok_or_else(expected)? { 443 } else { 80 }),
        };
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._[]:%".contains(&byte);
        if host.is_empty() || port == 0 || !host.bytes().all(plain) {
            return Err(expected());
        }
        Ok(Self { secure, authority: format!("{host}:{port}") })
    }
}

/// Returns the gateways of `--endpoint`, and reads the TLS files.
pub(crate) fn endpoints(args: &EndpointArgs) -> Result<Vec<Endpoint>> {
    let settings = args.tls.settings();
    let plain = args.endpoint.iter().find(|address| address.secure == Some(false));
    if let (Some(_), Some(EndpointAddress { authority, .. })) = (&settings, plain) {
        anyhow::bail!("--endpoint http://{authority} does not use TLS: use https://, or remove the TLS flags");
    }
    let endpoint = |address: &EndpointAddress| {
        let secure = address.secure.unwrap_or(settings.is_some());
        let tls = secure.then(|| settings.clone().unwrap_or_default().load()).transpose().context("TLS")?;
        let scheme = if secure { "https" } else { "http" };
        let name = format!("{scheme}://{}", address.authority);
        let endpoint = Endpoint::new(name, Network::tcp(None, tls), address.authority.clone());
        match args.key.api_key.as_deref().filter(|key| !key.is_empty()) {
            Some(key) => endpoint.with_key(key).context("--api-key"),
            None => Ok(endpoint),
        }
    };
    args.endpoint.iter().map(endpoint).collect()
}

/// Returns a hint for an endpoint that does not respond. Versions before 0.3 had other default ports.
pub(crate) fn unanswered(endpoint: &str) -> &'static str {
    match endpoint.rsplit_once(':') {
        Some((_, "50051")) => "gateways listen on port 7600 by default since 0.3.0;",
        Some((_, "8080")) => "the status page is on port 7600 by default since 0.3.0, and the admin port is 7601;",
        Some((_, "50061")) => {
            "this was the shard port, and shards do not serve clients: use a gateway, on port 7600 by default;"
        }
        _ => "is it up, and is this the port for gRPC?",
    }
}

#[cfg(test)]
mod tests;
