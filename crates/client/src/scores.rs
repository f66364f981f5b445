//! The main loop of the client: reads items while there is room, sends them until each has an answer, and returns the
//! answers. It runs only while the caller waits for the next answer.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use proto::v1::{ProblemCode, WaitReason};
use proto::{Message as _, v1};
use reward::Readers;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until};
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Status};

use crate::answer::convert_results;
use crate::connector::{ConnectedGateway, Connector};
use crate::error::retry_after;
use crate::exchange::Reply;
use crate::probe::GatewayProbe;
use crate::window::{Unanswered, Window};
use crate::{Error, ItemAnswer, Options, Order, Score, ScoreFailure, WorkItem};

/// The answers to a stream of work.
pub struct Scores<T> {
    options: Options,
    connector: Connector,
    active: Option<ActiveGateway>,
    /// Size in bytes of the largest item that the last connected gateway accepts.
    max_item_bytes: usize,
    /// The work to read. `None` after its end or an error.
    work: Option<WorkStream<T>>,
    window: Window<T>,
    /// Answers that were not returned yet, by number.
    answers: BTreeMap<u64, ItemAnswer<T>>,
    /// Size of the features and verdicts in `answers`.
    buffered_bytes: usize,
    /// Generation and fingerprint of the first score.
    version: Option<(u64, String)>,
    /// Number of items that were read.
    items_read: u64,
    /// Number of answers that were returned.
    answers_returned: u64,
    resent: u64,
    readers: Readers,
}

/// The items to score.
pub(crate) type WorkStream<T> = Pin<Box<dyn Stream<Item = WorkItem<T>> + Send>>;

/// A connected gateway.
struct ActiveGateway {
    gateway: ConnectedGateway,
    /// Options to send with the first item.
    unsent_options: Option<v1::Options>,
    /// False if the gateway accepts no more requests. The reason then arrives as a reply.
    is_open: bool,
    /// True if the gateway has asked for a new connection. It gets no more items.
    should_reconnect: bool,
    replica_checks: Interval,
    /// Time of the last final answer, or of the first item after a pause.
    last_answer: Instant,
    /// True if the last answer since the previous probe was `unavailable`.
    is_failing: bool,
    last_probe: Instant,
    connected_at: Instant,
    /// The reason for a wait that was logged, until it ends.
    logged_reason: Option<WaitReason>,
}

/// The event that has ended a wait.
#[expect(clippy::large_enum_variant, reason = "an event is handled at once, and never stored")]
enum ScoreEvent<T> {
    /// A reply of the gateway; `None` if the exchange has ended.
    Reply(Option<Reply>),
    /// An item of the caller; `None` after the last one.
    NextItem(Option<WorkItem<T>>),
    /// The time to ask a silent gateway for ready replicas.
    ReplicaCheck,
    /// An item was sent or became due. Nothing else is to be done.
    Handled,
}

/// Interval in which a silent gateway is asked for ready replicas.
const REPLICA_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time after which the reason for a wait is logged.
const WAIT_BEFORE_WARNING: Duration = Duration::from_secs(10);

/// Maximum number of answers that wait for earlier ones.
const MAX_BUFFERED_ANSWERS: usize = 16 * 1024;
/// Maximum size of the features and verdicts in these answers.
const MAX_BUFFERED_BYTES: usize = 32 << 20;

// === impl Scores ===

impl<T> Scores<T> {
    pub(crate) fn new(options: Options, connector: Connector, gateway: ConnectedGateway, work: WorkStream<T>) -> Self {
        Self {
            max_item_bytes: gateway.max_item_bytes,
            readers: gateway.readers(),
            active: Some(ActiveGateway::new(gateway, connector.terms().options.clone())),
            window: Window::new(options.max_items, options.max_bytes),
            options,
            connector,
            work: Some(work),
            answers: BTreeMap::new(),
            buffered_bytes: 0,
            version: None,
            items_read: 0,
            answers_returned: 0,
            resent: 0,
        }
    }

    /// Returns the next answer, or `None` after the last one. Dropping the future loses nothing.
    ///
    /// # Errors
    /// If scoring cannot go on. Unanswered items are lost.
    pub async fn next(&mut self) -> Option<Result<ItemAnswer<T>, Error>> {
        loop {
            if let Some(answer) = self.ready() {
                return Some(Ok(answer));
            }
            if self.work.is_none() && self.window.is_empty() {
                return None;
            }

            if let Err(error) = self.handle_next_event().await {
                self.work = None;
                self.window = Window::new(0, 0);
                return Some(Err(error));
            }
        }
    }

    /// Returns the next answer if it has arrived.
    pub fn ready(&mut self) -> Option<ItemAnswer<T>> {
        let (number, answer) = self.answers.pop_first()?;
        if self.options.order == Order::Input && number != self.answers_returned + 1 {
            self.answers.insert(number, answer);
            return None;
        }

        self.answers_returned += 1;
        self.buffered_bytes -= result_bytes(&answer.results);
        Some(answer)
    }

    /// Returns the number of items that were resent.
    pub fn resent(&self) -> u64 {
        self.resent
    }

    /// Returns the readers of this program and of all gateways so far. A rolling upgrade can add one.
    pub fn readers(&self) -> &Readers {
        &self.readers
    }

    /// Waits for the next event, and handles it.
    async fn handle_next_event(&mut self) -> Result<(), Error> {
        if self.active.as_ref().is_some_and(|active| active.should_reconnect) && !self.window.has_sent_items() {
            self.active = None;
            self.connector.select_random_gateway();
        }
        if self.active.is_none() {
            let gateway = self.connector.connect().await?;
            self.readers.merge(&gateway.readers());
            self.max_item_bytes = gateway.max_item_bytes;
            self.active = Some(ActiveGateway::new(gateway, self.connector.terms().options.clone()));
        }
        let Some(active) = &mut self.active else { return Ok(()) };

        let is_full = self.answers.len() >= MAX_BUFFERED_ANSWERS || self.buffered_bytes >= MAX_BUFFERED_BYTES;
        let has_room = self.window.has_room() && !is_full;
        let is_sending = active.is_open && !active.should_reconnect;
        let due = self.window.next_due();
        let is_due = due.is_some_and(|due| due <= Instant::now());

        let event = tokio::select! {
            reply = active.gateway.exchange.replies.recv() => ScoreEvent::Reply(reply),
            permit = active.gateway.exchange.requests.reserve(), if is_due && is_sending => {
                match permit {
                    Ok(permit) => if let Some(request) = self.window.take_next() {
                        permit.send(v1::ScoreStreamRequest { options: active.unsent_options.take(), ..request });
                    },
                    Err(_) => active.is_open = false,
                }
                ScoreEvent::Handled
            }
            work = next_item(&mut self.work), if has_room => ScoreEvent::NextItem(work),
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() && !is_due => ScoreEvent::Handled,
            _ = active.replica_checks.tick(), if !self.window.is_empty() => ScoreEvent::ReplicaCheck,
        };

        match event {
            ScoreEvent::Reply(Some(Reply::ItemAnswer(answer))) => self.handle_answer(answer)?,
            ScoreEvent::Reply(Some(Reply::Full(number, delay))) => self.resend(number, Instant::now() + delay),
            ScoreEvent::Reply(Some(Reply::Broken(status))) => self.handle_loss(status).await?,
            ScoreEvent::Reply(None) => self.handle_loss(Status::unavailable("the connection was lost")).await?,
            ScoreEvent::NextItem(Some(work)) => self.add_work(work),
            ScoreEvent::NextItem(None) => self.work = None,
            ScoreEvent::ReplicaCheck => self.check_replicas().await?,
            ScoreEvent::Handled => {}
        }
        Ok(())
    }

    /// Adds work to the window.
    fn add_work(&mut self, work: WorkItem<T>) {
        let WorkItem { token, item } = work;
        self.items_read += 1;
        let Some(item) = item else {
            self.answers.insert(self.items_read, ItemAnswer { token, results: Vec::new() });
            return;
        };

        let bytes = item.encoded_len();
        if bytes > self.max_item_bytes {
            let limit = self.max_item_bytes;
            let message =
                format!("the item has {bytes} bytes, but the gateway accepts at most {limit} (limits.message)");
            return self.fail(self.items_read, token, &item, message);
        }

        if self.window.is_empty() {
            // the window was empty, so no progress was possible
            self.connector.progress.reset();
            self.reset_silence();
        }
        self.window.admit(self.items_read, token, item, Instant::now());
    }

    /// Stores the answer to an item, or schedules a retry.
    fn handle_answer(&mut self, answer: v1::ScoreStreamResponse) -> Result<(), Error> {
        if let Some(active) = &mut self.active {
            active.should_reconnect |= answer.reconnect;
        }

        let wire_results = answer.item.unwrap_or_default().results;
        if let Some(result) = wire_results.iter().find(|result| result.status() == v1::Status::Unavailable) {
            if let Some(active) = &mut self.active {
                active.is_failing = true;
            }
            let timeout = self.connector.progress.limit;
            if let Some(at) = self.window.next_retry(answer.id, Instant::now(), timeout) {
                self.resend(answer.id, at);
                return Ok(());
            }
            if self.work.is_some() && self.connector.progress.expires_within(Duration::ZERO) {
                return Err(self.connector.no_replica(result.error.clone()));
            }
        } else {
            self.connector.record_answer();
            self.reset_silence();
        }

        if let Some(Unanswered { item, token, .. }) = self.window.remove(answer.id) {
            let model = self.active.as_ref().map(|active| &active.gateway.model);
            let reads_rubrics = model.is_some_and(v1::Model::reads_rubrics);
            let results = convert_results(wire_results, &item, reads_rubrics);
            results.iter().try_for_each(|result| self.check_result(result))?;
            self.buffered_bytes += result_bytes(&results);
            self.answers.insert(answer.id, ItemAnswer { token, results });
        }
        Ok(())
    }

    /// Checks that a result has the requested output, and that its fingerprint is that of the first score.
    fn check_result(&mut self, result: &Result<Score, ScoreFailure>) -> Result<(), Error> {
        let endpoint = || self.active.as_ref().map(|active| active.gateway.connection.name.clone()).unwrap_or_default();
        let is_other_output = match result {
            Ok(score) => score.outputs.is_empty() == self.options.features,
            Err(failure) => failure.code == ProblemCode::OtherOutput,
        };
        if is_other_output {
            return Err(Error::Output { endpoint: endpoint(), wanted: self.options.features });
        }

        let Ok(score) = result else { return Ok(()) };
        let (generation, fingerprint) =
            self.version.get_or_insert_with(|| (score.generation, score.fingerprint.clone()));
        // two generations can have the same weights
        if self.options.mixed_versions || *fingerprint == score.fingerprint {
            return Ok(());
        }

        let before = (*generation, fingerprint.clone());
        Err(Error::Version { endpoint: endpoint(), before, now: (score.generation, score.fingerprint.clone()) })
    }

    /// Handles the loss of the gateway: its items will be sent to the next one.
    async fn handle_loss(&mut self, status: Status) -> Result<(), Error> {
        let Some(active) = self.active.take() else { return Ok(()) };
        self.resent += self.window.resend_all(Instant::now());
        if self.window.is_empty() {
            // the gateway had no items, so no progress was possible
            self.connector.progress.reset();
        }

        let endpoint = &active.gateway.connection.name;
        let is_too_large = match status.code() {
            Code::OutOfRange => true,
            Code::ResourceExhausted => retry_after(&status).is_none(),
            _ => false,
        };
        if is_too_large && self.fail_largest_item(&status) {
            tracing::warn!(endpoint, "{}", status.message());
            return Ok(());
        }

        match self.connector.handle_loss(endpoint, &status).await {
            // the gateway is up, and its status has the reason, such as the pin of the key
            Err(Error::Unreachable { endpoint, status, .. }) if active.gateway.connection.models().await.is_ok() => {
                Err(Error::Refused { endpoint, status })
            }
            other => other,
        }
    }

    /// Schedules a retry of an item, unless it is answered.
    fn resend(&mut self, number: u64, at: Instant) {
        self.resent += u64::from(self.window.resend(number, at));
    }

    fn reset_silence(&mut self) {
        if let Some(active) = &mut self.active {
            active.last_answer = Instant::now();
            active.is_failing = false;
        }
    }

    /// Asks the gateway why items wait. Leaves it if it cannot score and another one can.
    async fn check_replicas(&mut self) -> Result<(), Error> {
        let Some(active) = self.active.as_mut().filter(|active| active.needs_probe()) else { return Ok(()) };
        let probe = GatewayProbe::of(&active.gateway.connection, self.connector.terms()).await;
        active.record_probe(probe.wait.as_ref());
        if probe.can_score {
            // a ready replica is no progress if the gateway answers that it is unavailable
            if !std::mem::take(&mut active.is_failing) {
                self.connector.progress.reset();
            }
            return Ok(());
        }

        let reason = probe.wait.unwrap_or_default().message;
        let has_other = self.connector.select_scoring_gateway().await;
        // probes that outlast the interval must leave time for replies
        active.replica_checks.reset();
        if has_other {
            tracing::warn!(endpoint = active.gateway.connection.name, "{reason}; changing to a gateway that can score");
            self.active = None;
            self.resent += self.window.resend_all(Instant::now());
        } else if self.connector.progress.expires_within(Duration::ZERO) {
            return Err(self.connector.no_replica(reason));
        }
        Ok(())
    }

    /// Fails the largest item after the gateway has rejected a message for its size. Returns false if there is no item.
    fn fail_largest_item(&mut self, status: &Status) -> bool {
        let Some(number) = self.window.largest() else { return false };
        let Some(Unanswered { item, token, .. }) = self.window.remove(number) else { return false };

        self.fail(number, token, &item, format!("the item is too large for the gateway: {}", status.message()));
        true
    }

    /// Answers an item with the same failure for each of its conversations.
    fn fail(&mut self, number: u64, token: T, item: &v1::Item, message: String) {
        let failure = ScoreFailure::new(v1::Status::Invalid, message);
        let results = vec![Err(failure); item.conversations()];
        self.answers.insert(number, ItemAnswer { token, results });
    }
}

/// Returns the memory of the features, verdicts and critiques in these results.
fn result_bytes(results: &[Result<Score, ScoreFailure>]) -> usize {
    let verdict_bytes =
        |verdict: &v1::Verdict| size_of_val(verdict) + verdict.name.len() + size_of_val(&*verdict.probabilities);
    let mut bytes = 0;
    for result in results {
        let (Ok(Score { criteria, critiques, .. }) | Err(ScoreFailure { criteria, critiques, .. })) = result;
        bytes += result.as_ref().map_or(0, |score| size_of_val(&*score.outputs));
        bytes += criteria.iter().map(verdict_bytes).sum::<usize>();
        bytes += critiques.iter().map(|critique| critique.text.len()).sum::<usize>();
    }
    bytes
}

/// Returns the next item of the stream. Waits for ever if there is no stream.
async fn next_item<T>(work: &mut Option<WorkStream<T>>) -> Option<WorkItem<T>> {
    match work {
        Some(work) => work.next().await,
        None => std::future::pending().await,
    }
}

// === impl ActiveGateway ===

impl ActiveGateway {
    fn new(gateway: ConnectedGateway, options: v1::Options) -> Self {
        let mut replica_checks = interval(REPLICA_CHECK_INTERVAL);
        replica_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let now = Instant::now();
        Self {
            gateway,
            unsent_options: Some(options),
            is_open: true,
            should_reconnect: false,
            replica_checks,
            last_answer: now,
            last_probe: now,
            is_failing: false,
            connected_at: now,
            logged_reason: None,
        }
    }

    /// Returns true if the gateway is silent, and now and then otherwise: a key's rate lets answers trickle in.
    fn needs_probe(&self) -> bool {
        self.last_answer.elapsed() >= REPLICA_CHECK_INTERVAL || self.last_probe.elapsed() >= WAIT_BEFORE_WARNING
    }

    /// Logs the reason for a long wait, once.
    fn record_probe(&mut self, wait: Option<&v1::Wait>) {
        self.last_probe = Instant::now();
        let Some(wait) = wait else {
            self.logged_reason = None;
            return;
        };

        let since = if wait.reason() == WaitReason::KeyRate { self.connected_at } else { self.last_answer };
        if since.elapsed() >= WAIT_BEFORE_WARNING && self.logged_reason != Some(wait.reason()) {
            self.logged_reason = Some(wait.reason());
            tracing::warn!(endpoint = self.gateway.connection.name, "waiting: {}", wait.message);
        }
    }
}
