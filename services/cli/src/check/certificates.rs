//! Checks the certificates in the settings: their files are usable, and they do not expire soon.

use std::path::PathBuf;
use std::time::SystemTime;

use runtime::tls::{ClientTls, Expiry, ServerTls, expiries};

use super::expiry::judge_expiry;
use super::finding::{Finding, Mark};
use super::site::{CheckedService, Site};

pub(super) async fn inspect(site: &Site) -> Vec<Finding> {
    let Some(role) = site.role() else { return Vec::new() };
    let mut findings = Vec::new();
    for (setting, path, is_authority) in files(role) {
        let Ok(mut found) = expiries(&path) else { continue }; // check_files reports it below
        found.sort_by_key(Expiry::end);
        // a chain needs all of its certificates, a list of authorities only one
        let decides = if is_authority { found.last() } else { found.first() };
        findings.extend(decides.map(|expiry| judge_expiry(setting, expiry, SystemTime::now())));
    }
    if let Err(error) = role.check_files()
        && findings.iter().all(|finding| finding.mark != Mark::Wrong)
    {
        findings.push(Finding::wrong(
            format!("{error:#}"),
            "the service cannot start with this: correct the setting or the file (docs/settings.md#tls)",
        ));
    }
    findings
}

/// Lists the certificate files: setting, path, and true for a list of authorities.
fn files(role: &CheckedService) -> Vec<(&'static str, PathBuf, bool)> {
    let server = |names: [&'static str; 2], tls: Option<&ServerTls>| {
        let paths = tls.map(|tls| [Some(tls.certificate.clone()), tls.client_ca.clone()]).unwrap_or_default();
        named(names, paths)
    };
    let client = |names: [&'static str; 2], tls: Option<&ClientTls>| {
        let paths = tls.map(|tls| [tls.certificate.clone(), tls.ca.clone()]).unwrap_or_default();
        named(names, paths)
    };
    let registry = client(["registry.tls.certificate", "registry.tls.ca"], role.registry().tls.as_ref());
    let own = match role {
        CheckedService::Gateway(it, _) => [
            server(["tls.certificate", "tls.client_ca"], it.tls.as_ref()),
            client(["shards.client.certificate", "shards.client.ca"], it.shards.client.as_ref()),
        ],
        CheckedService::Shard(it, _) => [
            server(["tls.server.certificate", "tls.server.client_ca"], it.tls.server.as_ref()),
            client(["tls.client.certificate", "tls.client.ca"], it.tls.client.as_ref()),
        ],
    };
    own.into_iter().flatten().chain(registry).collect()
}

/// Pairs the settings of a certificate and of its authorities with their paths.
fn named(names: [&'static str; 2], paths: [Option<PathBuf>; 2]) -> Vec<(&'static str, PathBuf, bool)> {
    let named = names.into_iter().zip(paths).zip([false, true]);
    named.filter_map(|((name, path), is_authority)| Some((name, path?, is_authority))).collect()
}
