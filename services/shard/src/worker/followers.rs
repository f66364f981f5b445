//! The leader's connections to the other workers of an epoch: their ranks, their messages, and whether they are alive.

use std::net::TcpListener;
use std::ops::Range;
use std::time::{Duration, Instant};

use collective::{TcpGroup, Ticket};
use model::PoolSize;
use proto::shard::v1 as wire;
use protocol::{Partials, RankStep};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::{Status, Streaming};
use wire::join_request::Message as FromWorker;
use wire::join_response::Message as ToWorker;

use super::Reason;
use super::lobby::{AcceptedStream, Outbox, WorkerStream};
use super::rendezvous::{self, Collectives};
use crate::convert;
use crate::leader::ComputeStep;

/// The workers that have joined the leader's epoch.
pub(super) struct Followers {
    world_size: usize,
    /// The ranks of the leader's own process.
    leader_ranks: Range<usize>,
    /// Number of values for each sequence in the results of a step.
    outputs: usize,
    workers: Vec<JoinedWorker>,
    /// The messages of all workers, each with the index of its worker.
    inbox_sender: mpsc::Sender<(usize, WorkerMessage)>,
    inbox: mpsc::Receiver<(usize, WorkerMessage)>,
    readers: JoinSet<()>,
}

/// A worker that has joined.
struct JoinedWorker {
    ranks: Range<usize>,
    outbox: Outbox<wire::JoinResponse>,
    /// The protocol version of its stream.
    version: u32,
    /// The version of its NCCL library, if its ranks are on GPUs.
    nccl_version: Option<u32>,
    /// The pool of each of its ranks.
    pool: PoolSize,
    last_heard: Instant,
    /// True if its ranks have joined the collective.
    is_seated: bool,
}

/// A message of a worker, or the end of its stream.
enum WorkerMessage {
    Message(FromWorker),
    Disconnected(String),
}

/// An event of a worker that the leader has to handle.
pub(super) enum FollowerEvent {
    /// These ranks have computed a step.
    Computed(Vec<(RankStep, Partials)>),
    /// The worker with these ranks wants to leave.
    Leaving(Range<usize>),
    /// Nothing to handle.
    None,
}

/// Capacity of the queue of messages from workers.
const INBOX_CAPACITY: usize = 256;

// === impl Followers ===

impl Followers {
    /// Creates an empty set.
    pub(super) fn new(world_size: usize, leader_ranks: Range<usize>, outputs: usize) -> Self {
        let (inbox_sender, inbox) = mpsc::channel(INBOX_CAPACITY);
        Self { world_size, leader_ranks, outputs, workers: Vec::new(), inbox_sender, inbox, readers: JoinSet::new() }
    }

    /// Returns true if all ranks are in the leader's own process.
    pub(super) fn is_alone(&self) -> bool {
        self.workers.is_empty()
    }

    /// Returns true if every rank of the replica has joined.
    pub(super) fn is_complete(&self) -> bool {
        self.leader_ranks.len() + self.workers.iter().map(|worker| worker.ranks.len()).sum::<usize>() == self.world_size
    }

    /// Returns true if all workers have connected their ranks to the collective.
    pub(super) fn is_seated(&self) -> bool {
        self.workers.iter().all(|worker| worker.is_seated)
    }

    /// Returns the part of the leader's pool that all workers have too.
    pub(super) fn smallest_pool(&self, own: PoolSize) -> PoolSize {
        self.workers.iter().fold(own, |smallest, JoinedWorker { pool, .. }| PoolSize {
            pages: smallest.pages.min(pool.pages),
            states: smallest.states.min(pool.states),
        })
    }

    /// Sets the number of values for each sequence in the results of the next steps.
    pub(super) fn expect_outputs(&mut self, outputs: usize) {
        self.outputs = outputs;
    }

    /// Adds a worker, or refuses it if its ranks are not free.
    pub(super) fn join(&mut self, stream: WorkerStream) {
        let AcceptedStream { hello, version, requests, outbox } = stream;
        let first = hello.first_rank as usize;
        let ranks = first..first.saturating_add(hello.ranks as usize);

        let is_disjoint_from = |taken: &Range<usize>| ranks.end <= taken.start || taken.end <= ranks.start;
        let is_in_replica = !ranks.is_empty() && ranks.end <= self.world_size;
        if !is_in_replica
            || !is_disjoint_from(&self.leader_ranks)
            || !self.workers.iter().all(|worker| is_disjoint_from(&worker.ranks))
        {
            let problem = format!("ranks {} to {} are not free ranks of this epoch", first, ranks.end);
            tracing::warn!(problem, "rejected a worker");
            let _ = outbox.try_send(Err(Status::failed_precondition(problem)));
            return;
        }

        self.readers.spawn(forward_messages(self.workers.len(), requests, self.inbox_sender.clone()));
        let nccl_version = hello.nccl.map(|nccl| nccl.version);
        self.workers.push(JoinedWorker {
            ranks,
            outbox,
            version,
            nccl_version,
            pool: convert::decode_pool(hello.pool),
            last_heard: Instant::now(),
            is_seated: false,
        });
    }

    /// Sends the welcome to all workers and connects the ranks of this process to theirs. Ranks on GPUs are connected
    /// by NCCL if all workers have `nccl_version`.
    pub(super) async fn connect_ranks(
        &mut self,
        host: &str,
        group: TcpGroup,
        nccl_version: Option<u32>,
    ) -> Result<Collectives, Reason> {
        if self.is_alone() {
            return Ok(rendezvous::by_threads(self.world_size));
        }
        if let Some(ticket) = self.issue_ticket(nccl_version)? {
            self.send_welcome(String::new(), Some(&ticket))?;
            return Ok(rendezvous::by_nccl(self.leader_ranks.clone(), self.world_size, &ticket));
        }

        let listen_error = |error: std::io::Error| format!("cannot listen for the other ranks at {host}: {error}");
        let listener = TcpListener::bind((host, 0)).map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;
        self.send_welcome(address.to_string(), None)?;
        rendezvous::over_tcp(self.leader_ranks.clone(), address, Some(listener), group).await
    }

    /// Creates an NCCL ticket if all ranks are on GPUs and all workers support it. Different versions are an error.
    fn issue_ticket(&self, nccl_version: Option<u32>) -> Result<Option<Ticket>, Reason> {
        let Some(leader_version) = nccl_version else { return Ok(None) };
        if self.workers.iter().any(|worker| worker.nccl_version.is_none()) {
            return Ok(None);
        }

        if let Some(worker) = self.workers.iter().find(|worker| worker.nccl_version != Some(leader_version)) {
            let version = worker.nccl_version.unwrap_or_default();
            return Err(format!("{} has NCCL {version}, but the leader has {leader_version}", worker.name()));
        }
        Ticket::issue().map(Some).map_err(|error| error.to_string())
    }

    fn send_welcome(&self, collective: String, ticket: Option<&Ticket>) -> Result<(), Reason> {
        self.workers.iter().try_for_each(|worker| {
            worker.send(ToWorker::Welcome(wire::LeaderWelcome {
                protocol: worker.version,
                collective: collective.clone(),
                checksum: wire::Checksum::Path.into(),
                nccl: ticket.map(convert::encode_ticket),
            }))
        })
    }

    /// Waits for the next message of a worker. Without workers this waits forever.
    pub(super) async fn next(&mut self) -> Result<FollowerEvent, Reason> {
        // `self` holds a sender, so `recv` never returns None
        let Some((index, message)) = self.inbox.recv().await else { return std::future::pending().await };
        let Some(worker) = self.workers.get_mut(index) else { return Ok(FollowerEvent::None) };
        let message = match message {
            WorkerMessage::Message(message) => message,
            WorkerMessage::Disconnected(problem) => return Err(format!("{} left: {problem}", worker.name())),
        };

        worker.last_heard = Instant::now();
        match message {
            FromWorker::Partials(partials) => {
                let computed = convert::decode_partials(partials, &worker.ranks, self.outputs);
                Ok(FollowerEvent::Computed(computed.map_err(|problem| format!("{}: {problem}", worker.name()))?))
            }
            FromWorker::Failed(failed) => Err(format!("{} failed: {}", worker.name(), failed.problem)),
            FromWorker::Leaving(_) => Ok(FollowerEvent::Leaving(worker.ranks.clone())),
            FromWorker::Seated(_) => {
                worker.is_seated = true;
                Ok(FollowerEvent::None)
            }
            FromWorker::Heartbeat(_) | FromWorker::Hello(_) => Ok(FollowerEvent::None),
        }
    }

    /// Sends a step to all workers.
    pub(super) fn send_step(&self, step: &ComputeStep) -> Result<(), Reason> {
        if self.workers.is_empty() {
            return Ok(());
        }
        let step = convert::encode_step(step);
        self.workers.iter().try_for_each(|worker| worker.send(ToWorker::Step(step.clone())))
    }

    /// Sends a heartbeat to all workers. Returns an error if one of them has been silent for longer than `max_silence`.
    pub(super) fn send_heartbeats(&self, max_silence: Duration) -> Result<(), Reason> {
        for worker in &self.workers {
            worker.send(ToWorker::Heartbeat(wire::Heartbeat {}))?;
            if worker.last_heard.elapsed() > max_silence {
                return Err(format!("{} has been silent for {:.1?}", worker.name(), worker.last_heard.elapsed()));
            }
        }
        Ok(())
    }
}

/// Passes the messages of the worker with this index to the inbox, followed by the reason why its stream has ended.
async fn forward_messages(
    index: usize,
    mut requests: Streaming<wire::JoinRequest>,
    inbox: mpsc::Sender<(usize, WorkerMessage)>,
) {
    let reason = loop {
        match requests.message().await {
            Ok(Some(wire::JoinRequest { message: Some(message) })) => {
                if inbox.send((index, WorkerMessage::Message(message))).await.is_err() {
                    return;
                }
            }
            // the message is of a newer protocol version
            Ok(Some(wire::JoinRequest { message: None })) => {}
            Ok(None) => break "the stream has ended".to_owned(),
            Err(status) => break runtime::net::status_with_causes(&status),
        }
    };
    let _ = inbox.send((index, WorkerMessage::Disconnected(reason))).await;
}

// === impl JoinedWorker ===

impl JoinedWorker {
    fn name(&self) -> String {
        match self.ranks.len() {
            1 => format!("rank {}", self.ranks.start),
            _ => format!("ranks {} to {}", self.ranks.start, self.ranks.end - 1),
        }
    }

    fn send(&self, message: ToWorker) -> Result<(), Reason> {
        let sent = self.outbox.try_send(Ok(convert::to_worker(message)));
        sent.map_err(|_| format!("{} is not reading its messages", self.name()))
    }
}
