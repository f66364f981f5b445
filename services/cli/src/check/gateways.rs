//! Checks gateways the way a client sees them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use client::{Endpoint, Endpoints, status_text};
use proto::v1::{GetStatusResponse, ReplicaState};
use runtime::health::Sign;
use tonic::{Code, Status};

use super::finding::Finding;
use super::peer::{clock, shown, speaks_tls};
use super::site::Site;

/// A gateway's status and its health response.
type GatewayHealth = (GetStatusResponse, Sign);

pub(super) async fn inspect(site: &Site) -> Vec<Finding> {
    let (mut findings, mut statuses) = (Vec::new(), Vec::new());
    for endpoint in &site.gateways {
        let (name, secure) = (endpoint.name(), endpoint.name().strip_prefix("https://"));
        match ask(endpoint.clone()).await {
            Ok((status, sign)) => {
                findings.extend(models(name, &status));
                findings.extend(sign.clock.and_then(|shows| clock(name, shows, SystemTime::now())));
                statuses.push(status);
            }
            Err(status) => findings.push(match name.strip_prefix("http://") {
                Some(address) if speaks_tls(address).await => {
                    Finding::wrong(format!("{name}: speaks TLS"), "write https:// (docs/settings.md#tls)")
                }
                _ => failed(name, &status),
            }),
        }
        if let Some(address) = secure {
            findings.extend(shown(address, None).await);
        }
    }
    findings.extend(versions(&statuses));
    findings
}

async fn ask(endpoint: Endpoint) -> Result<GatewayHealth, Status> {
    let mut endpoints = Endpoints::new(vec![endpoint]).map_err(|error| Status::internal(error.to_string()))?;
    let gateway = endpoints.dial().await.map_err(|(_, status)| status)?;
    Ok((gateway.status().await?, gateway.health().await?))
}

fn failed(name: &str, status: &Status) -> Finding {
    let hint = match status.code() {
        Code::Unauthenticated | Code::PermissionDenied => {
            "set ASSAY_API_KEY to a valid key (docs/tenants.md#what-is-open)"
        }
        Code::FailedPrecondition => "check the TLS flags --ca, --certificate and --domain (docs/settings.md#tls)",
        _ => {
            "check that a gateway is running there and that this is its client port, 7600 by default \
             (docs/cluster.md#ports)"
        }
    };
    Finding::wrong(format!("{name}: {}", status_text(status)), hint)
}

/// Returns a finding for each model of a gateway.
fn models(name: &str, status: &GetStatusResponse) -> Vec<Finding> {
    let is_away = |state| !matches!(state, ReplicaState::Ready | ReplicaState::Standby);
    let judge = |model: &proto::v1::ModelStatus| {
        let own = status.replicas.iter().filter(|replica| replica.model == model.name);
        let away = own.filter(|replica| is_away(replica.state())).map(|replica| {
            let reason = if replica.reason.is_empty() { String::new() } else { format!(", {}", replica.reason) };
            format!("; {} is {}{reason}", replica.name, replica.state().word())
        });
        let (away, ready) = (away.collect::<String>(), model.replicas_ready);
        let text = format!("{name}: {}: ready replicas: {ready}{away}", model.name);
        match (ready, away.is_empty()) {
            (0, _) => Finding::wrong(
                text,
                "run `assay check gateway ...` on the gateway's machine for the cause \
                 (docs/runbook.md#assayhasnoreplica)",
            ),
            (_, true) => Finding::ok(text),
            (_, false) => Finding::warning(text, "see the logs of these replicas (docs/runbook.md#assayepochsend)"),
        }
    };
    status.models.iter().map(judge).collect()
}

/// Returns a finding for each model of which gateways serve different versions.
fn versions(statuses: &[GetStatusResponse]) -> Vec<Finding> {
    let mut served = BTreeMap::<&str, BTreeSet<&str>>::new();
    for model in statuses.iter().flat_map(|status| &status.models).filter(|model| !model.fingerprint.is_empty()) {
        served.entry(&model.name).or_default().insert(&model.fingerprint);
    }
    let differ = served.iter().filter(|(_, fingerprints)| fingerprints.len() > 1);
    let judge = |(model, fingerprints): (&&str, &BTreeSet<&str>)| {
        let fingerprints = fingerprints.iter().copied().collect::<Vec<_>>().join(" and ");
        Finding::wrong(
            format!("{model}: gateways serve different versions, with fingerprints {fingerprints}"),
            "unless an upgrade is under way, they use different etcd clusters or namespaces \
             (docs/runbook.md#assayreplicasstandby)",
        )
    };
    differ.map(judge).collect()
}

#[cfg(test)]
mod tests;
