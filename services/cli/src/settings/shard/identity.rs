//! Derives the replica and the ranks of a Kubernetes pod from its environment variables: from its ordinal in a
//! StatefulSet, or its index in a group of a LeaderWorkerSet.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::str::FromStr;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ShardSettings;
use super::ranks::RankRange;

/// The source of a worker's replica and ranks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, Deserialize, Serialize, JsonSchema)]
#[value(rename_all = "lower")]
#[serde(rename_all = "lowercase")]
pub(crate) enum Identity {
    /// The settings replica and ranks
    #[default]
    Settings,
    /// The ordinal of the pod in its StatefulSet, from POD_NAME (or HOSTNAME) and POD_IP
    StatefulSet,
    /// The index of the pod in its LeaderWorkerSet, from LWS_LEADER_ADDRESS, LWS_GROUP_SIZE and LWS_WORKER_INDEX
    LeaderWorkerSet,
}

/// The environment variables.
pub(crate) type Variables = BTreeMap<String, String>;

/// The position of a worker in its replica.
struct PodPosition {
    replica: String,
    worker: usize,
    workers: usize,
    /// Host name or address of the worker.
    host: String,
}

// === impl ShardSettings ===

impl ShardSettings {
    /// Refuses settings that conflict with the identity.
    pub(super) fn check_identity(&self) -> Result<()> {
        let Self { identity, workers, .. } = self;
        if *identity != Identity::StatefulSet {
            ensure!(workers.get() == 1, "workers = {workers} requires identity = \"statefulset\"");
        }
        if *identity != Identity::Settings {
            ensure!(self.ranks.is_none(), "the identity determines the ranks: remove the ranks setting");
            ensure!(
                self.replica == Self::default().replica,
                "the identity determines the replica: remove the replica setting"
            );
        }
        Ok(())
    }

    /// Sets the replica, the ranks and the address from the identity.
    ///
    /// # Errors
    /// Names the variable that is missing or malformed.
    pub(crate) fn with_pod_position(self, variables: &Variables) -> Result<Self> {
        let position = match self.identity {
            Identity::Settings => return Ok(self),
            Identity::StatefulSet => stateful_set_position(self.workers, variables).context("identity statefulset")?,
            Identity::LeaderWorkerSet => leader_worker_set_position(variables).context("identity leaderworkerset")?,
        };

        let PodPosition { replica, worker, workers, host } = position;
        let ranks = self.tensor_parallel.get();
        ensure!(
            ranks.is_multiple_of(workers),
            "tensor_parallel: {ranks} ranks cannot be divided evenly among {workers} workers"
        );
        let ranks_per_worker = ranks / workers;

        let advertise = match self.advertise {
            Some(address) => address,
            None => advertised_address(&host, &self.listen)?,
        };
        Ok(Self {
            identity: Identity::Settings,
            workers: NonZeroUsize::MIN,
            replica,
            ranks: Some(RankRange(worker * ranks_per_worker..(worker + 1) * ranks_per_worker)),
            advertise: Some(advertise),
            ..self
        })
    }
}

/// Returns the address of a pod: its host, with the port that it listens on.
fn advertised_address(host: &str, listen: &str) -> Result<String> {
    let port = listen.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok()).filter(|port| *port > 0);
    let port = port.with_context(|| format!("listen {listen}: expected a fixed port to advertise"))?;

    // `SocketAddr` puts an IPv6 address in brackets.
    Ok(match host.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    })
}

/// Groups consecutive pods, `workers` to a replica. With two workers, the pods `reward-4` and `reward-5` are workers 0
/// and 1 of the replica `reward-2`.
fn stateful_set_position(workers: NonZeroUsize, variables: &Variables) -> Result<PodPosition> {
    let name = if variables.contains_key("POD_NAME") { "POD_NAME" } else { "HOSTNAME" };
    let pod = variables.get(name).context("neither POD_NAME nor HOSTNAME is set")?;
    let parts = pod.rsplit_once('-').and_then(|(set, ordinal)| Some((set, ordinal.parse::<usize>().ok()?)));
    let (set, ordinal) =
        parts.with_context(|| format!("{name} {pod:?} is not the name of a StatefulSet pod, expected NAME-ORDINAL"))?;

    let host = parse_variable::<IpAddr>(variables, "POD_IP", "the pod's address from status.podIP")?.to_string();
    Ok(PodPosition {
        replica: format!("{set}-{}", ordinal / workers),
        worker: ordinal % workers,
        workers: workers.get(),
        host,
    })
}

/// Takes each group as a replica, with the name of its leader's pod. The pods of other workers have that name with
/// their index appended, in the same domain.
fn leader_worker_set_position(variables: &Variables) -> Result<PodPosition> {
    let leader: String =
        parse_variable(variables, "LWS_LEADER_ADDRESS", "the name of the leader's pod and its domain")?;
    let workers: NonZeroUsize = parse_variable(variables, "LWS_GROUP_SIZE", "a number of at least 1")?;
    let worker: usize = parse_variable(variables, "LWS_WORKER_INDEX", "a number of at least 0")?;
    ensure!(worker < workers.get(), "LWS_WORKER_INDEX {worker} is out of range for LWS_GROUP_SIZE {workers}");

    let (replica, domain) = leader
        .split_once('.')
        .filter(|(replica, domain)| !replica.is_empty() && !domain.is_empty())
        .with_context(|| format!("LWS_LEADER_ADDRESS {leader:?} is not a pod address, expected POD.DOMAIN"))?;

    let host = if worker == 0 { leader.clone() } else { format!("{replica}-{worker}.{domain}") };
    Ok(PodPosition { replica: replica.to_owned(), worker, workers: workers.get(), host })
}

fn parse_variable<T: FromStr<Err: Display>>(variables: &Variables, name: &str, expected: &str) -> Result<T> {
    let text = variables.get(name).with_context(|| format!("{name} is not set, expected {expected}"))?;
    text.parse().map_err(|error| anyhow::anyhow!("{name} {text:?}: expected {expected}: {error}"))
}

#[cfg(test)]
mod tests;
