//! The connection of the benchmark to one gateway: single calls, or items over a stream that is reopened when it
//! breaks. Nothing is retried, because failures are part of the measurement.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex as Shared, PoisonError};

use client::{Exchange, GatewayConnection, Reply, Terms};
use proto::v1;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::timeout;
use tonic::Status;

/// The results of a call, or its error.
pub(super) type ItemAnswer = Result<(Vec<v1::Result>, v1::Timing), Status>;

/// A client of one gateway.
pub(super) struct BenchClient {
    gateway: GatewayConnection,
    terms: Terms,
    /// The current stream; None for single calls.
    stream: Option<Mutex<Option<BenchStream>>>,
}

/// An open stream. Clones share it.
#[derive(Clone)]
struct BenchStream {
    requests: mpsc::Sender<v1::ScoreStreamRequest>,
    waiting: PendingItems,
    next: Arc<AtomicU64>,
}

/// The callers by the id of their item; None once the stream is broken.
type PendingItems = Arc<Shared<Option<HashMap<u64, oneshot::Sender<v1::ScoreStreamResponse>>>>>;

// === impl BenchClient ===

impl BenchClient {
    pub(super) fn new(gateway: GatewayConnection, terms: Terms, stream: bool) -> Self {
        Self { gateway, terms, stream: stream.then(Mutex::default) }
    }

    /// Sends items and returns their results.
    pub(super) async fn call(&self, items: Vec<v1::Item>) -> ItemAnswer {
        let Some(stream) = &self.stream else {
            let v1::ScoreResponse { items, timing } = self.gateway.score(items, &self.terms).await?;
            return Ok((items.into_iter().flat_map(|item| item.results).collect(), timing.unwrap_or_default()));
        };
        let answer = self.over(stream, items);
        match self.terms.timeout {
            Some(patience) => timeout(patience, answer)
                .await
                .unwrap_or_else(|_| Err(Status::deadline_exceeded("the request timed out"))),
            None => answer.await,
        }
    }

    async fn over(&self, stream: &Mutex<Option<BenchStream>>, items: Vec<v1::Item>) -> ItemAnswer {
        let broken = || Status::unavailable("the stream broke");
        let session = {
            let mut stream = stream.lock().await;
            match stream.as_ref().filter(|session| session.is_open()) {
                Some(session) => session.clone(),
                None => stream.insert(self.open().await?).clone(),
            }
        };
        let (sender, answer) = oneshot::channel();
        let id = session.next.fetch_add(1, Ordering::Relaxed);
        session.expect(id, sender).ok_or_else(broken)?;
        // the first item of a stream must have the options, and concurrent callers do not know which is first
        let options = Some(self.terms.options.clone());
        let request = v1::ScoreStreamRequest { id, item: items.into_iter().next(), options };
        session.requests.send(request).await.map_err(|_| broken())?;
        let v1::ScoreStreamResponse { item, timing, .. } = answer.await.map_err(|_| broken())?;
        Ok((item.unwrap_or_default().results, timing.unwrap_or_default()))
    }

    async fn open(&self) -> Result<BenchStream, Status> {
        // the timeout applies to each item, not to the stream
        let terms = Terms { timeout: None, ..self.terms.clone() };
        let exchange = Exchange::open(&self.gateway, &terms).await?;
        let waiting: PendingItems = Arc::new(Shared::new(Some(HashMap::new())));
        let session =
            BenchStream { requests: exchange.requests.clone(), waiting: Arc::clone(&waiting), next: Arc::default() };
        tokio::spawn(async move {
            // move the whole exchange: a partial capture would drop the rest of it, which closes the stream
            let mut exchange = exchange;
            while let Some(Reply::ItemAnswer(answer)) = exchange.replies.recv().await {
                let mut waiting = waiting.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(sender) = waiting.as_mut().and_then(|waiting| waiting.remove(&answer.id)) {
                    // the caller may have timed out
                    let _ = sender.send(answer);
                }
            }
            *waiting.lock().unwrap_or_else(PoisonError::into_inner) = None;
        });
        Ok(session)
    }
}

// === impl BenchStream ===

impl BenchStream {
    fn is_open(&self) -> bool {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Registers the caller of an item. Returns None if the stream is broken.
    fn expect(&self, id: u64, sender: oneshot::Sender<v1::ScoreStreamResponse>) -> Option<()> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).as_mut()?.insert(id, sender);
        Some(())
    }
}
