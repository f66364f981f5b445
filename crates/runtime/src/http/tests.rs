//! Raw HTTP requests to the admin port.

use std::time::Duration;

use axum::http::header::HOST;
use axum::http::{HeaderMap, Uri};
use axum::routing::get;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::{admin, host};
use crate::server::ConnectionLimits;
use crate::tests::metrics;
use crate::{Health, Network, Shutdown};

const TEST_TIMEOUT: Duration = Duration::from_secs(60);

struct AdminPort {
    address: String,
    health: Health,
    server: JoinHandle<()>,
}

async fn open_admin_port() -> AdminPort {
    let network = Network::tcp(None, None);
    let listener = network.listen("127.0.0.1:0").await.unwrap();
    let address = listener.address().to_owned();
    let health = Health::new().await;
    let shutdown = Shutdown::new();

    // this request is in flight when the shutdown begins
    let begun_by_request = shutdown.clone();
    let slow = get(move || {
        begun_by_request.begin();
        async {
            sleep(Duration::from_millis(300)).await;
            "slow"
        }
    });

    let router = admin(metrics(), health.clone()).route("/slow", slow);
    let limits = ConnectionLimits { head: 10 * TEST_TIMEOUT, ..ConnectionLimits::default() };
    let server = tokio::spawn(network.server(limits).serve(listener, router, shutdown.token()));
    AdminPort { address, health, server }
}

/// Sends a request and returns the whole response.
async fn http_get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[track_caller]
fn assert_response(response: &str, status: &str, body: &str) {
    let (head, found) = response.split_once("\r\n\r\n").unwrap();
    assert_eq!((head.lines().next().unwrap(), found), (format!("HTTP/1.1 {status}").as_str(), body));
}

#[tokio::test]
async fn admin_routes_report_liveness_readiness_and_metrics() {
    let port = open_admin_port().await;
    assert_response(&http_get(&port.address, "/livez").await, "200 OK", "alive\n");
    assert_response(&http_get(&port.address, "/readyz").await, "503 Service Unavailable", "starting\n");

    port.health.set_ready(true).await;
    assert_response(&http_get(&port.address, "/readyz").await, "200 OK", "ready\n");
    port.health.set_unready("draining").await;
    assert_response(&http_get(&port.address, "/readyz").await, "503 Service Unavailable", "draining\n");
    assert_response(&http_get(&port.address, "/else").await, "404 Not Found", "");

    crate::metrics::counter!("http_tests_total").increment(3);
    let metrics = http_get(&port.address, "/metrics").await;
    assert!(metrics.contains("content-type: text/plain; version=0.0.4"), "{metrics}");
    assert!(metrics.contains("http_tests_total 3\n"), "{metrics}");
}

#[tokio::test]
async fn requests_in_flight_are_answered_during_shutdown() {
    let port = open_admin_port().await;
    // An idle connection must not delay the shutdown.
    let _idle = TcpStream::connect(&port.address).await.unwrap();

    assert_response(&http_get(&port.address, "/slow").await, "200 OK", "slow");
    timeout(TEST_TIMEOUT, port.server).await.unwrap().unwrap();
    assert!(TcpStream::connect(&port.address).await.is_err());
}

#[test]
fn the_host_comes_from_the_uri_or_else_the_host_header() {
    let header = |host: &str| HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
    let path = Uri::from_static("/api/status");
    assert_eq!(host(&path, &header("a.example:7600")).as_deref(), Some("a.example"));
    assert_eq!(host(&path, &header("[::1]:7600")).as_deref(), Some("[::1]"));
    assert_eq!(host(&Uri::from_static("http://b.example/"), &header("a.example")).as_deref(), Some("b.example"));
    assert_eq!(host(&path, &HeaderMap::new()), None);
}
