//! Runs a gateway and replicas in this process: alone, with an in-memory registry and network, or as a node of a
//! larger cluster. The rest of the code is the same.

use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use discovery::Registry;
use gateway::{Gateway, ServiceOptions};
use runtime::{Ended, Network};
use shard::{Fault, Host, HostedModel, StepCounters};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::error::{Error, Result};
use crate::external::check_engines;

const REPLICA_STOPPED: &str = "a replica stopped";

/// A gateway and its replicas. Dropping it stops the replicas.
pub struct InProcessCluster {
    gateway: Arc<Gateway>,
    replicas: JoinSet<Result<Ended, shard::Error>>,
    /// Tells the replicas to finish their work and leave.
    shutdown: CancellationToken,
}

/// The way to the other gateways and replicas of a cluster.
pub struct ClusterPeers {
    /// The registry that lists them.
    pub registry: Registry,
    /// The network between gateways and replicas.
    pub network: Network,
    /// The address at which the replicas of this process listen; None for a network in memory.
    pub ip: Option<IpAddr>,
}

// === impl InProcessCluster ===

impl InProcessCluster {
    /// Starts a gateway and the replicas. Each inner list of `workers` has models that share their devices. Also returns
    /// a counter of computed steps and tokens for each replica.
    pub async fn start(
        workers: Vec<Vec<HostedModel>>,
        mut options: ServiceOptions,
    ) -> Result<(Self, Vec<Arc<StepCounters>>)> {
        check_engines(&mut options.models).await?;
        let peers = ClusterPeers { registry: Registry::memory(), network: Network::memory(), ip: None };
        Self::join(workers, options, peers).await
    }

    /// Does the same as a node of a cluster.
    pub async fn join(
        workers: Vec<Vec<HostedModel>>,
        options: ServiceOptions,
        peers: ClusterPeers,
    ) -> Result<(Self, Vec<Arc<StepCounters>>)> {
        let ClusterPeers { registry, network, ip } = peers;
        let shutdown = CancellationToken::new();

        let mut replicas = JoinSet::new();
        let mut counters = Vec::new();
        let mut faulty = Vec::new();
        for (number, mut models) in workers.into_iter().enumerate() {
            let address = ip.map_or_else(|| format!("replica-{number}"), |ip| SocketAddr::new(ip, 0).to_string());
            let listener = network.listen(&address).await.map_err(|error| Error::stopped(&address, &error))?;
            for model in &mut models {
                model.options.advertise = Some(listener.address().to_owned());
            }

            let hosts = Host::for_models(models, &registry, &network);
            faulty.extend(hosts.iter().map(Host::faulty));
            counters.extend(hosts.iter().map(Host::counters));
            replicas.spawn(Host::run(hosts, listener, Routes::default(), shutdown.clone()));
        }
        // a node's gateway also serves the replicas of others
        if ip.is_none() && !faulty.is_empty() {
            replicas.spawn(fail_with_last_replica(faulty, shutdown.clone()));
        }

        let gateway = Gateway::start(options, registry, network);
        let gateway = Arc::new(gateway.map_err(|error| Error::Settings(error.to_string()))?);
        Ok((Self { gateway, replicas, shutdown }, counters))
    }

    /// Returns the gateway.
    pub fn gateway(&self) -> Arc<Gateway> {
        Arc::clone(&self.gateway)
    }

    /// Waits until a replica accepts work, and one for each part of a reward.
    ///
    /// # Errors
    /// Fails if a replica stops before that.
    pub async fn ready(&mut self) -> Result<()> {
        let observer = self.gateway.observer();
        tokio::select! {
            () = observer.until_rewards_ready() => Ok(()),
            error = self.failed() => Err(error),
        }
    }

    /// Waits until a replica has failed, and returns the error.
    pub async fn failed(&mut self) -> Error {
        loop {
            match self.replicas.join_next().await {
                // The replica was told to leave.
                Some(Ok(Ok(_))) => {}
                Some(Ok(Err(error))) => return Error::stopped(REPLICA_STOPPED, &error),
                Some(Err(error)) => return Error::stopped(REPLICA_STOPPED, &error),
                None => return pending().await,
            }
        }
    }

    /// Tells the replicas to leave and waits for them.
    pub async fn leave(mut self) -> Result<Ended> {
        self.shutdown.cancel();

        let mut outcome = Ended::Finished;
        while let Some(ended) = self.replicas.join_next().await {
            let ended = ended.map_err(|error| Error::stopped(REPLICA_STOPPED, &error))?;
            outcome = outcome.and(ended.map_err(|error| Error::stopped(REPLICA_STOPPED, &error))?);
        }
        Ok(outcome)
    }
}

/// Fails when the devices of all replicas are faulty, so that clients do not wait for one that never comes.
async fn fail_with_last_replica(
    faulty: Vec<CancellationToken>,
    shutdown: CancellationToken,
) -> Result<Ended, shard::Error> {
    for devices in faulty {
        if shutdown.run_until_cancelled(devices.cancelled()).await.is_none() {
            return Ok(Ended::Finished);
        }
    }
    Err(shard::Error::Fault { place: "no replica is left".to_owned(), fault: Fault::Canary, is_stuck: false })
}
