//! Reports over gRPC and HTTP whether the process is alive and ready.
//!
//! The gRPC service is `grpc.health.v1`, with three names. `liveness` is served as long as the process answers.
//! `readiness` is served while it is ready, and the empty name only while requests need not wait either. The full
//! name of a service follows one of these two. [`query`] is the client.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::fmt::rfc2822::DateTimeParser;
use tokio::sync::Mutex;
use tonic::Status;
use tonic::transport::Channel;
use tonic_health::ServingStatus;
pub use tonic_health::pb::FILE_DESCRIPTOR_SET as DESCRIPTORS;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus as ReportedStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

/// The health of a process. It starts as not ready. Clones are handles of the same state.
#[derive(Debug, Clone)]
pub struct Health {
    reporter: HealthReporter,
    state: Arc<Mutex<HealthState>>,
    services: ServiceNames,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct HealthState {
    /// The reason why the process is not ready.
    unready_reason: Option<String>,
    is_working: bool,
}

/// The full names of the gRPC services of a port.
#[derive(Debug, Clone, Copy, Default)]
pub struct ServiceNames {
    /// Services that are served while the process is ready.
    pub control: &'static [&'static str],
    /// Services that are served while requests need not wait either.
    pub work: &'static [&'static str],
}

/// The health that a process reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HealthReport {
    /// True if the process is ready.
    pub ready: bool,
    /// The time on the clock of the process, in whole seconds, if reported.
    pub clock: Option<SystemTime>,
}

/// The name that clients ask for by default.
const OVERALL_SERVICE: &str = "";
const READINESS_SERVICE: &str = "readiness";
const LIVENESS_SERVICE: &str = "liveness";

/// Queries the health of the process at the other end.
///
/// # Errors
/// The status of the failed call.
pub async fn query(channel: Channel) -> Result<HealthReport, Status> {
    let response = HealthClient::new(channel).check(HealthCheckRequest::default()).await?;
    let clock = response.metadata().get("date").and_then(|date| parse_http_date(date.to_str().ok()?));
    Ok(HealthReport { ready: response.get_ref().status() == ReportedStatus::Serving, clock })
}

/// Parses an HTTP date.
fn parse_http_date(date: &str) -> Option<SystemTime> {
    let seconds = DateTimeParser::new().parse_timestamp(date).ok()?.as_second();
    Some(UNIX_EPOCH + Duration::from_secs(seconds.try_into().ok()?))
}

// === impl Health ===

impl Health {
    /// Creates the health of a process that is starting.
    pub async fn new() -> Self {
        Self::with_services(ServiceNames::default()).await
    }

    /// Works like [`Self::new`], and also answers for these services.
    pub async fn with_services(services: ServiceNames) -> Self {
        let health = Self { reporter: HealthReporter::new(), state: Arc::default(), services };
        health.reporter.set_service_status(LIVENESS_SERVICE, ServingStatus::Serving).await;
        health.set_unready("starting").await;
        health
    }

    /// Returns the gRPC service, to be added to a server.
    pub fn service(&self) -> HealthServer<HealthService> {
        HealthServer::new(HealthService::from_health_reporter(self.reporter.clone()))
    }

    /// Sets whether the process is ready for requests.
    pub async fn set_ready(&self, ready: bool) {
        self.set(if ready { None } else { Some("not ready".to_owned()) }, ready).await;
    }

    /// Marks the process as ready to accept requests, which then have to wait.
    pub async fn set_queueing(&self) {
        self.set(None, false).await;
    }

    /// Marks the process as not ready, with a short reason such as `draining`.
    pub async fn set_unready(&self, reason: &str) {
        self.set(Some(reason.to_owned()), false).await;
    }

    /// Returns the reason why the process is not ready; None if it is.
    pub async fn unready(&self) -> Option<String> {
        self.state.lock().await.unready_reason.clone()
    }

    async fn set(&self, unready_reason: Option<String>, is_working: bool) {
        // the lock is held across the updates, so that gRPC and HTTP agree
        let mut state = self.state.lock().await;

        // watchers get a message for each update
        let next = HealthState { unready_reason, is_working };
        if *state == next {
            return;
        }

        let status = |is_serving| if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        for name in [READINESS_SERVICE].iter().chain(self.services.control) {
            self.reporter.set_service_status(*name, status(next.unready_reason.is_none())).await;
        }
        for name in [OVERALL_SERVICE].iter().chain(self.services.work) {
            self.reporter.set_service_status(*name, status(is_working)).await;
        }
        *state = next;
    }
}

#[cfg(test)]
mod tests;
