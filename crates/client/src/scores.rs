//! The main loop of the client: reads items while there is room, sends them until each has an answer, and returns the
//! answers. It runs only while the caller waits for the next answer.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use proto::v1::ProblemCode;
use proto::{Message as _, v1};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until};
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Status};

use crate::answer::results;
use crate::connector::{ConnectedGateway, Connector};
use crate::error::retry_after;
use crate::exchange::Reply;
use crate::window::{Unanswered, Window};
use crate::{Error, ItemAnswer, Options, Order, Score, ScoreFailure, WorkItem};

/// The answers to a stream of work.
pub struct Scores<T> {
    options: Options,
    connector: Connector,
    active: Option<ActiveGateway>,
    /// Size in bytes of the largest item that the last connected gateway accepts.
    largest: usize,
    /// The work to read. `None` after its end or an error.
    work: Option<Pin<Box<dyn Stream<Item = WorkItem<T>> + Send>>>,
    window: Window<T>,
    /// Answers that were not returned yet, by number.
    answered: BTreeMap<u64, ItemAnswer<T>>,
    /// Number of features in `answered`.
    outputs: usize,
    /// Generation and fingerprint of the first score.
    version: Option<(u64, String)>,
    /// Number of items that were read.
    taken: u64,
    /// Number of answers that were returned.
    given: u64,
    resent: u64,
}

/// A connected gateway.
struct ActiveGateway {
    found: ConnectedGateway,
    /// Options to send with the first item.
    reading: Option<v1::Options>,
    /// False if the gateway accepts no more requests. The reason then arrives as a reply.
    open: bool,
    check_replicas: Interval,
    /// Time of the last reply.
    heard: Instant,
}

/// The event that has ended a wait.
enum ScoreEvent<T> {
    Did(Option<Reply>),
    Came(Option<WorkItem<T>>),
    Silence,
    Sent,
}

/// Interval in which a silent gateway is asked for ready replicas.
const LOOK: Duration = Duration::from_secs(2);
/// Time without a reply after which a warning is logged.
const QUIET: Duration = Duration::from_secs(10);
/// Maximum number of answers that wait for earlier ones.
const MOST_ANSWERED: usize = 16 * 1024;
/// Maximum number of features in these answers, four bytes each.
const MOST_OUTPUTS: usize = 8 << 20;

// === impl Scores ===

impl<T> Scores<T> {
    pub(crate) fn new(
        options: Options,
        connector: Connector,
        found: ConnectedGateway,
        work: Pin<Box<dyn Stream<Item = WorkItem<T>> + Send>>,
    ) -> Self {
        let largest = found.largest;
        let (active, window) =
            (ActiveGateway::new(found, connector.terms().options.clone()), Window::new(options.items, options.bytes));
        let (active, work, answered, version) = (Some(active), Some(work), BTreeMap::new(), None);
        Self {
            options,
            connector,
            active,
            largest,
            work,
            window,
            answered,
            outputs: 0,
            version,
            taken: 0,
            given: 0,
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
        let (number, answer) = self.answered.pop_first()?;
        if self.options.order == Order::AsGiven && number != self.given + 1 {
            self.answered.insert(number, answer);
            return None;
        }
        self.given += 1;
        self.outputs -= outputs(&answer.results);
        Some(answer)
    }

    /// Returns the number of items that were resent.
    pub fn resent(&self) -> u64 {
        self.resent
    }

    /// Waits for the next event, and handles it.
    async fn handle_next_event(&mut self) -> Result<(), Error> {
        if self.active.is_none() {
            let found = self.connector.connect().await?;
            self.largest = found.largest;
            self.active = Some(ActiveGateway::new(found, self.connector.terms().options.clone()));
        }
        let Some(active) = &mut self.active else { return Ok(()) };
        let is_full = self.answered.len() >= MOST_ANSWERED || self.outputs >= MOST_OUTPUTS;
        let room = self.window.has_room() && !is_full;
        let due = self.window.next_due();
        let is_due = due.is_some_and(|due| due <= Instant::now());
        let event = tokio::select! {
            reply = active.found.exchange.replies.recv() => ScoreEvent::Did(reply),
            permit = active.found.exchange.requests.reserve(), if is_due && active.open => {
                match permit {
                    Ok(permit) => if let Some(request) = self.window.send() {
                        permit.send(v1::ScoreStreamRequest { options: active.reading.take(), ..request });
                    },
                    Err(_) => active.open = false,
                }
                ScoreEvent::Sent
            }
            work = next_of(&mut self.work), if room => ScoreEvent::Came(work),
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() && !is_due => ScoreEvent::Sent,
            _ = active.check_replicas.tick(), if !self.window.is_empty() => ScoreEvent::Silence,
        };
        match event {
            ScoreEvent::Did(Some(Reply::ItemAnswer(answer))) => self.handle_answer(answer)?,
            ScoreEvent::Did(Some(Reply::Full(number, delay))) => self.resend(number, Instant::now() + delay),
            ScoreEvent::Did(Some(Reply::Broken(status))) => self.lost(status).await?,
            ScoreEvent::Did(None) => self.lost(Status::unavailable("the connection was lost")).await?,
            ScoreEvent::Came(Some(work)) => self.take(work),
            ScoreEvent::Came(None) => self.work = None,
            ScoreEvent::Silence => self.check_replicas().await?,
            ScoreEvent::Sent => {}
        }
        Ok(())
    }

    /// Adds work to the window.
    fn take(&mut self, work: WorkItem<T>) {
        let WorkItem { token, item } = work;
        self.taken += 1;
        let Some(item) = item else {
            self.answered.insert(self.taken, ItemAnswer { token, results: Vec::new() });
            return;
        };
        let bytes = item.encoded_len();
        if bytes > self.largest {
            let largest = self.largest;
            let problem =
                format!("the item has {bytes} bytes, but the gateway accepts at most {largest} (limits.message)");
            return self.fail(self.taken, token, &item, problem);
        }
        if self.window.is_empty() {
            // the window was empty, so no progress was possible
            self.connector.patience.renew();
            self.heard();
        }
        self.window.admit(self.taken, token, item, Instant::now());
    }

    /// Stores the answer to an item, or schedules a retry.
    fn handle_answer(&mut self, answer: v1::ScoreStreamResponse) -> Result<(), Error> {
        self.heard();
        let given = answer.item.unwrap_or_default().results;
        if let Some(result) = given.iter().find(|result| result.status() == v1::Status::Unavailable) {
            let patience = self.connector.patience.limit;
            if let Some(at) = self.window.unavailable(answer.id, Instant::now(), patience) {
                self.resend(answer.id, at);
                return Ok(());
            }
            if self.work.is_some() && self.connector.patience.ends_within(Duration::ZERO) {
                return Err(self.connector.no_replica(result.error.clone()));
            }
        } else {
            self.connector.good();
        }
        if let Some(Unanswered { item, token, .. }) = self.window.answered(answer.id) {
            let results = results(given, &item);
            results.iter().try_for_each(|result| self.check(result))?;
            self.outputs += outputs(&results);
            self.answered.insert(answer.id, ItemAnswer { token, results });
        }
        Ok(())
    }

    /// Checks that a result has the requested output, and that its version is that of the first score.
    fn check(&mut self, result: &Result<Score, ScoreFailure>) -> Result<(), Error> {
        let endpoint = || self.active.as_ref().map(|active| active.found.gateway.name.clone()).unwrap_or_default();
        let is_other = match result {
            // older gateways ignore the requested output
            Ok(score) => score.outputs.is_empty() == self.options.features,
            Err(failure) => failure.code == ProblemCode::OtherOutput,
        };
        if is_other {
            return Err(Error::Output { endpoint: endpoint(), wanted: self.options.features });
        }
        let Ok(score) = result else { return Ok(()) };
        let (generation, fingerprint) =
            self.version.get_or_insert_with(|| (score.generation, score.fingerprint.clone()));
        if self.options.mixed_versions || (*generation, &*fingerprint) == (score.generation, &score.fingerprint) {
            return Ok(());
        }
        let before = (*generation, fingerprint.clone());
        Err(Error::Version { endpoint: endpoint(), before, now: (score.generation, score.fingerprint.clone()) })
    }

    /// Handles the loss of the gateway: its items will be sent to the next one.
    async fn lost(&mut self, status: Status) -> Result<(), Error> {
        let Some(active) = self.active.take() else { return Ok(()) };
        self.resent += self.window.resend_all(Instant::now());
        if self.window.is_empty() {
            // the gateway had no items, so no progress was possible
            self.connector.patience.renew();
        }
        let endpoint = &active.found.gateway.name;
        let is_too_large = match status.code() {
            Code::OutOfRange => true,
            Code::ResourceExhausted => retry_after(&status).is_none(),
            _ => false,
        };
        if is_too_large && self.give_up_largest(&status) {
            tracing::warn!(endpoint, "{}", status.message());
            return Ok(());
        }
        self.connector.lost(endpoint, &status).await
    }

    /// Schedules a retry of an item, unless it is answered.
    fn resend(&mut self, number: u64, at: Instant) {
        self.heard();
        self.resent += u64::from(self.window.resend(number, at));
    }

    fn heard(&mut self) {
        if let Some(active) = &mut self.active {
            active.heard = Instant::now();
        }
    }

    /// Looks for a ready replica if the gateway has been silent.
    async fn check_replicas(&mut self) -> Result<(), Error> {
        let Some(active) = self.active.as_ref().filter(|active| active.heard.elapsed() >= LOOK) else { return Ok(()) };
        let (gateway, silence) = (&active.found.gateway, active.heard.elapsed());
        if self.connector.is_ready(gateway).await {
            self.connector.patience.renew();
            // warn once for each silence
            if gateway.has_key() && (QUIET..QUIET + LOOK).contains(&silence) {
                let (endpoint, silence) = (&gateway.name, silence.as_secs());
                tracing::warn!(
                    endpoint,
                    "no answer for {silence} s: replicas are busy, or the key has reached a limit"
                );
            }
        } else if self.connector.patience.ends_within(Duration::ZERO) {
            return Err(self.connector.no_replica(String::new()));
        }
        Ok(())
    }

    /// Fails the largest item after the gateway has rejected a message for its size. Returns false if there is no item.
    fn give_up_largest(&mut self, status: &Status) -> bool {
        let Some(number) = self.window.largest() else { return false };
        let Some(Unanswered { item, token, .. }) = self.window.answered(number) else { return false };
        self.fail(number, token, &item, format!("the item is too large for the gateway: {}", status.message()));
        true
    }

    fn fail(&mut self, number: u64, token: T, item: &v1::Item, problem: String) {
        let failure = ScoreFailure::new(v1::Status::Invalid, problem);
        let results = vec![Err(failure); item.conversations()];
        self.answered.insert(number, ItemAnswer { token, results });
    }
}

fn outputs(results: &[Result<Score, ScoreFailure>]) -> usize {
    results.iter().flatten().map(|score| score.outputs.len()).sum()
}

async fn next_of<T>(work: &mut Option<Pin<Box<dyn Stream<Item = WorkItem<T>> + Send>>>) -> Option<WorkItem<T>> {
    match work {
        Some(work) => work.next().await,
        None => std::future::pending().await,
    }
}

// === impl ActiveGateway ===

impl ActiveGateway {
    fn new(found: ConnectedGateway, reading: v1::Options) -> Self {
        let mut check_replicas = interval(LOOK);
        check_replicas.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { found, reading: Some(reading), open: true, check_replicas, heard: Instant::now() }
    }
}
