//! Checks the certificates in the settings: their files are usable, and they do not expire soon.

use std::path::PathBuf;
use std::time::SystemTime;

use runtime::tls::{ClientTls, Expiry, ServerTls, expiries};

use super::deployment::Deployment;
use super::expiry::judge_expiry;
use super::finding::{Finding, Severity};
use super::service::CheckedService;

/// A file with certificates, and the setting that names it.
struct CertificateFile {
    setting: String,
    path: PathBuf,
    /// True for a list of authorities, false for a certificate with its chain.
    is_authority: bool,
}

pub(super) async fn inspect(deployment: &Deployment) -> Vec<Finding> {
    let Some(service) = deployment.service() else { return Vec::new() };

    let mut findings = Vec::new();
    for CertificateFile { setting, path, is_authority } in certificate_files(service) {
        let Ok(mut certificates) = expiries(&path) else { continue }; // check_files reports it below
        certificates.sort_by_key(Expiry::end);

        // A chain needs all of its certificates, a list of authorities only one.
        let decisive = if is_authority { certificates.last() } else { certificates.first() };
        findings.extend(decisive.map(|expiry| judge_expiry(&setting, expiry, SystemTime::now())));
    }

    if let Err(error) = service.check_files()
        && findings.iter().all(|finding| finding.severity != Severity::Error)
    {
        findings.push(Finding::error(
            format!("{error:#}"),
            "the service cannot start with this: correct the setting or the file (docs/settings.md#tls)",
        ));
    }
    findings
}

fn certificate_files(service: &CheckedService) -> Vec<CertificateFile> {
    let (server_table, client_table) = match service {
        CheckedService::Gateway(..) => ("tls", "shards.client"),
        CheckedService::Shard(..) => ("tls.server", "tls.client"),
    };

    let mut files = Vec::new();
    let mut add = |table: &str, key: &str, path: Option<&PathBuf>| {
        let is_authority = key != "certificate";
        files.extend(path.map(|path| CertificateFile {
            setting: format!("{table}.{key}"),
            path: path.clone(),
            is_authority,
        }));
    };

    if let Some(ServerTls { certificate, client_ca, .. }) = service.server_tls() {
        add(server_table, "certificate", Some(certificate));
        add(server_table, "client_ca", client_ca.as_ref());
    }
    for (table, tls) in [(client_table, service.worker_tls()), ("registry.tls", service.registry().tls.as_ref())] {
        if let Some(ClientTls { certificate, ca, .. }) = tls {
            add(table, "certificate", certificate.as_ref());
            add(table, "ca", ca.as_ref());
        }
    }
    files
}
