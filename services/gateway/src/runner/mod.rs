//! The task of a model. It owns the model's core, passes events to it with their time, and carries out its actions.
//!
//! All events arrive through one inbox and are taken in batches. So the core needs no lock, and a busy gateway wakes
//! the task rarely. The inbox has no limit of its own: callers wait for their answers, and replicas only report on work
//! they were sent.

mod engine;
mod handle;
mod progress;
mod renewal;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dispatch::{
    AdmissionError, Core, CoreAction, CoreStats, Event, HoldProposal, LinkError, LinkId, RankHolder, ReplicaView,
    RequestId, ScoringOutcome, ScoringRequest, Serving, TenantBacklog, Time,
};
use judge::CritiqueRule;
use proto::v1;
use protocol::{Piece, PieceId, Tag};
use runtime::trace::STAGE;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Span, debug};

pub(crate) use self::engine::EngineRunner;
pub(crate) use self::handle::{Handle, RequestError, Watcher};
use self::progress::RequestProgress;
pub(crate) use self::renewal::Renewal;
use crate::metrics;
use crate::replicas::{Dialer, LinkTarget, Outgoing};
use crate::tenants::Accounts;

/// A message to the task.
pub(crate) enum Command {
    /// A client requests scores.
    Admit(Admit),
    /// A client no longer waits for its request.
    Cancel(RequestId),
    /// A request ends with the scores that it has.
    Expire(RequestId),
    /// An event from the registry or a replica.
    Event(Event),
    /// Requests a snapshot of the task's state.
    Observe(oneshot::Sender<Observation>),
}

/// A request with the channel for its answer.
pub(crate) struct Admit {
    request: ScoringRequest,
    /// The way in which the model reasons before the labels. Only an engine can.
    critique_rule: Option<Arc<CritiqueRule>>,
    /// True if its scores count as work for clients.
    is_counted: bool,
    progress: Arc<RequestProgress>,
    span: Span,
    answer: oneshot::Sender<Result<Vec<ScoringOutcome>, AdmissionError>>,
}

/// A link that is open or being opened. Dropping it closes the link.
struct LinkHandle {
    replica: String,
    epoch: u64,
    /// Messages to send, in order. Credits limit their number.
    outbox: mpsc::UnboundedSender<Outgoing>,
    _task: AbortOnDropHandle<()>,
}

/// A snapshot of the task's state.
#[derive(Default)]
pub(crate) struct Observation {
    pub(crate) stats: CoreStats,
    pub(crate) waiting: Vec<v1::TenantStatus>,
    /// Totals of the model, under an empty name, and of each adapter.
    pub(crate) scored: BTreeMap<Arc<str>, Totals>,
    pub(crate) replicas: Vec<ReplicaView>,
    /// Replicas that have left the registry without draining.
    pub(crate) vanished: Vec<(ReplicaView, Duration)>,
    /// The further facts about the URLs of an engine, by their names as replicas.
    pub(crate) urls: BTreeMap<String, UrlFacts>,
}

/// The facts about a URL that is in service.
#[derive(Default)]
pub(crate) struct UrlFacts {
    pub(crate) warning: Option<String>,
    pub(crate) known_answers: Option<proto::v1::KnownAnswerResult>,
}

/// Totals of what was scored since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// Number of scored conversations.
    pub(crate) scores: u64,
    /// Number of their tokens. Shared tokens count for each conversation.
    pub(crate) tokens: u64,
}

/// The task of a model.
pub(crate) struct Runner {
    model: Arc<str>,
    core: Core,
    start: Instant,
    inbox: mpsc::UnboundedReceiver<Command>,
    /// Given to links to send events with. It does not keep the task alive.
    watcher: Watcher,
    requests: HashMap<RequestId, PendingRequest>,
    dialer: Arc<Dialer>,
    links: HashMap<LinkId, LinkHandle>,
    /// The last failure of each replica's link, since the replicas last changed.
    logged_failures: HashMap<String, LinkError>,
    serving: watch::Sender<Serving>,
    proposal: watch::Sender<Option<HoldProposal>>,
    /// A copy of the core's size of a step, for handles.
    step_tokens: Arc<AtomicU64>,
    scored: BTreeMap<Arc<str>, Totals>,
    gauges: Gauges,
}

/// The gauges of a model's queue and replicas.
struct Gauges {
    model: Arc<str>,
    accounts: Arc<Accounts>,
    /// Tenants that have queue gauges.
    tenants: Vec<String>,
    /// The idle replicas, each with its reason.
    idle: BTreeSet<(String, String)>,
}

/// A request without a complete answer.
struct PendingRequest {
    answer: oneshot::Sender<Result<Vec<ScoringOutcome>, AdmissionError>>,
    outcomes: Vec<ScoringOutcome>,
    conversations: usize,
    /// Number of conversations that were not sent yet.
    unsent: usize,
    adapter: Arc<str>,
    is_counted: bool,
    progress: Arc<RequestProgress>,
    parent: Span,
    /// The tracing span of the current stage.
    _stage: Span,
}

/// Maximum number of commands taken at a time.
const MAX_COMMANDS_PER_BATCH: usize = 256;
/// Interval at which gauges are set.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

// === impl Runner ===

impl Runner {
    /// Creates a runner that has not been started, and a handle to it.
    pub(crate) fn new(model: Arc<str>, core: Core, accounts: Arc<Accounts>, dialer: Dialer) -> (Self, Handle) {
        let (sender, inbox) = mpsc::unbounded_channel();
        let (serving, serving_receiver) = watch::channel(Serving::default());
        let start = Instant::now();
        let step_tokens = Arc::new(AtomicU64::new(core.step_tokens()));
        let handle = Handle::new(sender, start, serving_receiver, Arc::clone(&step_tokens));
        let watcher = handle.watcher();

        let runner = Self {
            gauges: Gauges::new(Arc::clone(&model), accounts),
            model,
            core,
            start,
            inbox,
            watcher,
            requests: HashMap::new(),
            dialer: Arc::new(dialer),
            links: HashMap::new(),
            logged_failures: HashMap::new(),
            serving,
            proposal: watch::Sender::default(),
            step_tokens,
            scored: BTreeMap::new(),
        };
        (runner, handle)
    }

    /// Returns a receiver of the hold that the registry should have.
    pub(crate) fn proposals(&self) -> watch::Receiver<Option<HoldProposal>> {
        self.proposal.subscribe()
    }

    /// Runs until all handles are dropped. Its links close with it.
    pub(crate) async fn run(mut self) {
        let mut commands = Vec::with_capacity(MAX_COMMANDS_PER_BATCH);
        let mut report = interval(REPORT_INTERVAL);
        report.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            let wakes_at = self.core.wakes_at().map(|time| self.start + time.since(Time::default()));
            tokio::select! {
                biased;
                received = self.inbox.recv_many(&mut commands, MAX_COMMANDS_PER_BATCH) => {
                    if received == 0 {
                        return;
                    }
                }
                () = sleep_until(wakes_at.unwrap_or(self.start)), if wakes_at.is_some() => {
                    self.handle_event(Event::Tick);
                }
                _ = report.tick() => self.report(),
            }
            for command in commands.drain(..) {
                self.handle_command(command);
            }
            self.step_tokens.store(self.core.step_tokens(), Ordering::Relaxed);

            let proposal = self.core.propose_hold(self.now());
            if *self.proposal.borrow() != proposal {
                self.proposal.send_replace(proposal);
            }
        }
    }

    fn now(&self) -> Time {
        Time::new(self.start.elapsed())
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Admit(admit) => self.admit(admit),
            Command::Cancel(request) => {
                self.requests.remove(&request);
                self.handle_event(Event::Cancel(request));
            }
            Command::Expire(request) => self.handle_event(Event::Expire(request)),
            Command::Event(event) => {
                self.track_links(&event);
                self.handle_event(event);
            }
            Command::Observe(answer) => drop(answer.send(self.observe())),
        }
    }

    /// Forgets links that have ended, and logs each reason once: without etcd, a dead replica is dialed for ever.
    fn track_links(&mut self, event: &Event) {
        match event {
            Event::Ended { link, why } => {
                if let Some(LinkHandle { replica, epoch, .. }) = self.links.remove(link)
                    && self.logged_failures.get(&replica) != Some(why)
                {
                    tracing::info!(replica, epoch, %why, "no link to a replica");
                    self.logged_failures.insert(replica, why.clone());
                }
            }
            Event::Welcomed { .. } | Event::Registry(_) => self.logged_failures.clear(),
            _ => {}
        }
    }

    fn admit(&mut self, admit: Admit) {
        let Admit { request, is_counted, progress, span, answer, .. } = admit;
        let conversations = request.conversations() as usize;
        let open = PendingRequest {
            answer,
            outcomes: Vec::new(),
            conversations,
            unsent: conversations,
            adapter: Arc::clone(&request.adapter),
            is_counted,
            progress,
            _stage: tracing::debug_span!(target: STAGE, parent: &span, "queue"),
            parent: span,
        };
        self.requests.insert(request.id, open);
        self.handle_event(Event::Admit(request));
    }

    /// Passes an event to the core and carries out the resulting actions.
    fn handle_event(&mut self, event: Event) {
        for action in self.core.handle(self.now(), event) {
            self.log_action(&action);
            match action {
                CoreAction::Refuse { request, refusal } => self.refuse(request, refusal),
                CoreAction::Dial { link, replica, leader } => self.dial(link, replica, leader),
                CoreAction::HangUp { link } => drop(self.links.remove(&link)),
                CoreAction::Serving(serving) => self.publish_serving(serving),
                CoreAction::Send { link, request, piece } => self.send_piece(link, request, piece),
                CoreAction::ReportDemand { link, demand } => self.send_to_link(link, Outgoing::Demand(demand)),
                CoreAction::Withdraw { link, tag } => self.send_to_link(link, Outgoing::Withdraw(tag)),
                CoreAction::Answer(outcome) => self.answer(outcome),
            }
        }
    }

    /// Logs a decision about work. `work` leads to the call, and `piece` to the log of the replica.
    fn log_action(&self, action: &CoreAction) {
        let model = &*self.model;
        let replica = |link| self.links.get(link).map(|link| link.replica.as_str());
        match action {
            CoreAction::Refuse { request, refusal } => debug!(model, work = request.0, %refusal, "work refused"),
            CoreAction::Send { link, request, piece } => {
                let conversations = piece.tails.len();
                let Tag { piece: PieceId(piece), attempt } = piece.tag;
                debug!(model, work = request.0, piece, attempt, conversations, replica = replica(link), "piece sent");
            }
            CoreAction::Withdraw { link, tag } => {
                debug!(model, piece = tag.piece.0, replica = replica(link), "piece withdrawn");
            }
            CoreAction::Answer(ScoringOutcome { request, item, tokens, result, .. }) => match result {
                Ok(score) => debug!(model, work = request.0, item, tokens, step = score.stamp.step, "scored"),
                Err(failure) => debug!(model, work = request.0, item, tokens, %failure, "not scored"),
            },
            _ => {}
        }
    }

    fn refuse(&mut self, request: RequestId, refusal: AdmissionError) {
        if let Some(open) = self.requests.remove(&request) {
            // ignore callers that have gone
            let _ = open.answer.send(Err(refusal));
        }
    }

    fn dial(&mut self, link: LinkId, replica: String, leader: RankHolder) {
        let (outbox, outgoing) = mpsc::unbounded_channel();
        let dialer = Arc::clone(&self.dialer);
        let watcher = self.watcher.clone();
        let epoch = leader.epoch;
        let target = LinkTarget { leader, promoted: self.core.promoted() };
        let task = tokio::spawn(async move {
            let why = dialer.run(link, &target, outgoing, |event| watcher.send_event(event)).await;
            watcher.send_event(Event::Ended { link, why });
        });
        self.links.insert(link, LinkHandle { replica, epoch, outbox, _task: AbortOnDropHandle::new(task) });
    }

    fn publish_serving(&mut self, serving: Serving) {
        metrics::set_replicas(&self.model, &serving);
        let previous = self.serving.send_replace(serving.clone());
        if let Some(version) = serving.version.filter(|version| previous.version.as_ref() != Some(version)) {
            let generation = version.generation;
            let fingerprint = &version.fingerprint;
            tracing::info!(model = &*self.model, generation, %fingerprint, "serving");
            if previous.version.as_ref().is_some_and(|previous| previous.generation == generation) {
                tracing::warn!(model = &*self.model, generation, "replicas with another fingerprint have taken over");
            }
        }
    }

    fn send_piece(&mut self, link: LinkId, request: RequestId, piece: Piece) {
        // the stage of a request changes from "queue" to "compute" when all of it has been sent once
        if piece.tag.attempt == 1
            && let Some(open) = self.requests.get_mut(&request)
        {
            open.unsent = open.unsent.saturating_sub(piece.tails.len());
            if open.unsent == 0 {
                open._stage = tracing::debug_span!(target: STAGE, parent: &open.parent, "compute");
            }
        }
        self.send_to_link(link, Outgoing::Piece(piece, self.start));
    }

    /// Sends a message to a replica. If its connection has just ended, the message is lost; the event for that follows.
    fn send_to_link(&self, link: LinkId, message: Outgoing) {
        if let Some(link) = self.links.get(&link) {
            let _ = link.outbox.send(message);
        }
    }

    /// Stores the outcome of a conversation, and answers its request if this was the last one.
    fn answer(&mut self, outcome: ScoringOutcome) {
        let request = outcome.request;
        let Some(open) = self.requests.get_mut(&request) else { return };
        if outcome.result.is_ok() && open.is_counted {
            open.progress.record_score();
            let scored = self.scored.entry(Arc::clone(&open.adapter)).or_default();
            scored.scores += 1;
            scored.tokens += outcome.tokens;
        }

        // a request that still waits takes no memory for its outcomes
        if open.outcomes.is_empty() {
            open.outcomes.reserve_exact(open.conversations);
        }
        open.outcomes.push(outcome);
        if open.outcomes.len() == open.conversations
            && let Some(open) = self.requests.remove(&request)
        {
            let _ = open.answer.send(Ok(open.outcomes));
        }
    }

    fn observe(&self) -> Observation {
        Observation {
            stats: self.core.stats(),
            waiting: waiting_calls(self.core.waiting(self.now())),
            scored: self.scored.clone(),
            replicas: self.core.replicas().collect(),
            vanished: self.core.vanished_replicas(self.now()).map(|(view, left)| (view.clone(), left)).collect(),
            urls: BTreeMap::new(),
        }
    }

    /// Sets the gauges.
    fn report(&mut self) {
        metrics::set_promoted(&self.model, self.core.promoted());
        self.gauges.set(self.observe());
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.serving.send_modify(|serving| {
            serving.ready = 0;
            serving.standby = 0;
        });
    }
}

/// Describes the work for which callers wait. That of checks must cause no alert and start no replica.
fn waiting_calls<'a>(backlogs: impl Iterator<Item = TenantBacklog<'a>>) -> Vec<v1::TenantStatus> {
    let of_calls = backlogs.filter(|waiting| !waiting.tenant.is_of_checks());
    Vec::from_iter(of_calls.map(|waiting| v1::TenantStatus {
        tenant: waiting.tenant.as_str().to_owned(),
        tokens: waiting.tokens,
        oldest_seconds: waiting.oldest.as_secs_f64(),
        pieces: waiting.pieces as u64,
    }))
}

// === impl Gauges ===

impl Gauges {
    fn new(model: Arc<str>, accounts: Arc<Accounts>) -> Self {
        Self { model, accounts, tenants: Vec::new(), idle: BTreeSet::new() }
    }

    fn set(&mut self, observation: Observation) {
        let Observation { stats, waiting, mut replicas, vanished, .. } = observation;
        metrics::set_core_stats(&self.model, &stats);

        replicas.retain(|replica| *replica.model == *self.model);
        metrics::set_troubled_replicas(&self.model, &replicas, vanished.len());

        let idle = replicas.into_iter().filter_map(|replica| Some((replica.name, replica.idle_reason?))).collect();
        for entry @ (replica, reason) in self.idle.symmetric_difference(&idle) {
            metrics::set_idle(&self.model, replica, reason, idle.contains(entry));
        }
        self.idle = idle;

        let label = |tenant: &str| self.accounts.metrics_label(tenant);
        self.tenants = metrics::set_backlogs(&self.model, label, &waiting, std::mem::take(&mut self.tenants));
    }
}
