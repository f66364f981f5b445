//! Selects the source of scores: remote gateways, or a gateway with one replica in this process.

use std::future::pending;

use anyhow::{Error, Result, ensure};
use client::{Client, Endpoint};
use model::Output;

use super::local_cluster::{self, LocalCluster};
use super::{convert, explained};
use crate::args::{ReadoutArgs, ScorerArgs};
use crate::connection;

/// A checked choice of the source. Nothing has been loaded or connected yet.
pub(crate) struct ScorerPlan {
    options: client::Options,
    scorer: Planned,
}

enum Planned {
    LocalCluster(Box<local_cluster::ScorerPlan>),
    Gateways(Vec<Endpoint>),
}

/// The running source of scores; None inside if it is remote.
pub(crate) struct Scorer(Option<LocalCluster>);

// === impl ScorerPlan ===

impl ScorerPlan {
    /// Reads the files that the flags name, and checks the flags.
    pub(crate) fn new(args: &ScorerArgs, output: Output) -> Result<Self> {
        let options = client::Options {
            reading: convert::options(args.model.as_deref(), &args.limits),
            tenant: args.remote.tenant.clone(),
            timeout: args.remote.timeout,
            patience: args.remote.retry_for,
            features: output == Output::Features,
            mixed_versions: args.remote.mixed_versions,
            ..client::Options::default()
        };
        if args.remote.is_wanted() {
            ensure!(
                args.readout == ReadoutArgs::default(),
                "--reward-head, --score-label and --bos cannot be used with --endpoint: set them where the model is served"
            );
            let scorer = Planned::Gateways(args.remote.gateways().endpoints()?);
            return Ok(Self { options, scorer });
        }
        let plan = local_cluster::ScorerPlan::new(args, output)?;
        Ok(Self { options: plan.options(options), scorer: Planned::LocalCluster(Box::new(plan)) })
    }

    /// Normalizes scores if `normalize` is true, and reads scores after each `step_token`.
    pub(crate) fn with_options(mut self, normalize: bool, step_token: Option<&str>) -> Self {
        self.options.reading.normalize = normalize;
        self.options.reading.step_token = step_token.unwrap_or_default().to_owned();
        self
    }

    /// Returns the number format of the model, if it runs in this process.
    #[cfg_attr(not(feature = "research"), expect(dead_code, reason = "only `assay eval` records it"))]
    pub(crate) fn dtype(&self) -> Option<String> {
        match &self.scorer {
            Planned::LocalCluster(plan) => plan.dtype(),
            Planned::Gateways(_) => None,
        }
    }

    /// Loads the model if it runs in this process, and connects to the gateway.
    pub(crate) async fn connect(self) -> Result<(Client, Scorer)> {
        let (endpoints, local_cluster) = match self.scorer {
            Planned::Gateways(endpoints) => (endpoints, None),
            Planned::LocalCluster(plan) => {
                let (local_cluster, endpoint) = plan.start().await?;
                (vec![endpoint], Some(local_cluster))
            }
        };
        Ok((Client::connect(endpoints, self.options).await.map_err(explained)?, Scorer(local_cluster)))
    }
}

// === impl Scorer ===

impl Scorer {
    /// True if a remote gateway computes the scores.
    pub(crate) fn is_remote(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the hint for a conversation that is too long.
    pub(crate) fn longer(&self) -> &'static str {
        self.0.as_ref().map_or(connection::TOO_LONG_HINT, |local_cluster| local_cluster.longer)
    }

    /// Waits until the model in this process has failed, and returns the error. The client reports the errors of remote
    /// gateways.
    pub(crate) async fn failed(&mut self) -> Error {
        match &mut self.0 {
            Some(local_cluster) => local_cluster.failed().await,
            None => pending().await,
        }
    }

    /// Returns the number of steps of this process, and of the tokens that they computed.
    pub(crate) fn computed(&self) -> Option<(u64, u64)> {
        self.0.as_ref().map(LocalCluster::computed)
    }

    /// Stops the model and waits for it, so that it frees the device.
    pub(crate) async fn leave(self) {
        if let Some(local_cluster) = self.0 {
            local_cluster.leave().await;
        }
    }
}
