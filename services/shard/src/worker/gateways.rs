//! The gateways that are connected to the leader during an epoch: an id, an outbox and a reader task for each.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proto::shard::v1 as wire;
use protocol::PrefixChanges;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Status;
use wire::attach_request::Message as FromGateway;
use wire::attach_response::Message as ToGateway;

use super::lobby::{AcceptedStream, GatewayStream, Outbox};
use crate::convert;
use crate::leader::{LeaderAction, LeaderEvent};
use crate::plan::GatewayId;

/// The connected gateways. Dropping this closes their streams.
pub(super) struct Gateways {
    started: Instant,
    attached: BTreeMap<GatewayId, AttachedGateway>,
    readers: JoinSet<()>,
    last_id: u64,
}

struct AttachedGateway {
    name: String,
    outbox: Outbox<wire::AttachResponse>,
}

// === impl Gateways ===

impl Gateways {
    /// Creates an empty set. Times are measured from `started`.
    pub(super) fn new(started: Instant) -> Self {
        Self { started, attached: BTreeMap::new(), readers: JoinSet::new(), last_id: 0 }
    }

    /// Adds a gateway. Its messages are sent to `events`, and at the end [`LeaderEvent::Detached`].
    pub(super) fn attach(&mut self, stream: GatewayStream, events: mpsc::Sender<LeaderEvent>) -> LeaderEvent {
        let AcceptedStream { hello, version, mut requests, outbox } = stream;
        self.last_id += 1;
        let id = GatewayId(self.last_id);
        tracing::info!(gateway = hello.gateway, version, "gateway attached");
        self.attached.insert(id, AttachedGateway { name: hello.gateway, outbox });

        let started = self.started;
        self.readers.spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                let event = match request.message {
                    Some(FromGateway::Piece(piece)) => LeaderEvent::Arrived(id, piece.into_piece(started.elapsed())),
                    Some(FromGateway::Demand(demand)) => LeaderEvent::DemandReported(id, demand.into()),
                    Some(FromGateway::Withdrawal(withdrawal)) => LeaderEvent::Withdrawn(id, withdrawal.tag()),
                    // the message is of a newer protocol version
                    None => continue,
                    Some(FromGateway::Hello(_)) => break,
                };
                if events.send(event).await.is_err() {
                    return;
                }
            }
            // the receiver is gone if the epoch has ended
            let _ = events.send(LeaderEvent::Detached(id)).await;
        });

        LeaderEvent::Attached(id)
    }

    /// Removes a gateway that has disconnected.
    pub(super) fn detach(&mut self, id: GatewayId) {
        if let Some(attached) = self.attached.remove(&id) {
            tracing::info!(gateway = attached.name, "gateway detached");
        }
        while self.readers.try_join_next().is_some() {}
    }

    /// Sends a heartbeat to all gateways, so that they notice a leader that is gone even during a long step.
    pub(super) fn send_heartbeats(&self) {
        self.broadcast(&wire::Credits::default());
    }

    /// Tells all gateways of a finished step, so that they can compare the speeds of replicas.
    pub(super) fn report_step(&self, cost: u64, duration: Duration) {
        let finished_step = Some(wire::FinishedStep { cost, micros: duration.as_micros() as u64 });
        self.broadcast(&wire::Credits { finished_step, ..wire::Credits::default() });
    }

    /// Sends a message that may be lost to all gateways.
    fn broadcast(&self, credits: &wire::Credits) {
        for attached in self.attached.values() {
            let credits = ToGateway::Credits(credits.clone());
            // a full outbox is handled when the next real message is sent
            let _ = attached.outbox.try_send(Ok(convert::to_gateway(credits)));
        }
    }

    /// Sends the message of an action to its gateway. A gateway that does not read its messages is removed; the
    /// returned event must then be handled.
    pub(super) fn send(&mut self, action: LeaderAction) -> Option<LeaderEvent> {
        let (id, messages) = match action {
            LeaderAction::Credit(grant) => {
                let tenant = grant.tenant.map(|tenant| tenant.to_string());
                let credits =
                    ToGateway::Credits(wire::Credits { tokens: grant.tokens as i64, tenant, ..Default::default() });
                (grant.gateway, vec![convert::to_gateway(credits)])
            }
            LeaderAction::Announce(PrefixChanges { dropped, held, tokens_per_second }) => {
                let prefixes = Some(wire::PrefixChanges { dropped, held, tokens_per_second });
                self.broadcast(&wire::Credits { prefixes, ..wire::Credits::default() });
                return None;
            }
            LeaderAction::Answer(id, answers, duration) => (id, convert::encode_results(answers, duration)),
            LeaderAction::Reject(id, rejections) => (id, vec![convert::encode_rejections(rejections)]),
            LeaderAction::Draining(id) => (id, vec![convert::to_gateway(ToGateway::Draining(wire::Draining {}))]),
            LeaderAction::Detach(id, problem) => {
                if let Some(attached) = self.attached.remove(&id) {
                    tracing::warn!(gateway = attached.name, problem, "gateway disconnected: protocol violation");
                    let _ = attached.outbox.try_send(Err(Status::invalid_argument(problem)));
                }
                return None;
            }
            LeaderAction::Compute(_) | LeaderAction::End(_) => return None,
        };

        let outbox = &self.attached.get(&id)?.outbox;
        let is_sent = messages.into_iter().all(|message| outbox.try_send(Ok(message)).is_ok());
        if is_sent {
            return None;
        }
        self.detach(id);
        Some(LeaderEvent::Detached(id))
    }
}
