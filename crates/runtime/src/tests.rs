//! Helpers for tests: a certificate authority with files on disk, and a health server.

use std::fs;
use std::path::PathBuf;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tempfile::TempDir;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::metrics::Metric;
use crate::net::Listener;
use crate::server::ConnectionLimits;
use crate::{Health, Metrics, Network, Shutdown};

/// A certificate authority, and a temporary folder for its files.
pub(crate) struct TestAuthority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    folder: TempDir,
}

impl TestAuthority {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        Self { issuer, folder: TempDir::new().unwrap() }
    }

    /// Writes the authority's own certificate.
    pub(crate) fn certificate(&self) -> PathBuf {
        self.write("ca.pem", &self.issuer.pem())
    }

    /// Writes a certificate for a host, and its key.
    pub(crate) fn sign(&self, host: &str) -> (PathBuf, PathBuf) {
        self.sign_until(host, 4000)
    }

    /// Writes a certificate that expires at the start of a year, and its key.
    pub(crate) fn sign_until(&self, host: &str, year: i32) -> (PathBuf, PathBuf) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);

        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let certificate = self.write(&format!("{host}.pem"), &certificate.pem());
        (certificate, self.write(&format!("{host}.key"), &key.serialize_pem()))
    }

    /// Writes a file into the folder.
    pub(crate) fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.folder.path().join(name);
        fs::write(&path, text).unwrap();
        path
    }
}

/// Serves the health service until the returned shutdown starts or is dropped.
pub(crate) fn serve(network: &Network, listener: Listener, health: &Health) -> Shutdown {
    let shutdown = Shutdown::new();
    let routes = Routes::new(health.service()).into_axum_router();
    tokio::spawn(network.server(ConnectionLimits::default()).serve(listener, routes, shutdown.token()));
    shutdown
}

/// Queries the health service for a name.
pub(crate) async fn check(channel: &Channel, name: &str) -> Result<ServingStatus, Status> {
    let request = HealthCheckRequest { service: name.to_owned() };
    HealthClient::new(channel.clone()).check(request).await.map(|response| response.into_inner().status())
}

/// Installs the metrics of this crate's tests. Only the first call in a process has an effect.
pub(crate) fn metrics() -> Metrics {
    Metrics::install(&[Metric::counter("metrics_tests_total", "Of these tests")]).unwrap()
}
