//! Tests the limits of an API key over three gateways. Together they never exceed them, also after a gateway was killed
//! and while etcd is unavailable. Clients that honour the retry delay can use the whole limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use proto::v1 as wire;
use tokio::task::JoinSet;
use tonic::{Code, Request};
use tonic_types::StatusExt as _;
use wire::item::Input;

use super::processes::{ClusterShape, LEASE, ProcessCluster, START, dial};
use super::turn;
use crate::assay::assay;

/// Tokens of a conversation.
const TOKENS: u64 = 20;
/// The key's limits: tokens per minute, and per month.
const RATE: u64 = 12_000;
const BUDGET: u64 = 40_000;

/// Clients of one key. Each starts with another gateway and sends as many requests as the limits allow.
struct Clients {
    running: JoinSet<()>,
    end: Arc<AtomicBool>,
    scored: Arc<AtomicU64>,
    /// Errors other than an exhausted limit.
    wrong: Arc<std::sync::Mutex<Vec<String>>>,
}

// === impl Clients ===

impl Clients {
    fn start(cluster: &ProcessCluster, key: &str) -> Self {
        let (end, scored, wrong) = (Arc::default(), Arc::default(), Arc::default());
        let mut clients = Self { running: JoinSet::new(), end, scored, wrong };
        let endpoints: Vec<String> = (0..cluster.ports.len()).map(|gateway| cluster.endpoint(gateway)).collect();
        for first in 0..endpoints.len() {
            let (endpoints, key) = (endpoints.clone(), key.to_owned());
            let (end, scored, wrong) =
                (Arc::clone(&clients.end), Arc::clone(&clients.scored), Arc::clone(&clients.wrong));
            clients.running.spawn(async move {
                let mut gateway = first;
                while !end.load(Ordering::SeqCst) {
                    match ask(&endpoints[gateway % endpoints.len()], &key, (10, TOKENS)).await {
                        Ok(tokens) => drop(scored.fetch_add(tokens, Ordering::SeqCst)),
                        Err(status) if status.code() == Code::ResourceExhausted => {
                            tokio::time::sleep(told(&status).unwrap_or_default().min(Duration::from_millis(300))).await;
                        }
                        // the gateway is gone: try the next one
                        Err(status) if matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled) => {
                            gateway += 1;
                            tokio::time::sleep(Duration::from_millis(100)).await;
                        }
                        Err(status) => wrong.lock().unwrap().push(status.to_string()),
                    }
                }
            });
        }
        clients
    }

    fn scored(&self) -> u64 {
        self.scored.load(Ordering::SeqCst)
    }

    async fn end(mut self) -> u64 {
        self.end.store(true, Ordering::SeqCst);
        while let Some(ended) = self.running.join_next().await {
            ended.unwrap();
        }
        let wrong = self.wrong.lock().unwrap();
        assert!(wrong.is_empty(), "{wrong:?}");
        self.scored()
    }
}

/// Returns the retry delay of an error.
fn told(status: &tonic::Status) -> Option<Duration> {
    status.get_details_retry_info()?.retry_delay
}

/// Scores a number of conversations with this number of tokens each. Returns the number of scored tokens.
async fn ask(endpoint: &str, key: &str, (conversations, tokens): (usize, u64)) -> Result<u64, tonic::Status> {
    let ids = (10..10 + tokens as u32).collect();
    let items = vec![wire::Item::from(Input::TokenIds(wire::TokenIds { ids })); conversations];
    let mut request = Request::new(wire::ScoreRequest { items, options: None });
    request.metadata_mut().insert("authorization", format!("Bearer {key}").parse().unwrap());
    request.set_timeout(Duration::from_secs(30));
    let mut client = dial(endpoint.to_owned()).await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
    let answer = client.score(request).await?.into_inner();
    let scored = answer.items.iter().flat_map(|item| &item.results).filter(|it| it.score.is_some());
    Ok(scored.map(|result| u64::from(result.tokens)).sum())
}

/// Creates a key in the cluster's etcd.
fn key(cluster: &ProcessCluster, line: &str) -> String {
    let etcd = cluster.etcd.endpoints().join(",");
    let arguments: Vec<&str> = ["keys", "create", "--etcd", &etcd].into_iter().chain(line.split(' ')).collect();
    let call = assay(&arguments, b"");
    assert_eq!(call.status, Some(0), "{}", call.stderr);
    call.stdout.trim().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn three_gateways_keep_to_a_rate_and_a_budget_through_a_kill_and_a_lost_quorum() {
    let _turn = turn().await;
    let shape = ClusterShape { gateways: 3, replicas: 1, tensor_parallel: 1, ranks: vec!["0..1"] };
    let mut cluster = ProcessCluster::launch(3, &shape, ["", "[keys]\nregistry = true\n"]).await;
    let key = key(&cluster, &format!("--tenant lab --tokens-per-minute {RATE} --budget {BUDGET}/month"));
    cluster.key = Some(key.clone());
    cluster.whole(START).await;
    let (start, clients) = (Instant::now(), Clients::start(&cluster, &key));
    let most = |start: Instant| RATE + RATE * (start.elapsed().as_millis() as u64 + 1_000) / 60_000;

    tokio::time::sleep(Duration::from_secs(10)).await;
    cluster.gateways[0].signal("KILL");
    cluster.gateways[0].restart();
    tokio::time::sleep(2 * LEASE).await;
    let scored = clients.scored();
    assert!(scored <= most(start), "{scored} tokens in {:?}", start.elapsed());
    assert!(scored > RATE / 2, "{scored}");

    cluster.etcd.kill(0);
    cluster.etcd.kill(1);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let away = clients.scored();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let later = clients.scored();
    println!("{scored} tokens until etcd went away, {away} soon after, {later} 10 s later");
    assert!(later > away, "rates do not go on without etcd");
    assert!(later <= most(start), "{later} tokens in {:?}", start.elapsed());
    cluster.etcd.restart(0);
    cluster.etcd.restart(1);

    // the remaining budget, without the part that the killed gateway had leased
    let patience = Instant::now();
    while clients.scored() < BUDGET / 2 && patience.elapsed() < Duration::from_secs(150) {
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(clients.scored() <= most(start), "{} tokens in {:?}", clients.scored(), start.elapsed());
    }
    let all = clients.end().await;
    println!("{all} tokens in {:.0?}", start.elapsed());
    assert!((BUDGET / 2..=BUDGET).contains(&all), "{all}");
}

/// Sends a call to one gateway after another until it is accepted, and waits for the retry delay each time. Returns the
/// number of refusals.
async fn retry_until_accepted(cluster: &ProcessCluster, key: &str, call: (usize, u64), first: usize) -> usize {
    for refused in 0..3 {
        let endpoint = cluster.endpoint((first + refused) % cluster.ports.len());
        let Err(status) = ask(&endpoint, key, call).await else { return refused };
        assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
        tokio::time::sleep(told(&status).unwrap()).await;
    }
    panic!("a call of {call:?} was refused three times, though it waited as it was told");
}

/// Sends calls to the gateways in turn, as a load balancer does. Each call is larger than one gateway's share of the
/// limit.
#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_honours_the_retry_delay_is_admitted_at_any_gateway() {
    let _turn = turn().await;
    let shape = ClusterShape { gateways: 3, replicas: 1, tensor_parallel: 1, ranks: vec!["0..1"] };
    let mut cluster = ProcessCluster::launch(1, &shape, ["", "[keys]\nregistry = true\n"]).await;
    let [busy, idle] = ["busy", "idle"].map(|name| key(&cluster, &format!("--tenant {name} --tokens-per-minute 6000")));
    let poor = key(&cluster, "--tenant poor --budget 2000/month");
    cluster.key = Some(busy.clone());
    cluster.whole(START).await;

    // two are accepted at once, one after 3 s, and one 21 s later
    let (start, mut refusals) = (Instant::now(), Vec::new());
    for number in 0..4 {
        refusals.push(retry_until_accepted(&cluster, &busy, (21, 100), number).await);
    }
    println!("refused {refusals:?} times, all in after {:.1?}", start.elapsed());
    assert!(start.elapsed() >= Duration::from_secs(23), "the limit is exceeded");
    assert!(start.elapsed() < Duration::from_secs(60), "{:?}", start.elapsed());

    // an idle key can use its whole minute at any gateway, and no single call can be larger
    let start = Instant::now();
    retry_until_accepted(&cluster, &idle, (60, 100), 2).await;
    assert!(start.elapsed() < Duration::from_secs(15), "{:?}", start.elapsed());
    let never = ask(&cluster.endpoint(1), &idle, (61, 100)).await.unwrap_err();
    assert!(never.code() == Code::ResourceExhausted && told(&never).is_none(), "{never}");
    // an exhausted budget has a retry delay
    retry_until_accepted(&cluster, &poor, (16, 100), 0).await;
    let spent = ask(&cluster.endpoint(0), &poor, (10, 100)).await.unwrap_err();
    let next = spent.message().contains("2000 tokens a month") && told(&spent).is_some_and(|wait| wait.as_secs() > 5);
    assert!(next, "{spent}");
}
