//! Measures the CPU time of a small call over HTTP, compared with gRPC and with an echo server. Connections are kept
//! open, as trainers do.

use std::sync::mpsc;
use std::thread;

use runtime::axum::body::Bytes;
use runtime::axum::routing::post;
use runtime::axum::{Router, serve};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use crate::load::{TOKEN_ID_FLAGS, measure_cpu};
use crate::process::{GatewayProcess, cpu_time};

const CONNECTIONS: usize = 2000;
/// Number of sequential calls on each connection.
const CALLS: usize = 20;
const PATH: &str = "/assay/v1/score";

/// A connection that stays open.
type HttpConnection = BufReader<TcpStream>;

/// Prints the CPU time of a call with one conversation.
pub(crate) async fn bench_cpu(gateway: &GatewayProcess) {
    runtime::descriptors::raise();
    println!("\n{:<56} {:>9}", "CPU of a call, 300 token ids", "us each");
    let print = |label: &str, micros: f64| println!("{label:<56} {micros:>9.1}");

    let (echo, stat) = start_echo_server();
    print("a server that gives bodies back", measure_calls(&echo, || cpu_time(&stat).as_secs_f64()).await);
    let grpc = measure_cpu(gateway, &format!("{TOKEN_ID_FLAGS} --concurrency 64")).micros_each;
    print("the gateway, over gRPC", grpc);
    let http = measure_calls(&gateway.address, || gateway.cpu_time().as_secs_f64()).await;
    print(&format!("the gateway, over HTTP on {CONNECTIONS} connections"), http);
    print("HTTP beyond gRPC", http - grpc);
}

/// Returns the CPU time of a call in microseconds. `cpu_seconds` returns the CPU time that a server has used so far, in
/// seconds.
async fn measure_calls(address: &str, cpu_seconds: impl Fn() -> f64) -> f64 {
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(BufReader::new(TcpStream::connect(address).await.unwrap()));
    }

    let before = cpu_seconds();
    let mut calls = JoinSet::new();
    for (number, mut connection) in connections.into_iter().enumerate() {
        let address = address.to_owned();
        calls.spawn(async move {
            for call in 0..CALLS {
                post_conversation(&mut connection, &address, number * CALLS + call).await;
            }
        });
    }
    calls.join_all().await;
    (cpu_seconds() - before) * 1e6 / (CONNECTIONS * CALLS) as f64
}

/// Sends a request with a distinct conversation and waits for the response.
async fn post_conversation(connection: &mut HttpConnection, address: &str, number: usize) {
    let ids: Vec<usize> = (0..300).map(|position| 7 + ((number >> (position % 16)) & 255)).collect();
    let body = json!({ "items": [{ "input_ids": ids }] }).to_string();
    let head = format!("POST {PATH} HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\n");
    let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
    connection.write_all(request.as_bytes()).await.unwrap();

    let mut head = String::new();
    // an empty line ends the headers
    while connection.read_line(&mut head).await.unwrap() > 2 {}
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    let head = head.to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
    connection.read_exact(&mut vec![0_u8; length.expect("a length")]).await.unwrap();
}

/// Starts an echo server on its own thread. Returns its address and the path of the thread's `stat` file.
fn start_echo_server() -> (String, String) {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let stat = format!("/proc/{}/stat", std::fs::read_link("/proc/thread-self").unwrap().display());
        let routes = Router::new().route(PATH, post(async |body: Bytes| body));
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async move {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            sender.send((listener.local_addr().unwrap().to_string(), stat)).unwrap();
            serve(listener, routes).await.unwrap();
        });
    });
    receiver.recv().unwrap()
}
