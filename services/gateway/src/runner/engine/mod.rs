//! The task of a model that an engine computes. It takes the same commands as that of a model with replicas.
//!
//! ```text
//! Handle --> backlog: fair queue --(a free place in a window)--> server --question--> engine
//!               ^------------------- retry, at another server -------------------------'
//! ```
//!
//! Questions wait here and not at the engine, which knows no tenants. While no server is in service, they wait until
//! their deadline.

mod backlog;
mod question;
mod server;
mod window;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use completion::{Engine, Error};
use dispatch::{
    AdmissionError, ComputedScore, CoreStats, QueueLimits, ReplicaId, ScoringFailure, Serving, Time, Version,
};
use prompt::Encoder;
use protocol::{Fingerprints, Stamp};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout};

use self::backlog::{Attempt, AttemptId, Backlog, QuestionId, TURN_TOKENS};
use self::question::Reply;
use self::server::Server;
use self::window::Windows;
use super::{Command, Gauges, Handle, Observation, REPORT_INTERVAL};
use crate::metrics;
use crate::served_engine::ServedEngine;
use crate::tenants::Accounts;

/// The only generation of an engine's weights.
const GENERATION: u64 = 1;
/// Maximum number of attempts for a question, without those that no engine has accepted.
const MAX_ATTEMPTS: usize = 4;
/// The pause before the second attempt. Each further one is three times as long.
const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Time in which a server without answers must compute two tokens. Trainers wait for two minutes or more.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// Time between the checks of a server.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two known answers that a server must give.
const SPOT_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The task of a model with an engine.
pub(crate) struct EngineRunner {
    model: Arc<str>,
    settings: Arc<ServedEngine>,
    encoder: Arc<Encoder>,
    fingerprints: Arc<Fingerprints>,

    start: Instant,
    inbox: mpsc::UnboundedReceiver<Command>,
    serving: watch::Sender<Serving>,
    gauges: Gauges,

    backlog: Backlog,
    servers: Vec<Server>,
    /// Each task returns the index of its server.
    tasks: JoinSet<(usize, ServerEvent)>,
}

/// The end of a task.
enum ServerEvent {
    Checked {
        result: Result<Arc<Engine>, Error>,
        was_thorough: bool,
    },
    CheckIsDue,
    Probed(Result<(), Error>),
    /// The known answer of this turn is to be checked.
    SpotCheckIsDue(usize),
    SpotChecked(usize, Result<(), Error>),
    Replied {
        question: QuestionId,
        attempt: AttemptId,
        result: Result<Reply, Error>,
    },
    /// The caller has gone, or the server has failed a check.
    Cancelled(QuestionId, AttemptId),
    PauseHasEnded,
    RetryIsDue(QuestionId, AttemptId),
}

impl EngineRunner {
    /// Creates a runner that has not been started, and a handle to it.
    pub(crate) fn new(
        model: Arc<str>,
        settings: Arc<ServedEngine>,
        encoder: Arc<Encoder>,
        limits: QueueLimits,
        accounts: Arc<Accounts>,
    ) -> (Self, Handle) {
        let fingerprints =
            Arc::new(Fingerprints { model: settings.fingerprint.as_str().into(), ..Fingerprints::default() });
        let (serving, serving_receiver) = watch::channel(Serving {
            version: Some(Version { generation: GENERATION, fingerprint: Arc::clone(&fingerprints.model) }),
            offered_kinds: [settings.readout_kind()].into(),
            fingerprints: Some(Arc::clone(&fingerprints)),
            ..Serving::default()
        });
        let (sender, inbox) = mpsc::unbounded_channel();
        let start = Instant::now();

        let runner = Self {
            gauges: Gauges::new(Arc::clone(&model), accounts),
            servers: settings.endpoints.iter().map(|endpoint| Server::new(endpoint.clone(), settings.window)).collect(),
            backlog: Backlog::new(limits),
            tasks: JoinSet::new(),
            model,
            settings,
            encoder,
            fingerprints,
            start,
            inbox,
            serving,
        };
        (runner, Handle::new(sender, start, serving_receiver, Arc::new(TURN_TOKENS.into())))
    }

    /// Runs until all handles are dropped. Its calls end with it.
    pub(crate) async fn run(mut self) {
        let mut report = interval(REPORT_INTERVAL);
        report.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for server in 0..self.servers.len() {
            self.check(server);
            self.schedule(server, SPOT_CHECK_INTERVAL, ServerEvent::SpotCheckIsDue(0));
        }

        loop {
            let deadline = self.backlog.next_deadline().map(|time| self.start + time.since(Time::default()));
            tokio::select! {
                command = self.inbox.recv() => match command {
                    Some(command) => self.handle_command(command),
                    None => return,
                },
                Some(Ok((server, event))) = self.tasks.join_next() => self.handle_event(server, event),
                () = sleep_until(deadline.unwrap_or(self.start)), if deadline.is_some() => {
                    self.backlog.expire_next(self.now());
                }
                _ = report.tick() => {
                    metrics::set_replicas(&self.model, &self.serving.borrow());
                    self.gauges.set(self.observe());
                }
            }
            self.fill_windows();
        }
    }

    fn now(&self) -> Time {
        Time::new(self.start.elapsed())
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Admit(admit) => match admit.request.generation {
                None | Some(GENERATION) => self.backlog.admit(admit, self.now()),
                Some(other) => drop(admit.answer.send(Err(AdmissionError::NotLoaded(other)))),
            },
            Command::Cancel(request) => self.backlog.cancel(request),
            Command::Observe(answer) => drop(answer.send(self.observe())),
            // the registry knows no engines
            Command::Event(_) => {}
        }
    }

    fn handle_event(&mut self, server: usize, event: ServerEvent) {
        match event {
            ServerEvent::Checked { result, was_thorough } => {
                self.servers[server].record_check(result, was_thorough);
                self.probe_if_silent(server);
            }
            ServerEvent::CheckIsDue => self.check(server),
            ServerEvent::Probed(result) => self.handle_probe(server, &result),
            ServerEvent::SpotCheckIsDue(turn) => self.spot_check(server, turn),
            ServerEvent::SpotChecked(turn, result) => {
                // the other checks find outages
                if let Err(error @ Error::Mismatch(_)) = result {
                    self.servers[server].record_check(Err(error), false);
                }
                self.schedule(server, SPOT_CHECK_INTERVAL, ServerEvent::SpotCheckIsDue(turn + 1));
            }
            ServerEvent::Replied { question, attempt, result } => {
                match result {
                    Ok(reply) => self.accept_reply(question, attempt, reply),
                    Err(error) => self.handle_failure(question, attempt, &error),
                }
                self.servers[server].taken -= 1;
            }
            ServerEvent::Cancelled(question, attempt) => {
                self.backlog.retry(question, attempt);
                self.servers[server].taken -= 1;
            }
            ServerEvent::PauseHasEnded => {}
            ServerEvent::RetryIsDue(question, attempt) => self.backlog.retry(question, attempt),
        }

        let ready = self.servers.iter().filter_map(Server::engine).count();
        self.serving.send_if_modified(|serving| std::mem::replace(&mut serving.ready, ready) != ready);
    }

    fn schedule(&mut self, server: usize, delay: Duration, event: ServerEvent) {
        self.tasks.spawn(async move {
            sleep(delay).await;
            (server, event)
        });
    }

    /// Starts the check of a server. One that is out of service must also compute.
    fn check(&mut self, server: usize) {
        let settings = Arc::clone(&self.settings);
        let was_thorough = self.servers[server].engine().is_none();
        self.tasks.spawn(async move {
            let endpoint = &settings.endpoints[server];
            let result = if was_thorough { settings.check(endpoint).await } else { settings.connect(endpoint).await };
            (server, ServerEvent::Checked { result: result.map(Arc::new), was_thorough })
        });
    }

    /// Starts the check of a known answer. It may wait in the engine's queue, so it runs beside the other checks.
    fn spot_check(&mut self, server: usize, turn: usize) {
        let Some(engine) = self.servers[server].engine().cloned() else {
            return self.schedule(server, SPOT_CHECK_INTERVAL, ServerEvent::SpotCheckIsDue(turn));
        };
        let settings = Arc::clone(&self.settings);
        self.tasks
            .spawn(async move { (server, ServerEvent::SpotChecked(turn, settings.spot_check(&engine, turn).await)) });
    }

    /// Ends the check of a server. One that has questions and gives no answers must also compute.
    fn probe_if_silent(&mut self, server: usize) {
        let (Some(_), Some(engine)) = (self.servers[server].long_silence(), self.servers[server].engine()) else {
            return self.schedule(server, CHECK_INTERVAL, ServerEvent::CheckIsDue);
        };
        let engine = Arc::clone(engine);
        let settings = Arc::clone(&self.settings);
        self.tasks.spawn(async move { (server, ServerEvent::Probed(settings.probe(&engine, PROBE_TIMEOUT).await)) });
    }

    fn handle_probe(&mut self, server: usize, result: &Result<(), Error>) {
        self.schedule(server, CHECK_INTERVAL, ServerEvent::CheckIsDue);
        let Err(Error::Timeout(_)) = result else { return self.servers[server].record_sign_of_life() };

        // the probe may only have waited behind questions that were answered meanwhile
        if let Some(silence) = self.servers[server].long_silence() {
            let is_last = self.servers.iter().filter_map(Server::engine).count() == 1;
            self.servers[server].record_hang(silence, is_last);
            if !is_last {
                self.backlog.move_from(server);
            }
        }
    }

    /// Sends questions while there are any, each to the server with the fewest that has room for it.
    fn fill_windows(&mut self) {
        let mut order = Vec::from_iter(0..self.servers.len());
        loop {
            order.retain(|server| self.servers[*server].taken < self.servers[*server].window());
            order.sort_by_key(|server| self.servers[*server].taken);
            if !order.iter().any(|server| self.send_next(*server)) {
                return;
            }
        }
    }

    /// Returns false if no question waits for this server.
    fn send_next(&mut self, index: usize) -> bool {
        let attempt = AttemptId { server: index, sent: self.now() };
        let windows = Windows(self.servers.iter().map(Server::window).collect());
        let server = &mut self.servers[index];
        let Some(engine) = server.engine().cloned() else { return false };
        let Some((question, open)) = self.backlog.pop(index, &windows) else { return false };

        tracing::debug!(url = server.endpoint.url(), ?question, failures = open.failed_at.len(), "question sent");
        let cancel = server.calls.child_token();
        server.record_question();
        open.attempt = Some(Attempt { id: attempt, _cancel: cancel.clone().drop_guard() });

        let limit = self.settings.timeout;
        let call = timeout(limit, open.question.clone().ask(engine, Arc::clone(&self.encoder)));
        self.tasks.spawn(async move {
            match cancel.run_until_cancelled(call).await {
                Some(result) => (
                    index,
                    ServerEvent::Replied { question, attempt, result: result.unwrap_or(Err(Error::Timeout(limit))) },
                ),
                None => (index, ServerEvent::Cancelled(question, attempt)),
            }
        });
        true
    }

    fn accept_reply(&mut self, question: QuestionId, attempt: AttemptId, reply: Reply) {
        let AttemptId { server, sent } = attempt;
        let now = self.now();
        let Some(open) = self.backlog.get_mut(question) else { return };
        let score = ComputedScore {
            outputs: reply.outputs,
            critique: reply.critique,
            output_names: Arc::default(),
            offered_kinds: Arc::clone(&self.serving.borrow().offered_kinds),
            reads: Box::default(),
            stamp: Stamp { generation: GENERATION, epoch: 0, step: 0 },
            fingerprint: Arc::clone(&self.fingerprints.model),
            fingerprints: Arc::clone(&self.fingerprints),
            tokens: u32::try_from(open.question.tokens()).unwrap_or(u32::MAX),
            reused_tokens: 0,
            replica: ReplicaId(server as u64),
        };

        let time = now.since(sent);
        let tokens = open.question.tokens() + u64::from(score.generated_tokens());
        self.servers[server].record_answer(tokens, time, self.settings.timeout);
        metrics::record_engine_answer(&self.model, self.servers[server].endpoint.url(), time);
        self.backlog.answer(question, Ok(score), now);
    }

    fn handle_failure(&mut self, question: QuestionId, attempt: AttemptId, error: &Error) {
        let server = attempt.server;
        tracing::debug!(url = self.servers[server].endpoint.url(), ?question, reason = error.word(), "question failed");
        self.servers[server].record_failure(error);
        metrics::count_engine_failure(&self.model, self.servers[server].endpoint.url(), error.word());
        if let Error::Busy(delay) = error {
            let pause = self.servers[server].record_refusal(*delay);
            self.schedule(server, pause, ServerEvent::PauseHasEnded);
        }

        if !self.backlog.is_current(question, attempt) || matches!(error, Error::Busy(_) | Error::Unreachable(_)) {
            return self.backlog.retry(question, attempt);
        }

        let Some(open) = self.backlog.get_mut(question) else { return };
        let earlier_failures = open.failed_at.len() as u32;
        open.failed_at.push(server);
        if open.failed_at.len() < MAX_ATTEMPTS {
            self.schedule(
                server,
                FIRST_RETRY_PAUSE * 3_u32.pow(earlier_failures),
                ServerEvent::RetryIsDue(question, attempt),
            );
        } else {
            let failure = ScoringFailure::Engine(format!("has failed {MAX_ATTEMPTS} times, and at last {error}"));
            self.backlog.answer(question, Err(failure), self.now());
        }
    }

    fn observe(&self) -> Observation {
        let fastest = self.servers.iter().filter_map(Server::seconds_per_token).fold(f64::MAX, f64::min);
        let mut replicas = Vec::new();
        let mut remarks = BTreeMap::new();
        for (number, server) in self.servers.iter().enumerate() {
            let view = server.view(&self.model, number, fastest);
            if let (Some(_), Some(remark)) = (server.engine(), server.remark()) {
                remarks.insert(view.name.clone(), remark.to_owned());
            }
            replicas.push(view);
        }

        let tokens_per_second: u64 = replicas.iter().filter_map(|replica| replica.tokens_per_second).sum();
        Observation {
            stats: CoreStats { tokens_per_second: Some(tokens_per_second as f64), ..self.backlog.stats() },
            waiting: self.backlog.waiting(self.now()),
            scored: BTreeMap::from([(Arc::default(), self.backlog.scored)]),
            replicas,
            vanished: Vec::new(),
            remarks,
        }
    }
}

impl Drop for EngineRunner {
    fn drop(&mut self) {
        self.serving.send_modify(|serving| serving.ready = 0);
    }
}
