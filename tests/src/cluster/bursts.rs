//! Sends the rollouts of a large batch at once, each on its own connection, while the model sleeps.

use std::sync::Arc;
use std::time::Duration;

use fuzz::Depth;
use runtime::server::RESERVE_TIMEOUT;
use serde_json::json;
use tests::golden;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::processes::MODEL;
use crate::support::assay::{assay, wait_until};
use crate::support::authority::CertificateAuthority;
use crate::support::tools::report_skipped;
use crate::support::up::UpServer;

/// A client that opens a connection for each request.
#[derive(Clone)]
struct BurstClient {
    address: String,
    tls: Option<TlsConnector>,
}

/// Maximum number of rollouts that fit into the memory of a tenant, each with its body and its parsed text.
const MAX_READ_ROLLOUTS: usize = 1024;
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(120);

impl BurstClient {
    /// Returns the whole response.
    async fn send(self, request: Arc<str>) -> String {
        let stream = TcpStream::connect(&self.address).await.unwrap();
        match self.tls {
            Some(tls) => exchange(tls.connect("127.0.0.1".try_into().unwrap(), stream).await.unwrap(), &request).await,
            None => exchange(stream, &request).await,
        }
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

fn request(path: &str, tenant: &str, body: &serde_json::Value) -> Arc<str> {
    let body = body.to_string();
    let headers =
        format!("host: localhost\r\nconnection: close\r\ncontent-type: application/json\r\nx-assay-tenant: {tenant}");
    format!("POST {path} HTTP/1.1\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into()
}

fn metric(up: &UpServer, series: &str) -> usize {
    up.get("/metrics").1.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok()).unwrap_or_default()
}

async fn check_burst(up: &UpServer, tls: Option<TlsConnector>, endpoint_flags: &[&str]) {
    // the bodies that are read take the same memory in a smaller burst
    let (count, max_growth) = fuzz::by_depth((1536, 200 << 20), (8192, 600 << 20));
    if runtime::descriptors::raise().is_some_and(|limit| limit < count as u64 + 1000) {
        return report_skipped("the limit on file descriptors is too low for a burst");
    }
    let client = BurstClient { address: up.endpoint.clone(), tls };
    let memory_before = up.peak_memory();
    let asleep = assay(&[&["models", "sleep"], endpoint_flags].concat(), b"");
    assert_eq!(asleep.status, Some(0), "{}", asleep.stderr);

    // most bytes are in a field that costs no time to tokenize
    let padding = "x".repeat(64 << 10);
    // on a busy machine, the large burst outlasts the default timeouts of these routes
    let query = fuzz::by_depth("?template=given", "?template=given&timeout=900");
    let rollouts = [
        request(&format!("/get_reward{query}"), "default", &json!({ "query": ["eight"], "prompts": [padding] })),
        request(&format!("/classify{query}"), "default", &json!({ "input": "eight", "user": padding })),
    ];
    let mut calls: JoinSet<_> =
        rollouts.iter().cycle().take(count).map(|rollout| client.clone().send(rollout.clone())).collect();
    wait_until("the burst waits", ARRIVAL_TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(200));
        metric(up, "assay_waiting_messages") >= count - MAX_READ_ROLLOUTS
    });
    let of_reward_function = json!({ "items": [{ "text": "eight", "unused": padding.repeat(2) }] });
    let patient = request("/assay/v1/score?timeout=3600", "default", &of_reward_function);
    let patient = patient.replacen("\r\n", "\r\nx-assay-stall-timeout: 900\r\n", 1);
    calls.spawn(client.clone().send(patient.into()));
    let beyond_short_wait = sleep(RESERVE_TIMEOUT + Duration::from_secs(1));

    let short = json!({ "query": ["4 + 4? 8"], "prompts": ["4 + 4?"] });
    let other_tenant = client.clone().send(request("/assay/v1/explain/get_reward", "small", &short)).await;
    assert!(other_tenant.starts_with("HTTP/1.1 200"), "{other_tenant}");
    // a small message would pass the burst
    let long = json!({ "query": ["eight"], "prompts": [padding] });
    let impatient = client.clone().send(request("/get_reward?timeout=1", "default", &long)).await;
    assert!(impatient.starts_with("HTTP/1.1 503") && impatient.contains("no memory is free"), "{impatient}");

    beyond_short_wait.await;
    wait_until("the wait has a name", ARRIVAL_TIMEOUT, || up.get("/metrics").1.contains(r#"reason="memory_full"} 1"#));
    // `assay models wake` would poll with a time limit while the server reads the burst
    let awake = client.clone().send(request("/wake_up", "default", &json!({}))).await;
    assert!(awake.starts_with("HTTP/1.1 200"), "{awake}");
    for response in calls.join_all().await {
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
    assert_eq!(metric(up, r#"assay_refused_messages_total{reason="no_memory"}"#), 1);

    let growth = up.peak_memory() - memory_before;
    println!("{endpoint_flags:?}: {} MiB, {:?} of processor time", growth >> 20, up.processor_time());
    assert!(growth <= max_growth, "the memory has grown by {} MiB", growth >> 20);
}

/// Full depth repeats it with TLS, in this test, because two bursts in one process would need twice the descriptors.
#[tokio::test(flavor = "multi_thread")]
async fn a_burst_waits_for_a_sleeping_model_in_bounded_memory() {
    let up = UpServer::start(&golden(MODEL), &["--threads", "1"]);
    check_burst(&up, None, &["--endpoint", &up.url()]).await;
    drop(up);
    if Depth::from_env() == Depth::Quick {
        return;
    }

    let authority = CertificateAuthority::new();
    let identity = authority.sign("127.0.0.1");
    let settings = tempfile::NamedTempFile::new().unwrap();
    let tls = format!("[tls]\ncertificate = {:?}\nkey = {:?}\n", identity.certificate, identity.key);
    std::fs::write(settings.path(), tls).unwrap();
    let up = UpServer::start(&golden(MODEL), &["--threads", "1", "--config", settings.path().to_str().unwrap()]);

    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority.ca()).unwrap()).unwrap();
    let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    let url = format!("https://{}", up.endpoint);
    check_burst(&up, Some(Arc::new(config).into()), &["--endpoint", &url, "--ca", authority.ca().to_str().unwrap()])
        .await;
}

/// Returns the number of these calls that a gateway queues in 2 MiB, once that is at least `least`.
async fn queued_calls(path: &str, body: fn(usize) -> serde_json::Value, least: usize) -> usize {
    const CALLS: usize = 160;

    let settings = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(settings.path(), "[limits]\nmessage = '1MiB'\nqueue_bytes = '4MiB'\n").unwrap();
    let flags = ["--threads", "1", "--config", settings.path().to_str().unwrap()];
    let up = UpServer::start(&golden(MODEL), &flags);
    let asleep = assay(&["models", "sleep", "--endpoint", &up.url()], b"");
    assert_eq!(asleep.status, Some(0), "{}", asleep.stderr);

    let client = BurstClient { address: up.endpoint.clone(), tls: None };
    let mut calls = JoinSet::new();
    for index in 0..CALLS {
        let (client, request) = (client.clone(), request(path, "default", &body(index)));
        calls.spawn(async move { while client.clone().send(request.clone()).await.starts_with("HTTP/1.1 429") {} });
    }

    let held = || up.held_conversations();
    wait_until(path, ARRIVAL_TIMEOUT, || held() >= least && held() + metric(&up, "assay_waiting_messages") == CALLS);
    held()
}

/// With the reservation for the worst JSON, 3 bodies of 80 KiB would fit, 64 of 4 KiB, or 16 of 16 KiB.
#[tokio::test(flavor = "multi_thread")]
async fn a_tokenized_call_holds_the_memory_that_it_has_taken() {
    let dropped = |index| {
        let response = format!("<think>{}</think>{index}", "so. ".repeat(20 << 10));
        json!({ "items": [{ "prompt": "Why?", "response": response }], "options": { "reasoning": "drop" } })
    };
    assert!(queued_calls("/assay/v1/score?timeout=900", dropped, 15).await <= 25, "only the text");

    let digits = |index| json!({ "items": [{ "text": format!("{index}{}", ",7".repeat(2 << 10)) }] });
    assert!(queued_calls("/assay/v1/score?timeout=900", digits, 70).await <= 85, "also a token for each byte");

    let ids = |index| json!({ "input": ([vec![index], vec![500; 4 << 10]].concat()) });
    assert!(queued_calls("/classify?timeout=900", ids, 32).await <= 43, "the body, the ids and their copy");
}
