//! Runs one epoch as a worker that does not lead it. It connects to the leader, joins its ranks to the collective, and
//! computes steps until the stream ends or the leader is silent for too long.

use std::ops::Range;
use std::time::Instant;

use collective::TcpGroup;
use proto::shard::v1 as wire;
use protocol::Versions;
use runtime::net::{in_full, status_in_full};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use wire::join_request::Message as ToLeader;
use wire::join_response::Message as FromLeader;
use wire::leader_service_client::LeaderServiceClient;

use super::meeting::{self, Ends};
use super::server::largest;
use super::{Context, EpochOutcome, LocalRanks, LocalResult, Reason};
use crate::convert::{partials, ticket, work};

/// Maximum number of queued messages to the leader.
const OUTGOING: usize = 256;

/// Takes part in one epoch. Only the leader knows whether all accepted work was done, so this never reports that work
/// was given up.
pub(super) async fn follow(context: &Context, locals: &mut LocalRanks<'_>) -> EpochOutcome {
    let mut roster = context.roster.clone();
    let opened = async {
        context.membership.claim().await;
        // the sender of the roster outlives the context
        roster.wait_for(|roster| roster.epoch.is_some()).await.ok().and_then(|roster| roster.epoch.clone())
    };
    let (epoch, address) = tokio::select! {
        Some(opened) = opened => opened,
        () = context.stop.cancelled() => return EpochOutcome::Left,
    };
    let joined = tokio::select! {
        joined = JoinedEpoch::join(context, &mut *locals, epoch, &address) => joined,
        () = context.stop.cancelled() => return EpochOutcome::Left,
    };
    match joined {
        Ok(mut joined) => {
            context.set_state(wire::RankState::Serving, epoch);
            let reason = joined.serve(context, locals).await;
            if context.stop.is_cancelled() { EpochOutcome::Left } else { EpochOutcome::Broken(reason) }
        }
        Err(reason) => EpochOutcome::Broken(format!("epoch {epoch} of {address}: {reason}")),
    }
}

/// The stream to the leader of an epoch that this worker has joined.
struct JoinedEpoch {
    epoch: u64,
    outbox: mpsc::Sender<wire::JoinRequest>,
    messages: Streaming<wire::JoinResponse>,
}

// === impl JoinedEpoch ===

impl JoinedEpoch {
    /// Connects to the leader, and joins this worker's ranks to the collective.
    async fn join(context: &Context, locals: &mut LocalRanks<'_>, epoch: u64, address: &str) -> Result<Self, Reason> {
        let patience = context.options.patience;
        let channel = context.network.dial(address, patience.forming).await.map_err(|error| in_full(&error))?;
        let mut leader = LeaderServiceClient::new(channel).max_decoding_message_size(largest(&context.options));
        let (outbox, outgoing) = mpsc::channel(OUTGOING);
        let options = &context.options;
        let nccl = context.nccl_version()?.map(|version| wire::Nccl { version, id: Vec::new() });
        let hello = wire::WorkerHello {
            protocol: Some(Versions::CURRENT.into()),
            epoch,
            first_rank: options.ranks.ranks.start as u32,
            ranks: options.ranks.ranks.len() as u32,
            generation: options.generation,
            fingerprint: options.fingerprint.clone(),
            incarnation: context.incarnation.number().to_be_bytes().to_vec(),
            nccl,
        };
        tell(&outbox, ToLeader::Hello(hello))?;
        let welcome = async {
            let response = leader.join(ReceiverStream::new(outgoing)).await;
            let mut messages = response.map_err(|status| status_in_full(&status))?.into_inner();
            let first = messages.message().await.map_err(|status| status_in_full(&status))?;
            match first.and_then(|first| first.message) {
                Some(FromLeader::Welcome(welcome)) => Ok((messages, welcome)),
                _ => Err("the leader did not welcome this worker".to_owned()),
            }
        };
        // the leader sends the welcome only after the slowest worker has joined
        let (messages, welcome) = timeout(patience.forming * 2, welcome)
            .await
            .map_err(|_| "timed out waiting for the leader's welcome")??;
        if !Versions::CURRENT.contains(welcome.protocol) {
            return Err(format!("the leader uses version {} of the inner protocol", welcome.protocol));
        }
        if welcome.checksum() != wire::Checksum::Path {
            return Err("the leader requires an unknown kind of checksum".to_owned());
        }
        let session = TcpGroup {
            id: epoch,
            world_size: options.ranks.world_size,
            forming: patience.forming,
            silence: patience.meeting,
        };
        let (ranks, world_size) = (options.ranks.ranks.clone(), options.ranks.world_size);
        let collectives = match welcome.nccl.map(ticket) {
            Some(ticket) => meeting::by_nccl(ranks, world_size, &ticket),
            None => meet(&welcome.collective, ranks, session).await?,
        };
        locals.ranks.take_seats(collectives);
        tell(&outbox, ToLeader::Seated(wire::Seated {}))?;
        Ok(Self { epoch, outbox, messages })
    }

    /// Computes the leader's steps. Returns the reason for the end of the epoch.
    async fn serve(&mut self, context: &Context, locals: &mut LocalRanks<'_>) -> Reason {
        let patience = context.options.patience;
        let mut beat = interval(patience.heartbeat);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heard = Instant::now();
        let mut leaving = false;
        loop {
            let done = tokio::select! {
                message = self.messages.message() => {
                    heard = Instant::now();
                    match message {
                        Ok(Some(message)) => self.handle_message(message, locals),
                        Ok(None) => Err("the leader has ended the epoch".to_owned()),
                        Err(status) => Err(format!("the stream to the leader failed: {}", status_in_full(&status))),
                    }
                }
                Some(local) = locals.results.recv() => self.answer(local),
                _ = beat.tick() => match heard.elapsed() {
                    silence if silence > patience.silence => Err(format!("the leader has been silent for {silence:.1?}")),
                    _ => tell(&self.outbox, ToLeader::Heartbeat(wire::Heartbeat {})),
                },
                () = context.stop.cancelled(), if !leaving => {
                    leaving = true;
                    context.set_state(wire::RankState::Draining, self.epoch);
                    tell(&self.outbox, ToLeader::Leaving(wire::Leaving {}))
                }
            };
            if let Err(reason) = done {
                return reason;
            }
        }
    }

    fn handle_message(&self, message: wire::JoinResponse, locals: &LocalRanks<'_>) -> Result<(), Reason> {
        match message.message {
            Some(FromLeader::Step(step)) => locals.compute(&work(step)?).map_err(|error| error.to_string()),
            Some(FromLeader::Welcome(_)) => Err("the leader welcomed this worker twice".to_owned()),
            // a heartbeat, or a message of a newer protocol version
            Some(FromLeader::Heartbeat(_)) | None => Ok(()),
        }
    }

    fn answer(&self, (step, computed): LocalResult) -> Result<(), Reason> {
        match computed {
            Ok(computed) => tell(&self.outbox, ToLeader::Partials(partials(step, computed))),
            Err(problem) => {
                // the leader may have ended the epoch already
                let failed = wire::Failed { stamp: Some(step.stamp.into()), problem: problem.clone() };
                let _ = tell(&self.outbox, ToLeader::Failed(failed));
                Err(problem)
            }
        }
    }
}

/// Sends a message to the leader.
fn tell(outbox: &mpsc::Sender<wire::JoinRequest>, message: ToLeader) -> Result<(), Reason> {
    let sent = outbox.try_send(wire::JoinRequest { message: Some(message) });
    sent.map_err(|_| "the leader is not reading its messages".to_owned())
}

/// Connects the ranks of this process to rank 0.
async fn meet(address: &str, ranks: Range<usize>, session: TcpGroup) -> Result<Ends, Reason> {
    let address = tokio::net::lookup_host(address).await.ok().and_then(|mut found| found.next());
    let address = address.ok_or("cannot resolve the address of the leader's collective")?;
    meeting::over_tcp(ranks, address, None, session).await
}
