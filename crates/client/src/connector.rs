//! Finds a gateway that accepts items, and the next one when it is lost. Gives up after a time without progress.

use std::time::Duration;

use proto::v1;
use reward::{OptionError, Readers, RewardIdentity, RewardOptions};
use runtime::Backoff;
use runtime::net::tls_refusal;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::Error;
use crate::connection::{Endpoints, GatewayConnection, RequestParams, SHORT_TIMEOUT, no_answer};
use crate::error::{is_final, retry_after, status_text};
use crate::exchange::Exchange;
use crate::probe::find_scoring_endpoint;

/// Connects to one gateway after the other, with backoff.
pub(crate) struct Connector {
    endpoints: Endpoints,
    terms: RequestParams,
    /// All options, once the first gateway has named its defaults.
    adopted: Option<RewardOptions>,
    pub(crate) progress: ProgressTimer,
    backoff: Backoff,
    /// Number of failed attempts since a gateway has last answered.
    failed_attempts: usize,
}

/// A connected gateway that serves the model.
pub(crate) struct ConnectedGateway {
    pub(crate) connection: GatewayConnection,
    pub(crate) exchange: Exchange,
    pub(crate) model: v1::Model,
    /// Size in bytes of the largest item that the gateway accepts.
    pub(crate) max_item_bytes: usize,
}

/// The time since the last progress, with its limit.
pub(crate) struct ProgressTimer {
    pub(crate) limit: Duration,
    last_progress: Instant,
}

const MIN_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(6);

// === impl ConnectedGateway ===

impl ConnectedGateway {
    /// Returns the readers of the rows that this program sends to it.
    pub(crate) fn readers(&self) -> Readers {
        Readers::current().with_gateway(RewardIdentity::from_model(&self.model).as_ref())
    }
}

// === impl ProgressTimer ===

impl ProgressTimer {
    pub(crate) fn new(limit: Duration) -> Self {
        Self { limit, last_progress: Instant::now() }
    }

    /// Records progress.
    pub(crate) fn reset(&mut self) {
        self.last_progress = Instant::now();
    }

    /// Returns true if the limit will be exceeded after another `wait`.
    pub(crate) fn expires_within(&self, wait: Duration) -> bool {
        self.last_progress.elapsed() + wait > self.limit
    }
}

// === impl Connector ===

impl Connector {
    pub(crate) fn new(endpoints: Endpoints, terms: RequestParams, progress_timeout: Duration) -> Self {
        Self {
            endpoints,
            terms,
            adopted: None,
            progress: ProgressTimer::new(progress_timeout),
            backoff: Backoff::new(MIN_BACKOFF, MAX_BACKOFF),
            failed_attempts: 0,
        }
    }

    /// Returns the parameters of each request.
    pub(crate) fn terms(&self) -> &RequestParams {
        &self.terms
    }

    /// Sets the options that the caller has left to the gateway to the defaults of this one, and returns all. Other
    /// gateways then score in the same way, whatever their settings are.
    pub(crate) fn adopt_defaults(&mut self, model: &v1::Model) -> Result<RewardOptions, OptionError> {
        let own = RewardOptions::from_wire(&self.terms.options)?;
        own.check_keeps(&model.name, &model.fixed_options)?;
        let mut defaults = RewardOptions::from_model(model)?;
        // each part of a reward has its own length
        if own.truncates() && model.parts.is_empty() {
            defaults.max_length = Some(model.max_length as usize);
        }

        let options = own.clone().or(&defaults).or_built_in();
        self.terms.options = options.to_wire(self.terms.options.clone());
        if own.max_length.is_none() && self.terms.options.max_length > model.max_length {
            // below that limit, the replicas decide what they hold
            self.terms.options.max_length = 0;
        }
        self.adopted = Some(options.clone());
        Ok(options)
    }

    /// Refuses a later gateway that would score with other options than the first.
    fn check_same_options(&self, gateway: ConnectedGateway) -> Result<ConnectedGateway, Error> {
        let Some(adopted) = &self.adopted else { return Ok(gateway) };

        let defaults = RewardOptions { max_length: None, ..RewardOptions::from_model(&gateway.model)? };
        let mut options = adopted.clone().or(&defaults).entries();
        options.extend(gateway.model.fixed_options.clone());

        let before = adopted.entries();
        match options.into_iter().find(|(option, value)| before.get(option) != Some(value)) {
            Some((option, value)) => Err(Error::OtherReward { endpoint: gateway.connection.name, option, value }),
            None => Ok(gateway),
        }
    }

    /// Sets the limit to the model's `max_length`, unless the caller has set one.
    pub(crate) fn adopt_max_length(&mut self, model: &v1::Model) {
        if self.terms.options.max_length == 0 && model.parts.is_empty() {
            self.terms.options.max_length = model.max_length;
        }
    }

    /// Connects to the next gateway that serves the model.
    pub(crate) async fn connect(&mut self) -> Result<ConnectedGateway, Error> {
        loop {
            let (name, status) = match self.endpoints.dial().await {
                Ok(gateway) => match self.open_exchange(&gateway).await {
                    Ok(connected) => return self.check_same_options(connected?),
                    Err(status) => (gateway.name, status),
                },
                Err(failure) => failure,
            };
            self.handle_loss(&name, &status).await?;
        }
    }

    /// Records an answer of a gateway: earlier failures no longer count.
    pub(crate) fn record_answer(&mut self) {
        self.progress.reset();
        self.backoff.reset();
        self.failed_attempts = 0;
    }

    /// Records the loss of a gateway, and waits until the next one may be tried.
    ///
    /// # Errors
    /// If a retry is of no use, or the time without progress exceeds its limit.
    pub(crate) async fn handle_loss(&mut self, name: &str, status: &Status) -> Result<(), Error> {
        // a server rejects the client's certificate only after the client has finished its handshake
        let status = tls_refusal(status).map_or_else(|| status.clone(), Status::failed_precondition);
        let endpoint = name.to_owned();
        let status = Box::new(status);
        if is_final(&status) {
            return Err(Error::Refused { endpoint, status });
        }

        self.failed_attempts += 1;
        let wait = match retry_after(&status) {
            Some(delay) => delay,
            // try the other gateways at once
            None if !self.failed_attempts.is_multiple_of(self.endpoints.count()) => Duration::ZERO,
            None => self.backoff.next_delay(),
        };
        if self.progress.expires_within(wait) {
            return Err(Error::Unreachable { endpoint, status, patience: self.progress.limit });
        }

        tracing::warn!(endpoint, "{}; trying again", status_text(&status));
        sleep(wait).await;
        Ok(())
    }

    /// Makes a random gateway the next one.
    pub(crate) fn select_random_gateway(&mut self) {
        self.endpoints.skip_to_random();
    }

    /// Looks for a gateway that can score, and makes it the next one. Returns false if there is none.
    pub(crate) async fn select_scoring_gateway(&mut self) -> bool {
        let Some(index) = find_scoring_endpoint(&self.endpoints, &self.terms).await else { return false };
        self.endpoints.skip_to(index);
        true
    }

    /// Creates the error for a model that had no ready replica for too long.
    pub(crate) fn no_replica(&self, reason: String) -> Error {
        Error::NoReplica { endpoints: self.endpoints.names(), reason, patience: self.progress.limit }
    }

    /// Opens an exchange with a gateway. The inner error is final; after the outer one another gateway is tried.
    async fn open_exchange(&self, gateway: &GatewayConnection) -> Result<Result<ConnectedGateway, Error>, Status> {
        let (served, max_item_bytes) = gateway.models_and_item_limit().await?;
        let model = match gateway.select_model(served, &self.terms.options) {
            Ok(model) => model,
            Err(error) => return Ok(Err(error)),
        };

        let exchange = timeout(SHORT_TIMEOUT, Exchange::open(gateway, &self.terms)).await.map_err(no_answer)??;
        Ok(Ok(ConnectedGateway { connection: gateway.clone(), exchange, model, max_item_bytes }))
    }
}

#[cfg(test)]
mod tests;
