//! Checks that all registered workers can be reached from here.

use std::collections::BTreeSet;

use super::deployment::{Deployment, Rank};
use super::finding::Finding;
use super::peer::{UNTRUSTED_HINT, Unreachable, check_peer_certificate};

pub(super) async fn inspect(deployment: &Deployment) -> Vec<Finding> {
    let (Some(service), Some(ranks)) = (deployment.service(), deployment.ranks().await) else { return Vec::new() };

    let mut findings = Vec::new();
    for (address, health) in deployment.health().await {
        let worker = format!("{address} ({})", replica_names(ranks, address));
        match health {
            Ok(clock_finding) => {
                findings.push(Finding::ok(format!("{worker} answers")));
                findings.extend(clock_finding.clone());
            }
            Err(Unreachable { reason, hint }) => findings.push(Finding::error(format!("{worker}: {reason}"), *hint)),
        }

        let presents_certificate = health.as_ref().err().is_none_or(|unreachable| unreachable.hint == UNTRUSTED_HINT);
        if presents_certificate && let Some(tls) = service.worker_tls() {
            findings.extend(check_peer_certificate(address, tls.domain.as_deref()).await);
        }
    }
    findings
}

/// Returns the replicas of the worker at an address.
fn replica_names(ranks: &[Rank], address: &str) -> String {
    let names: BTreeSet<_> =
        ranks.iter().filter(|rank| rank.record.address == address).map(|rank| &*rank.replica).collect();
    Vec::from_iter(names).join(", ")
}
