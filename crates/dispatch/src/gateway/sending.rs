//! Sends waiting pieces to replicas, and reports demand to them.
//!
//! A request stays with the version that it began with, so that its scores can be compared. When another version is
//! served, the waiting pieces of such requests move to the bound queue, and only replicas of their version get them.
//! Requests for a generation that is not served wait there as well. If no replica of that version is left, a request
//! without scores begins again with the version that is served.

use std::mem;
use std::time::Duration;

use protocol::{Demand, PieceId};

use super::{Core, QueueKind};
use crate::ledger::TrackedPiece;
use crate::routing::{PieceNeeds, to_credits};
use crate::{CoreAction, ReplicaId, ScoringFailure, TenantId, Time, Version};

/// Credits that a replica grants for the pieces of one tenant.
pub(super) struct TenantCredits {
    pub(super) tenant: TenantId,
    pub(super) tokens: i64,
}

/// Interval at which demand is reported again to replicas.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// A piece can be urgent if it is at most a step divided by this.
const URGENT_DIVISOR: u64 = 8;

// === sending ===

impl Core {
    /// Sends pieces in the order of their queue as long as a replica has room.
    pub(super) fn send_waiting(&mut self, now: Time, actions: &mut Vec<CoreAction>) {
        for kind in QueueKind::ALL {
            while let Some(piece) = self.queue(kind).first() {
                if kind == QueueKind::Bound && self.is_version_gone(piece) {
                    self.restart_or_fail(now, piece, actions);
                } else if !self.send_first(now, kind, piece, actions) {
                    break;
                }
            }
        }
    }

    /// Sends the first piece of a queue, or gives up its request. Returns false if the piece has to go on waiting.
    fn send_first(&mut self, now: Time, kind: QueueKind, piece: PieceId, actions: &mut Vec<CoreAction>) -> bool {
        let Some(mut needs) = self.piece_needs(piece) else { return false };

        let replica = match (kind, self.ledger.version(piece)) {
            (QueueKind::Bound, Some(version)) => self.fleet.choose_with_version(version, needs),
            _ => {
                let is_small = needs.tokens <= self.step_tokens() / URGENT_DIVISOR;
                needs.urgent = is_small && self.served_queue.is_next_tenant_behind();
                self.fleet.choose(needs)
            }
        };
        let Some(replica) = replica else { return false };

        if self.give_up_if_late(now, piece, actions) {
            return true;
        }

        let Some(send) = self.assign(now, piece, replica, needs) else { return false };
        actions.push(send);
        self.queue_mut(kind).pop();
        true
    }

    /// Sends the pieces of a tenant that fit into its credits. Then gives back the unused credits, and reports the
    /// remaining demand.
    pub(super) fn use_tenant_credits(
        &mut self,
        now: Time,
        replica: ReplicaId,
        credits: TenantCredits,
        actions: &mut Vec<CoreAction>,
    ) {
        let Some(link) = self.membership.link_to(replica) else { return };
        let Some(announcement) = self.fleet.announcement(replica) else { return };
        let version = announcement.version.clone();
        let kind = QueueKind::for_version(Some(&version), self.fleet.served());

        let tenant = &credits.tenant;
        let mut unused = u64::try_from(credits.tokens).unwrap_or_default();
        let mut demand = Demand { tenant: tenant.as_str().into(), weight: 1, ..Demand::default() };

        while let Some(piece) = self.queue(kind).peek_tenant(tenant).map(|next| next.piece) {
            if kind == QueueKind::Bound && self.ledger.version(piece) != Some(&version) {
                break;
            }
            if self.give_up_if_late(now, piece, actions) {
                continue;
            }

            let Some(needs) = self.piece_needs(piece) else { break };
            if kind == QueueKind::Served && !self.fleet.may_take(replica, needs.avoid) {
                break;
            }
            if needs.tokens > unused {
                demand = self.demand(kind, tenant).unwrap_or(demand);
                break;
            }

            let Some(send) = self.assign(now, piece, replica, needs) else { break };
            actions.push(send);
            self.queue_mut(kind).pop_tenant(tenant);
            unused -= needs.tokens;
        }

        self.fleet.grant(now, replica, -to_credits(unused));
        actions.push(CoreAction::ReportDemand { link, demand: Demand { unused, ..demand } });
    }

    /// Records that a replica gets a piece, and returns the action that sends it. Returns None if there is no link.
    fn assign(&mut self, now: Time, id: PieceId, replica: ReplicaId, needs: PieceNeeds) -> Option<CoreAction> {
        let link = self.membership.link_to(replica)?;
        let announcement = self.fleet.announcement(replica)?;

        let (request, mut piece) = self.ledger.assign(now, id, announcement, needs.urgent)?;
        piece.is_for_served &= self.fleet.served() == Some(&announcement.version);
        self.fleet.record_sent(now, replica, needs);
        Some(CoreAction::Send { link, request, piece })
    }

    fn piece_needs(&self, piece: PieceId) -> Option<PieceNeeds> {
        self.ledger.piece(piece).map(TrackedPiece::needs)
    }
}

// === demand ===

impl Core {
    /// Reports demand to replicas. New pieces are reported at once. All waiting tenants are reported again every
    /// [`REPORT_INTERVAL`], because a replica that was told before may be gone.
    pub(super) fn report_demand(&mut self, now: Time, actions: &mut Vec<CoreAction>) {
        if now >= self.next_report && self.has_waiting_pieces() {
            self.next_report = now + REPORT_INTERVAL;
            self.unreported.extend(self.served_queue.tenants().chain(self.bound_queue.tenants()).cloned());
        }

        for tenant in mem::take(&mut self.unreported) {
            for kind in QueueKind::ALL {
                self.report_tenant_demand(kind, &tenant, actions);
            }
        }
    }

    /// Reports the demand of a tenant in one queue to the replicas that can compute its next piece.
    fn report_tenant_demand(&mut self, kind: QueueKind, tenant: &TenantId, actions: &mut Vec<CoreAction>) {
        let Some(next) = self.queue(kind).peek_tenant(tenant) else { return };
        let Some(needs) = self.piece_needs(next.piece) else { return };
        let Some(demand) = self.demand(kind, tenant) else { return };

        let replicas = match (kind, self.ledger.version(next.piece)) {
            (QueueKind::Bound, Some(version)) => self.fleet.open_with_version(version).collect(),
            _ => self.fleet.choose_report_targets(needs),
        };
        for replica in replicas {
            let Some(link) = self.membership.link_to(replica) else { continue };
            actions.push(CoreAction::ReportDemand { link, demand: demand.clone() });
        }
    }

    /// Returns the demand of a tenant in one queue; None if nothing waits.
    fn demand(&self, kind: QueueKind, tenant: &TenantId) -> Option<Demand> {
        let next = self.queue(kind).peek_tenant(tenant)?;
        let progress = self.ledger.progress(next.piece)?;

        Some(Demand {
            tenant: tenant.as_str().into(),
            weight: next.weight.get(),
            tokens: next.waiting_tokens,
            next_tokens: self.ledger.piece(next.piece)?.size().tokens,
            request_tokens: progress.tokens,
            is_begun: progress.is_begun,
            unused: 0,
        })
    }
}

// === versions ===

impl Core {
    /// Serves a version from now on. The waiting pieces of requests that have begun stay with their version.
    pub(super) fn serve(&mut self, new_version: Option<Version>) {
        let old_version = self.fleet.served().cloned();
        if old_version == new_version {
            return;
        }

        for (piece, version) in self.ledger.waiting_with_version() {
            let from = QueueKind::for_version(Some(&version), old_version.as_ref());
            let to = QueueKind::for_version(Some(&version), new_version.as_ref());
            if from != to {
                self.move_piece(piece, from, to);
            }
        }
        self.fleet.serve(new_version);
    }

    /// Returns true if no replica is left of the version that the request of a piece began with.
    fn is_version_gone(&self, piece: PieceId) -> bool {
        self.ledger.version(piece).is_some_and(|version| !self.membership.has_version(version))
    }

    /// Lets a request begin again with the version that is served, if it has no scores yet and was not requested for a
    /// generation. Otherwise its other conversations fail, because their scores could not be compared.
    fn restart_or_fail(&mut self, now: Time, piece: PieceId, actions: &mut Vec<CoreAction>) {
        let Some(request) = self.ledger.progress(piece).map(|progress| progress.request) else { return };
        if self.ledger.must_keep_version(request) {
            return self.fail_request(now, request, &ScoringFailure::WeightsGone, actions);
        }

        for piece in self.ledger.pieces_of(request) {
            self.move_piece(piece, QueueKind::Bound, QueueKind::Served);
        }
        self.ledger.clear_version(request);
    }

    /// Moves a waiting piece from one queue to the other.
    fn move_piece(&mut self, piece: PieceId, from: QueueKind, to: QueueKind) {
        let Some(queue_key) = self.ledger.queue_key(piece).cloned() else { return };
        let Some(needs) = self.piece_needs(piece) else { return };

        self.queue_mut(from).remove(piece, &queue_key);
        self.queue_mut(to).put_back(piece, &queue_key, needs.tokens);
        self.unreported.insert(queue_key.tenant);
    }
}
