//! Checks the certificates in the settings: their files are usable, and they do not expire soon.

use std::time::SystemTime;

use runtime::tls::CertificateFile;

use super::deployment::Deployment;
use super::expiry::judge_expiry;
use super::finding::{Finding, Severity};
use super::service::CheckedService;

pub(super) async fn inspect(deployment: &Deployment) -> Vec<Finding> {
    let Some(service) = deployment.service() else { return Vec::new() };

    let mut findings = Vec::new();
    for file in certificate_files(service) {
        // check_files reports an unusable file below
        findings.extend(file.expiry().map(|expiry| judge_expiry(&file.setting, &expiry, SystemTime::now())));
    }

    if let Err(error) = service.check_files()
        && findings.iter().all(|finding| finding.severity != Severity::Error)
    {
        findings.push(Finding::error(
            format!("{error:#}"),
            "the service cannot start with this: correct the setting or the file (docs/reference/cluster.md)",
        ));
    }
    findings
}

fn certificate_files(service: &CheckedService) -> Vec<CertificateFile> {
    let (server_table, client_table) = match service {
        CheckedService::Gateway(..) => ("tls", "shards.client"),
        CheckedService::Shard(..) => ("tls.server", "tls.client"),
    };

    let tables = [
        service.server_tls().map(|tls| tls.certificate_files(server_table)),
        service.worker_tls().map(|tls| tls.certificate_files(client_table)),
        service.registry().tls.as_ref().map(|tls| tls.certificate_files("registry.tls")),
    ];
    tables.into_iter().flatten().flatten().collect()
}
