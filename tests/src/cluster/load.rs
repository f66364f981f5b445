//! Steady load of mixed requests. The clients know every score in advance, and change to another gateway when one is
//! unavailable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use proto::v1 as wire;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Code, Request};
use wire::item::Input;
use wire::reward_service_client::RewardServiceClient;

use super::processes::{MODEL, dial};
use crate::assay::{expected, ids};
use crate::replica;

/// The deadline of a request.
const DEADLINE: Duration = Duration::from_secs(10);
/// Maximum delay of a response after the deadline, which the server enforces on a busy machine.
const LATE: Duration = Duration::from_secs(2);

/// Time between the requests of a client. It leaves processor time to the tests that run beside.
const PAUSE: Duration = Duration::from_millis(80);

/// The golden items with their expected scores.
pub(crate) struct GoldenItems {
    items: Vec<(wire::Item, Vec<f32>)>,
    /// The scores of an earlier version of the kernels, by the bits of today's. Empty if they are the same.
    earlier: BTreeMap<u32, f32>,
}

/// Clients that send requests until they are stopped.
pub(crate) struct LoadClients {
    clients: JoinSet<()>,
    shared: Arc<LoadState>,
}

struct LoadState {
    end: AtomicBool,
    seen: Mutex<LoadStats>,
}

/// The clients' statistics.
#[derive(Debug, Clone, Default)]
pub(crate) struct LoadStats {
    /// Conversations with the right score.
    pub(crate) right: usize,
    /// Conversations without a score, by status or code.
    pub(crate) refused: BTreeMap<String, usize>,
    /// Errors that must never happen.
    pub(crate) wrong: Vec<String>,
    /// The generations of the scores.
    pub(crate) generations: BTreeSet<u64>,
    /// Calls that were repeated at another gateway.
    pub(crate) moved: usize,
    /// The longest call.
    pub(crate) longest: Duration,
}

// === impl GoldenItems ===

impl GoldenItems {
    /// Returns the golden conversations, as token ids and as messages, with scores computed by a replica in this
    /// process.
    pub(crate) fn new(tensor_parallel: usize) -> Self {
        let rows = expected(MODEL);
        let sequences: Vec<Arc<[u32]>> = rows.iter().map(|row| ids(row).into()).collect();
        let replica = replica::load(MODEL, tensor_parallel, 1);
        let scores = replica::scores(&replica, &sequences);
        let mut items = Vec::new();
        for (row, (sequence, score)) in rows.iter().zip(sequences.iter().zip(&scores)) {
            let token_ids = wire::TokenIds { ids: sequence.to_vec() };
            items.push((item(Input::TokenIds(token_ids)), vec![*score]));
            let messages = row["messages"].as_array().unwrap().iter().map(|message| wire::Message {
                role: message["role"].as_str().unwrap().to_owned(),
                content: message["content"].as_str().unwrap().to_owned(),
                ..wire::Message::default()
            });
            let messages = wire::Messages { messages: messages.collect() };
            items.push((item(Input::Messages(messages)), vec![*score]));
        }
        Self { items, earlier: BTreeMap::new() }
    }

    /// Also accepts responses whose scores all have the bits that a gateway returns now. They may differ from this
    /// build's by rounding only.
    pub(crate) async fn or_as_served(self, endpoint: String) -> Self {
        let (request, scores) = self.request();
        let response = dial(endpoint).await.unwrap().score(request).await.unwrap().into_inner();
        let served = response.items.iter().flat_map(|item| &item.results).map(|result| result.score.unwrap());
        let differing = scores.into_iter().zip(served).filter(|(own, served)| own.to_bits() != served.to_bits());
        let earlier = differing.map(|(own, served)| {
            assert!((own - served).abs() < 5e-5, "{served} instead of {own}");
            (own.to_bits(), served)
        });
        Self { earlier: earlier.collect(), ..self }
    }

    /// Returns true if the scores of other kernels are accepted.
    pub(crate) fn has_earlier_scores(&self) -> bool {
        !self.earlier.is_empty()
    }

    /// Returns the scores that a response must have: those of earlier kernels if all results have them, else `scores`.
    fn expected(&self, results: &[&wire::Result], scores: &[f32]) -> Vec<f32> {
        let earlier: Vec<f32> = scores.iter().map(|own| *self.earlier.get(&own.to_bits()).unwrap_or(own)).collect();
        let is_same = |(result, score): (&&wire::Result, &f32)| result.score.is_none_or(|found| found == *score);
        if results.iter().zip(&earlier).all(is_same) { earlier } else { scores.to_vec() }
    }

    /// Returns a request with all items.
    pub(crate) fn request(&self) -> (wire::ScoreRequest, Vec<f32>) {
        let items = self.items.iter().map(|(item, _)| item.clone()).collect();
        let scores = self.items.iter().flat_map(|(_, scores)| scores.clone()).collect();
        (wire::ScoreRequest { items, options: None }, scores)
    }

    /// Returns a request with some items, selected by a number.
    fn some(&self, number: u64) -> (wire::ScoreRequest, Vec<f32>) {
        let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 17;
        let count = [1, 1, 2, 8][(mixed % 4) as usize];
        let chosen = (0..count).map(|at| &self.items[((mixed / 4 + 7 * at) % self.items.len() as u64) as usize]);
        let (items, scores): (Vec<_>, Vec<_>) = chosen.cloned().unzip();
        (wire::ScoreRequest { items, options: None }, scores.concat())
    }
}

fn item(input: Input) -> wire::Item {
    wire::Item::from(input)
}

// === impl LoadClients ===

impl LoadClients {
    /// Starts this number of clients.
    pub(crate) fn start(endpoints: &[String], items: Arc<GoldenItems>, clients: usize) -> Self {
        let shared = Arc::new(LoadState { end: AtomicBool::new(false), seen: Mutex::default() });
        let mut running = JoinSet::new();
        for number in 0..clients {
            let client = LoadClient {
                endpoints: endpoints.to_vec(),
                gateway: number % endpoints.len(),
                line: None,
                items: Arc::clone(&items),
                shared: Arc::clone(&shared),
            };
            running.spawn(client.run(number as u64 * 1_000_003));
        }
        Self { clients: running, shared }
    }

    /// Returns the statistics so far.
    pub(crate) fn seen(&self) -> LoadStats {
        self.shared.seen.lock().unwrap().clone()
    }

    /// Stops the clients and waits for their last responses.
    pub(crate) async fn end(mut self) -> LoadStats {
        self.shared.end.store(true, Ordering::SeqCst);
        while let Some(ended) = self.clients.join_next().await {
            ended.unwrap();
        }
        self.seen()
    }
}

struct LoadClient {
    endpoints: Vec<String>,
    gateway: usize,
    line: Option<RewardServiceClient<Channel>>,
    items: Arc<GoldenItems>,
    shared: Arc<LoadState>,
}

impl LoadClient {
    async fn run(mut self, seed: u64) {
        let mut number = seed;
        while !self.shared.end.load(Ordering::SeqCst) {
            number += 1;
            let (request, scores) = self.items.some(number);
            let start = Instant::now();
            let answer = self.ask(&request, start).await;
            self.judge(answer, &scores, start.elapsed());
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Sends a request until there is a response or the deadline has passed. Changes the gateway if one is unavailable.
    async fn ask(
        &mut self,
        request: &wire::ScoreRequest,
        start: Instant,
    ) -> Result<wire::ScoreResponse, tonic::Status> {
        loop {
            let left = DEADLINE.saturating_sub(start.elapsed());
            let call = async {
                let line = match &mut self.line {
                    Some(line) => line,
                    None => {
                        let line = dial(self.endpoints[self.gateway].clone()).await;
                        self.line.insert(line.map_err(|error| tonic::Status::unavailable(error.to_string()))?)
                    }
                };
                let mut request = Request::new(request.clone());
                request.set_timeout(left);
                Ok(line.score(request).await?.into_inner())
            };
            let answer = tokio::time::timeout(left + LATE, call).await;
            let answer = answer.unwrap_or_else(|_| Err(tonic::Status::new(Code::Unknown, "no answer at all")));
            let again = |status: &tonic::Status| {
                matches!(status.code(), Code::Unavailable | Code::Cancelled)
                    || std::error::Error::source(status).is_some()
            };
            match answer {
                Err(status) if again(&status) && start.elapsed() + Duration::from_millis(200) < DEADLINE => {
                    self.line = None;
                    self.gateway = (self.gateway + 1) % self.endpoints.len();
                    self.shared.seen.lock().unwrap().moved += 1;
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                answer => return answer,
            }
        }
    }

    fn judge(&self, answer: Result<wire::ScoreResponse, tonic::Status>, scores: &[f32], took: Duration) {
        let mut seen = self.shared.seen.lock().unwrap();
        seen.longest = seen.longest.max(took);
        if took > DEADLINE + LATE {
            seen.wrong.push(format!("an answer after {took:?}"));
        }
        let response = match answer {
            Ok(response) => response,
            Err(status) if status.code() == Code::Unknown => return seen.wrong.push(status.to_string()),
            Err(status) => {
                *seen.refused.entry(format!("{:?}", status.code())).or_default() += scores.len();
                return;
            }
        };
        let results: Vec<&wire::Result> = response.items.iter().flat_map(|item| &item.results).collect();
        if results.len() != scores.len() {
            seen.wrong.push(format!("{} results for {} conversations", results.len(), scores.len()));
        }
        let generations: BTreeSet<u64> = results.iter().map(|result| result.generation).filter(|it| *it > 0).collect();
        if generations.len() > 1 {
            seen.wrong.push(format!("scores of the generations {generations:?} in one response"));
        }
        seen.generations.extend(&generations);
        let scores = self.items.expected(&results, scores);
        for (result, score) in results.into_iter().zip(scores) {
            // weights that were loaded later double the scores
            let score = score * if result.generation > 1 { 2.0 } else { 1.0 };
            match (result.status(), result.score) {
                (wire::Status::Ok, Some(found)) if found.to_bits() == score.to_bits() => seen.right += 1,
                (wire::Status::Unavailable | wire::Status::DeadlineExceeded, None) => {
                    *seen.refused.entry(result.status().as_str_name().to_owned()).or_default() += 1;
                }
                (status, found) => {
                    seen.wrong.push(format!("{status:?} {found:?} instead of {score}: {}", result.error));
                }
            }
        }
    }
}
