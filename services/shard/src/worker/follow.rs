//! Runs one epoch as a worker that does not lead it. It connects to the leader, joins its ranks to the collective, and
//! computes steps until the stream ends or the leader is silent for too long.

use std::ops::Range;
use std::time::Instant;

use collective::TcpGroup;
use proto::shard::v1 as wire;
use protocol::{Partials, RankStep, Versions};
use runtime::net::{error_with_causes, status_with_causes};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use wire::join_request::Message as ToLeader;
use wire::join_response::Message as FromLeader;
use wire::leader_service_client::LeaderServiceClient;

use super::local_ranks::LocalRanks;
use super::port::max_message_bytes;
use super::rendezvous::{self, Collectives};
use super::roster::EpochInfo;
use super::{Context, EpochOutcome, Reason};
use crate::convert::{decode_step, decode_ticket, encode_partials, encode_pool};

/// Maximum number of queued messages to the leader.
const OUTBOX_CAPACITY: usize = 256;

/// Takes part in one epoch. Only the leader knows whether all accepted work was done, so this never reports that work
/// was given up.
pub(super) async fn follow(context: &Context, local_ranks: &mut LocalRanks<'_>) -> EpochOutcome {
    let leave = local_ranks.leave.clone();
    let mut roster = context.roster.clone();
    let opened = async {
        context.membership.claim().await;
        // the sender of the roster outlives the context
        roster.wait_for(|roster| roster.epoch.is_some()).await.ok().and_then(|roster| roster.epoch.clone())
    };
    let EpochInfo { number: epoch, leader_address: address } = tokio::select! {
        Some(opened) = opened => opened,
        () = leave.cancelled() => return EpochOutcome::Drained,
    };

    let joined = tokio::select! {
        joined = JoinedEpoch::join(context, &mut *local_ranks, epoch, &address) => joined,
        () = leave.cancelled() => return EpochOutcome::Drained,
    };

    match joined {
        Ok(mut joined) => {
            context.set_state(wire::RankState::Serving, epoch);
            let reason = joined.serve(context, local_ranks).await;
            if leave.is_cancelled() { EpochOutcome::Drained } else { EpochOutcome::Failed(reason.into()) }
        }
        Err(reason) => EpochOutcome::Failed(format!("epoch {epoch} of {address}: {reason}").into()),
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
    async fn join(
        context: &Context,
        local_ranks: &mut LocalRanks<'_>,
        epoch: u64,
        address: &str,
    ) -> Result<Self, Reason> {
        let options = &context.options;
        let timeouts = options.patience;
        let channel =
            context.network.dial(address, timeouts.forming).await.map_err(|error| error_with_causes(&error))?;
        let mut leader = LeaderServiceClient::new(channel).max_decoding_message_size(max_message_bytes(
            options.ranks.world_size,
            options.ranks.config.outputs(),
            options.step_tokens,
        ));

        let (outbox, outgoing) = mpsc::channel(OUTBOX_CAPACITY);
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
            pool: encode_pool(local_ranks.pool.size),
        };
        send(&outbox, ToLeader::Hello(hello))?;

        let welcome = async {
            let response = leader.join(ReceiverStream::new(outgoing)).await;
            let mut messages = response.map_err(|status| status_with_causes(&status))?.into_inner();
            let first = messages.message().await.map_err(|status| status_with_causes(&status))?;
            match first.and_then(|first| first.message) {
                Some(FromLeader::Welcome(welcome)) => Ok((messages, welcome)),
                _ => Err("the leader did not welcome this worker".to_owned()),
            }
        };
        // the leader sends the welcome only after the slowest worker has joined
        let (messages, welcome) = timeout(timeouts.forming * 2, welcome)
            .await
            .map_err(|_| "timed out waiting for the leader's welcome")??;
        if !Versions::CURRENT.contains(welcome.protocol) {
            return Err(format!("the leader uses version {} of the inner protocol", welcome.protocol));
        }
        if welcome.checksum() != wire::Checksum::Path {
            return Err("the leader requires an unknown kind of checksum".to_owned());
        }

        let group = TcpGroup {
            id: epoch,
            world_size: options.ranks.world_size,
            connect_timeout: timeouts.forming,
            read_timeout: timeouts.meeting,
        };
        let ranks = options.ranks.ranks.clone();
        let collectives = match welcome.nccl.map(decode_ticket) {
            Some(ticket) => rendezvous::by_nccl(ranks, options.ranks.world_size, &ticket),
            None => connect_to_rank_0(&welcome.collective, ranks, group).await?,
        };
        local_ranks.ranks.take_seats(collectives);
        send(&outbox, ToLeader::Seated(wire::Seated {}))?;
        Ok(Self { epoch, outbox, messages })
    }

    /// Computes the leader's steps. Returns the reason for the end of the epoch.
    async fn serve(&mut self, context: &Context, local_ranks: &mut LocalRanks<'_>) -> Reason {
        let timeouts = context.options.patience;
        let mut heartbeat = interval(timeouts.heartbeat);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_heard = Instant::now();
        let leave = local_ranks.leave.clone();
        let mut is_leaving = false;

        loop {
            let result = tokio::select! {
                message = self.messages.message() => {
                    last_heard = Instant::now();
                    match message {
                        Ok(Some(message)) => self.handle_message(message, local_ranks),
                        Ok(None) => Err("the leader has ended the epoch".to_owned()),
                        Err(status) => Err(format!("the stream to the leader failed: {}", status_with_causes(&status))),
                    }
                }
                Some((step, result)) = local_ranks.results.recv() => self.send_result(step, result),
                _ = heartbeat.tick() => match last_heard.elapsed() {
                    silence if silence > timeouts.silence => {
                        Err(format!("the leader has been silent for {silence:.1?}"))
                    }
                    _ => send(&self.outbox, ToLeader::Heartbeat(wire::Heartbeat {})),
                },
                () = leave.cancelled(), if !is_leaving => {
                    is_leaving = true;
                    context.set_state(wire::RankState::Draining, self.epoch);
                    send(&self.outbox, ToLeader::Leaving(wire::Leaving {}))
                }
            };
            if let Err(reason) = result {
                return reason;
            }
        }
    }

    fn handle_message(&self, message: wire::JoinResponse, local_ranks: &LocalRanks<'_>) -> Result<(), Reason> {
        match message.message {
            Some(FromLeader::Step(step)) => local_ranks.compute(&decode_step(step)?).map_err(|error| error.to_string()),
            Some(FromLeader::Welcome(_)) => Err("the leader welcomed this worker twice".to_owned()),
            // a heartbeat, or a message of a newer protocol version
            Some(FromLeader::Heartbeat(_)) | None => Ok(()),
        }
    }

    /// Sends the result of a local rank to the leader. A failure also ends the epoch.
    fn send_result(&self, step: RankStep, result: Result<Partials, Reason>) -> Result<(), Reason> {
        match result {
            Ok(partials) => send(&self.outbox, ToLeader::Partials(encode_partials(step, partials))),
            Err(problem) => {
                // the leader may have ended the epoch already
                let failed = wire::Failed { stamp: Some(step.stamp.into()), problem: problem.clone() };
                let _ = send(&self.outbox, ToLeader::Failed(failed));
                Err(problem)
            }
        }
    }
}

/// Sends a message to the leader.
fn send(outbox: &mpsc::Sender<wire::JoinRequest>, message: ToLeader) -> Result<(), Reason> {
    let sent = outbox.try_send(wire::JoinRequest { message: Some(message) });
    sent.map_err(|_| "the leader is not reading its messages".to_owned())
}

/// Connects the ranks of this process to rank 0.
async fn connect_to_rank_0(address: &str, ranks: Range<usize>, group: TcpGroup) -> Result<Collectives, Reason> {
    let address = tokio::net::lookup_host(address).await.ok().and_then(|mut addresses| addresses.next());
    let address = address.ok_or("cannot resolve the address of the leader's collective")?;
    rendezvous::over_tcp(ranks, address, None, group).await
}
