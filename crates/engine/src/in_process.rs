//! Runs a gateway and replicas in this process, with an in-memory registry and network. The rest of the code is the
//! same as in a cluster.

use std::future::pending;
use std::sync::Arc;

use discovery::Registry;
use gateway::{Gateway, ServiceOptions};
use runtime::server::ConnectionLimits;
use runtime::{Ended, Network};
use shard::{Computed, Host};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::error::{Error, Result};
use crate::replica::HostedModel;

const REPLICA_STOPPED: &str = "a replica stopped";

/// A gateway and its replicas. Dropping it stops the replicas.
pub struct InProcess {
    gateway: Arc<Gateway>,
    network: Network,
    running: JoinSet<Result<Ended, shard::Error>>,
    /// Tells the replicas to finish their work and leave.
    leave: CancellationToken,
}

// === impl InProcess ===

impl InProcess {
    /// Starts the replicas and a gateway. Replicas of several models that share their devices are in one list. Each
    /// replica has a function that opens other versions. Returns a counter of computed steps and tokens for each
    /// replica.
    pub async fn start(workers: Vec<Vec<HostedModel>>, options: ServiceOptions) -> Result<(Self, Vec<Arc<Computed>>)> {
        let (registry, network, leave) = (Registry::memory(), Network::memory(), CancellationToken::new());
        let (mut running, mut computed) = (JoinSet::new(), Vec::new());
        for (number, mut models) in workers.into_iter().enumerate() {
            let address = format!("replica-{number}");
            let listener = network.listen(&address).await.map_err(|error| Error::stopped(&address, &error))?;
            models.iter_mut().for_each(|(options, _)| options.advertise = Some(address.clone()));
            let hosts = Host::of_models(models, &registry, &network);
            computed.extend(hosts.iter().map(Host::computed));
            running.spawn(Host::run(hosts, listener, Routes::default(), leave.clone()));
        }
        let gateway = Gateway::start(options, registry, network.clone());
        let gateway = Arc::new(gateway.map_err(|error| Error::Settings(error.to_string()))?);
        Ok((Self { gateway, network, running, leave }, computed))
    }

    /// Returns the gateway.
    pub fn gateway(&self) -> Arc<Gateway> {
        Arc::clone(&self.gateway)
    }

    /// Waits until a replica accepts work.
    ///
    /// # Errors
    /// Fails if a replica stops before that.
    pub async fn ready(&mut self) -> Result<()> {
        let observer = self.gateway.observer();
        tokio::select! {
            () = observer.until(true) => Ok(()),
            error = self.failed() => Err(error),
        }
    }

    /// Serves the gateway at an address of the in-memory network, and returns that network.
    pub async fn listen(&self, address: &str) -> Result<Network> {
        let (gateway, server) = (Arc::clone(&self.gateway), self.network.server(ConnectionLimits::default()));
        let listener = self.network.listen(address).await.map_err(|error| Error::stopped(address, &error))?;
        tokio::spawn(async move {
            let served = gateway.serve(server, Routes::default(), listener, CancellationToken::new()).await;
            if let Err(error) = served {
                tracing::error!(%error, "the gateway stopped");
            }
        });
        Ok(self.network.clone())
    }

    /// Waits until a replica has failed, and returns the error.
    pub async fn failed(&mut self) -> Error {
        loop {
            match self.running.join_next().await {
                // it was told to leave
                Some(Ok(Ok(_))) => {}
                Some(Ok(Err(error))) => return Error::stopped(REPLICA_STOPPED, &error),
                Some(Err(error)) => return Error::stopped(REPLICA_STOPPED, &error),
                None => return pending().await,
            }
        }
    }

    /// Tells the replicas to leave and waits for them.
    pub async fn leave(mut self) -> Result<Ended> {
        self.leave.cancel();
        let mut all = Ended::Finished;
        while let Some(ended) = self.running.join_next().await {
            let ended = ended.map_err(|error| Error::stopped(REPLICA_STOPPED, &error))?;
            all = all.and(ended.map_err(|error| Error::stopped(REPLICA_STOPPED, &error))?);
        }
        Ok(all)
    }
}
