//! The reports of the health service before, while and after a process is ready.

use std::time::{Duration, SystemTime};

use tokio_stream::StreamExt as _;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus::{NotServing, Serving};
use tonic_health::pb::health_client::HealthClient;

use crate::tests::{check, serve};
use crate::{Health, Network};

#[tokio::test]
async fn readiness_toggles_while_liveness_stays_serving() {
    let network = Network::memory();
    let health = Health::new().await;
    let listener = network.listen("health").await.unwrap();
    let _shutdown = serve(&network, listener, &health);
    let channel = network.dial("health", Duration::from_secs(60)).await.unwrap();

    let request = HealthCheckRequest { service: "readiness".to_owned() };
    let mut watch = HealthClient::new(channel.clone()).watch(request).await.unwrap().into_inner();
    let mut reasons = Vec::new();

    for (step, expected) in [NotServing, Serving, NotServing, Serving, NotServing].into_iter().enumerate() {
        match step {
            0 => {}
            4 => health.set_unready("draining").await,
            _ => health.set_ready(expected == Serving).await,
        }
        reasons.push(health.unready().await);
        assert_eq!(check(&channel, "liveness").await.unwrap(), Serving);
        assert_eq!(check(&channel, "readiness").await.unwrap(), expected);
        assert_eq!(check(&channel, "").await.unwrap(), expected);
        assert_eq!(watch.next().await.unwrap().unwrap().status(), expected);
    }

    assert_eq!(
        reasons,
        [Some("starting"), None, Some("not ready"), None, Some("draining")].map(|r| r.map(str::to_owned))
    );

    health.set_queueing().await;
    assert_eq!(health.unready().await, None);
    assert_eq!(check(&channel, "readiness").await.unwrap(), Serving);
    assert_eq!(check(&channel, "").await.unwrap(), NotServing);
    assert_eq!(check(&channel, "else").await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test]
async fn a_health_probe_returns_readiness_and_the_server_time() {
    let network = Network::tcp(None, None);
    let health = Health::new().await;
    let listener = network.listen("127.0.0.1:0").await.unwrap();
    let address = listener.address().to_owned();
    let _shutdown = serve(&network, listener, &health);
    let channel = network.dial(&address, Duration::from_secs(60)).await.unwrap();

    assert!(!super::query(channel.clone()).await.unwrap().ready);
    health.set_ready(true).await;
    let report = super::query(channel).await.unwrap();
    assert!(report.ready);
    let clock_skew = SystemTime::now().duration_since(report.clock.unwrap()).unwrap();
    assert!(clock_skew < Duration::from_secs(60), "{clock_skew:?}");
}
