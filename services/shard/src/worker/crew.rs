//! The leader's connections to the other workers of an epoch: their ranks, their messages, and whether they are alive.

use std::net::TcpListener;
use std::ops::Range;
use std::time::{Duration, Instant};

use collective::{TcpGroup, Ticket};
use proto::shard::v1 as wire;
use protocol::{Partials, RankStep};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Status;
use wire::join_request::Message as FromWorker;
use wire::join_response::Message as ToWorker;

use super::Reason;
use super::meeting::{self, Ends};
use super::server::{AcceptedStream, Outbox};
use crate::convert;
use crate::leader::ComputeStep;

/// The workers that have joined.
pub(super) struct Crew {
    world_size: usize,
    /// The ranks of the leader's own process.
    own: Range<usize>,
    /// Number of outputs of the model's head.
    outputs: usize,
    workers: Vec<JoinedWorker>,
    incoming: mpsc::Sender<(usize, WorkerMessage)>,
    inbox: mpsc::Receiver<(usize, WorkerMessage)>,
    readers: JoinSet<()>,
}

/// A worker that has joined.
struct JoinedWorker {
    ranks: Range<usize>,
    outbox: Outbox<wire::JoinResponse>,
    version: u32,
    /// The version of its NCCL library, if its ranks are on GPUs.
    nccl: Option<u32>,
    heard: Instant,
    seated: bool,
}

/// A message of a worker, or the end of its stream.
enum WorkerMessage {
    Message(FromWorker),
    Gone(String),
}

/// News of a worker that the leader has to handle.
pub(super) enum News {
    /// These ranks have computed a step.
    Computed(Vec<(RankStep, Partials)>),
    /// The worker with these ranks wants to leave.
    Leaving(Range<usize>),
    /// Nothing to handle.
    None,
}

/// Capacity of the queue of messages from workers.
const INBOX: usize = 256;

// === impl Crew ===

impl Crew {
    /// Creates an empty crew.
    pub(super) fn new(world_size: usize, own: Range<usize>, outputs: usize) -> Self {
        let (incoming, inbox) = mpsc::channel(INBOX);
        Self { world_size, own, outputs, workers: Vec::new(), incoming, inbox, readers: JoinSet::new() }
    }

    /// Returns true if all ranks are in the leader's own process.
    pub(super) fn is_alone(&self) -> bool {
        self.workers.is_empty()
    }

    /// Returns true if every rank of the replica has joined.
    pub(super) fn is_complete(&self) -> bool {
        self.own.len() + self.workers.iter().map(|worker| worker.ranks.len()).sum::<usize>() == self.world_size
    }

    /// Returns true if all workers have connected their ranks to the collective.
    pub(super) fn is_seated(&self) -> bool {
        self.workers.iter().all(|worker| worker.seated)
    }

    /// Adds a worker, or refuses it if its ranks are not free.
    pub(super) fn join(&mut self, call: AcceptedStream<wire::WorkerHello, wire::JoinRequest, wire::JoinResponse>) {
        let AcceptedStream { hello, version, mut requests, outbox } = call;
        let first = hello.first_rank as usize;
        let ranks = first..first.saturating_add(hello.ranks as usize);
        let free = |taken: &Range<usize>| ranks.end <= taken.start || taken.end <= ranks.start;
        let fits = !ranks.is_empty() && ranks.end <= self.world_size;
        if !fits || !free(&self.own) || !self.workers.iter().all(|worker| free(&worker.ranks)) {
            let problem = format!("ranks {} to {} are not free ranks of this epoch", first, ranks.end);
            tracing::warn!(problem, "rejected a worker");
            let _ = outbox.try_send(Err(Status::failed_precondition(problem)));
            return;
        }
        let number = self.workers.len();
        let incoming = self.incoming.clone();
        self.readers.spawn(async move {
            let gone = loop {
                match requests.message().await {
                    Ok(Some(wire::JoinRequest { message: Some(message) })) => {
                        if incoming.send((number, WorkerMessage::Message(message))).await.is_err() {
                            return;
                        }
                    }
                    // the message is of a newer protocol version
                    Ok(Some(wire::JoinRequest { message: None })) => {}
                    Ok(None) => break "the stream has ended".to_owned(),
                    Err(status) => break runtime::net::status_in_full(&status),
                }
            };
            let _ = incoming.send((number, WorkerMessage::Gone(gone))).await;
        });
        let nccl = hello.nccl.map(|nccl| nccl.version);
        self.workers.push(JoinedWorker { ranks, outbox, version, nccl, heard: Instant::now(), seated: false });
    }

    /// Sends the welcome to all workers and connects the ranks of this process to theirs. Ranks on GPUs are connected
    /// by NCCL if all workers have the version `nccl`.
    pub(super) async fn meet(&mut self, host: &str, session: TcpGroup, nccl: Option<u32>) -> Result<Ends, Reason> {
        if self.is_alone() {
            return Ok(meeting::by_threads(self.world_size));
        }
        if let Some(ticket) = self.ticket(nccl)? {
            self.welcome(String::new(), Some(&ticket))?;
            return Ok(meeting::by_nccl(self.own.clone(), self.world_size, &ticket));
        }
        let failed = |error: std::io::Error| format!("cannot listen for the other ranks at {host}: {error}");
        let listener = TcpListener::bind((host, 0)).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        self.welcome(address.to_string(), None)?;
        meeting::over_tcp(self.own.clone(), address, Some(listener), session).await
    }

    /// Creates an NCCL ticket if all ranks are on GPUs and all workers support it. Different versions are an error.
    fn ticket(&self, nccl: Option<u32>) -> Result<Option<Ticket>, Reason> {
        let Some(own) = nccl.filter(|_| self.workers.iter().all(|worker| worker.nccl.is_some())) else {
            return Ok(None);
        };
        if let Some(worker) = self.workers.iter().find(|worker| worker.nccl != Some(own)) {
            return Err(format!(
                "{} has NCCL {}, but the leader has {own}",
                worker.name(),
                worker.nccl.unwrap_or_default()
            ));
        }
        Ticket::issue().map(Some).map_err(|error| error.to_string())
    }

    fn welcome(&self, collective: String, ticket: Option<&Ticket>) -> Result<(), Reason> {
        self.workers.iter().try_for_each(|worker| {
            worker.tell(ToWorker::Welcome(wire::LeaderWelcome {
                protocol: worker.version,
                collective: collective.clone(),
                checksum: wire::Checksum::Path.into(),
                nccl: ticket.map(convert::nccl),
            }))
        })
    }

    /// Waits for the next message of a worker. Without workers this waits forever.
    pub(super) async fn next(&mut self) -> Result<News, Reason> {
        // this crew holds a sender, so `recv` never returns None
        let Some((number, incoming)) = self.inbox.recv().await else { return std::future::pending().await };
        let Some(worker) = self.workers.get_mut(number) else { return Ok(News::None) };
        let message = match incoming {
            WorkerMessage::Message(message) => message,
            WorkerMessage::Gone(problem) => return Err(format!("{} left: {problem}", worker.name())),
        };
        worker.heard = Instant::now();
        match message {
            FromWorker::Partials(partials) => {
                let computed = convert::of_ranks(partials, &worker.ranks, self.outputs);
                Ok(News::Computed(computed.map_err(|problem| format!("{}: {problem}", worker.name()))?))
            }
            FromWorker::Failed(failed) => Err(format!("{} failed: {}", worker.name(), failed.problem)),
            FromWorker::Leaving(_) => Ok(News::Leaving(worker.ranks.clone())),
            FromWorker::Seated(_) => {
                worker.seated = true;
                Ok(News::None)
            }
            FromWorker::Heartbeat(_) | FromWorker::Hello(_) => Ok(News::None),
        }
    }

    /// Sends a step to all workers.
    pub(super) fn compute(&self, work: &ComputeStep) -> Result<(), Reason> {
        if self.workers.is_empty() {
            return Ok(());
        }
        let step = convert::step(work);
        self.workers.iter().try_for_each(|worker| worker.tell(ToWorker::Step(step.clone())))
    }

    /// Sends a heartbeat to all workers. Returns an error if one of them has been silent for longer than `silence`.
    pub(super) fn beat(&self, silence: Duration) -> Result<(), Reason> {
        for worker in &self.workers {
            worker.tell(ToWorker::Heartbeat(wire::Heartbeat {}))?;
            if worker.heard.elapsed() > silence {
                return Err(format!("{} has been silent for {:.1?}", worker.name(), worker.heard.elapsed()));
            }
        }
        Ok(())
    }
}

// === impl JoinedWorker ===

impl JoinedWorker {
    fn name(&self) -> String {
        match self.ranks.len() {
            1 => format!("rank {}", self.ranks.start),
            _ => format!("ranks {} to {}", self.ranks.start, self.ranks.end - 1),
        }
    }

    fn tell(&self, message: ToWorker) -> Result<(), Reason> {
        let sent = self.outbox.try_send(Ok(convert::to_worker(message)));
        sent.map_err(|_| format!("{} is not reading its messages", self.name()))
    }
}
