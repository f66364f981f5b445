//! Tests that a gateway that is added behind a load balancer gets clients that were connected before.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use client::{Client, Endpoint, Options, WorkItem};
use proto::v1 as wire;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use wire::status_service_client::StatusServiceClient;

use super::content::restart;
use super::processes::{ClusterShape, ProcessCluster, START_TIMEOUT};

/// Starts a load balancer that passes each new connection to the port in `target`. Returns its address.
async fn start_balancer(target: Arc<AtomicU16>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(("127.0.0.1", target.load(Ordering::SeqCst))).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
    address
}

/// Returns the number of tenants that the gateway at the other end has scored for.
async fn count_tenants(client: &mut StatusServiceClient<tonic::transport::Channel>) -> usize {
    client.get_status(wire::GetStatusRequest {}).await.unwrap().into_inner().usage.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn connected_clients_move_to_an_added_gateway_and_lose_no_item() {
    let shape = ClusterShape { gateways: 2, replicas: 1, tensor_parallel: 1, ranks: vec!["0..1"] };
    let mut cluster = ProcessCluster::start(1, &shape).await;
    let settings = std::fs::read_to_string(cluster.config("gateway")).unwrap();
    std::fs::write(cluster.config("gateway"), settings.replace("[limits]", "[limits]\nrebalance_after = \"1s\""))
        .unwrap();
    restart(&mut cluster.gateways[0]);
    cluster.wait_until_complete(START_TIMEOUT).await;
    let target = Arc::new(AtomicU16::new(cluster.ports[0]));
    let address = start_balancer(Arc::clone(&target)).await;

    let mut runs = Vec::new();
    for (tenant, timeout) in [("stream", None), ("calls", Some(START_TIMEOUT))] {
        let options = Options { tenant: Some(tenant.parse().unwrap()), timeout, max_items: 8, ..Options::default() };
        let endpoint = Endpoint::new("balancer", runtime::Network::tcp(None, None), &address);
        let input = wire::item::Input::TokenIds(wire::TokenIds { ids: vec![9; 5] });
        let work = (0_u64..).map(move |number| WorkItem::new(number, input.clone().into()));
        runs.push(Client::connect(vec![endpoint], options).await.unwrap().score(tokio_stream::iter(work)));
    }
    let request = b"GET /health HTTP/1.1\r\nhost: localhost\r\n\r\n";
    let mut http = TcpStream::connect(("127.0.0.1", cluster.ports[0])).await.unwrap();
    http.write_all(request).await.unwrap();

    restart(&mut cluster.gateways[1]);
    cluster.wait_until_complete(START_TIMEOUT).await;
    target.store(cluster.ports[1], Ordering::SeqCst);

    let mut added = StatusServiceClient::connect(cluster.endpoint(1)).await.unwrap();
    let start = Instant::now();
    let mut number = 0;
    while count_tenants(&mut added).await < runs.len() {
        assert!(start.elapsed() < START_TIMEOUT, "the clients stay at the first gateway");
        for run in &mut runs {
            let answer = run.next().await.unwrap().unwrap();
            assert_eq!((answer.token, answer.results[0].is_ok(), run.resent()), (number, true, 0));
        }
        number += 1;
    }

    // each connection has its own time, within a third of the delay
    tokio::time::sleep(Duration::from_secs(1)).await;
    let _ = http.write_all(request).await;
    let mut responses = Vec::new();
    let _ = tokio::time::timeout(START_TIMEOUT, http.read_to_end(&mut responses)).await;
    assert!(String::from_utf8_lossy(&responses).contains("connection: close"));
}
