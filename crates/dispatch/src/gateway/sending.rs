//! Sends waiting pieces to replicas, and reports demand to them.
//!
//! A request stays with the version that it began with, so that its scores can be compared. When another version is
//! served, the waiting pieces of such requests move to the queue of their generation, and only replicas of their version
//! get them. Requests for a generation that is not served wait there as well. If no replica of that version is left or
//! expected, a request without scores begins again.
//!
//! A small piece is urgent if its tenant had nothing waiting, so floods do not delay a tenant with few requests.
//! Smaller pieces for everybody would compute the prompt of a group several times.
//!
//! A long conversation goes only to a replica whose pool holds it, and only with credits for all its tokens. While it
//! waits, other tenants go first, and at intervals so do the other calls of its tenant.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use protocol::{Demand, PieceId, Weight};

use super::{Core, QueueKind};
use crate::routing::{PieceNeeds, to_credits};
use crate::{CoreAction, FairQueue, ReplicaId, ScoringFailure, TenantId, Time, Version};

/// Credits that a replica grants for the pieces of one tenant.
pub(super) struct TenantCredits {
    pub(super) tenant: TenantId,
    pub(super) tokens: i64,
}

/// Interval at which demand is reported again to replicas.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Number of replicas that are told about a waiting piece.
pub(super) const REPORT_TARGETS: usize = 2;
/// A piece can be urgent if it is at most a step divided by this.
const URGENT_DIVISOR: u64 = 8;
/// Maximum number of tenants that are looked at for a piece that any replica may get.
const MAX_SEARCHED_TENANTS: usize = 16;

// === sending ===

impl Core {
    /// Sends pieces in the order of their queue as long as a replica has room.
    pub(super) fn send_waiting(&mut self, now: Time, actions: &mut Vec<CoreAction>) {
        for kind in self.queue_kinds() {
            while let Some(piece) = self.first_for_any_replica(kind) {
                if kind != QueueKind::Served && self.is_version_gone(piece) {
                    self.restart_or_fail(now, piece, actions);
                } else if !self.send_first(now, kind, piece, actions) {
                    break;
                }
            }
        }
    }

    /// Returns the first piece of a queue that may go to any replica with room. A conversation that is longer than a
    /// step, and a piece that waits for its prefix, need credits for their tenant. They do not hold up other tenants.
    fn first_for_any_replica(&self, kind: QueueKind) -> Option<PieceId> {
        self.next_pieces(kind).take(MAX_SEARCHED_TENANTS).find(|piece| {
            let is_for_any = self.awaited_replica(*piece).is_none() && !self.is_long(*piece);
            is_for_any || (kind != QueueKind::Served && self.is_version_gone(*piece))
        })
    }

    /// Sends the first piece of a tenant, or gives up its request. Returns false if the piece has to go on waiting.
    fn send_first(&mut self, now: Time, kind: QueueKind, piece: PieceId, actions: &mut Vec<CoreAction>) -> bool {
        let Some(mut needs) = self.piece_needs(piece) else { return false };

        let replica = match (kind, self.ledger.version(piece)) {
            (QueueKind::Bound(_), Some(version)) => self.fleet.choose_with_version(version, needs),
            _ => {
                let is_small = needs.tokens() <= self.step_tokens() / URGENT_DIVISOR;
                let is_behind =
                    self.ledger.queue_key(piece).is_some_and(|key| self.served_queue.is_behind(&key.tenant));
                needs.urgent = is_small && is_behind;
                self.fleet.choose(needs)
            }
        };
        let Some(replica) = replica else { return false };

        if self.give_up_if_late(now, piece, actions) {
            return true;
        }

        let Some(send) = self.assign(now, piece, replica, needs) else { return false };
        actions.push(send);
        self.dequeue(kind, piece, needs.tokens());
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
        let kind = QueueKind::for_version(Some(&announcement.version), self.fleet.served());

        let tenant = &credits.tenant;
        let mut unused = u64::try_from(credits.tokens).unwrap_or_default();
        let weight = if tenant.is_of_checks() { Weight::SMALL } else { Weight::ONE };
        let mut demand = Demand { tenant: tenant.name(), weight: weight.to_wire(), ..Demand::default() };

        while let Some(piece) = self.next_for_replica(kind, tenant, replica) {
            if self.give_up_if_late(now, piece, actions) {
                continue;
            }

            let Some(needs) = self.piece_needs(piece) else { break };
            if needs.tokens() > unused {
                demand = self.demand(kind, tenant, replica).unwrap_or(demand);
                break;
            }
            if self.first_in_turn(kind, tenant, replica).is_some_and(|first| first != piece) {
                self.preferences.record_overtaking(piece);
            }

            let Some(send) = self.assign(now, piece, replica, needs) else { break };
            actions.push(send);
            self.dequeue(kind, piece, needs.tokens());
            unused -= needs.tokens();
        }

        // The replicas that may take the next piece may know nothing of it.
        if demand.tokens == 0 && self.peek_tenant(kind, tenant).is_some() {
            self.unreported.insert(tenant.clone());
        }
        self.fleet.grant(now, replica, -to_credits(unused));
        actions.push(CoreAction::ReportDemand { link, demand: Demand { unused, ..demand } });
    }

    /// Returns the piece of a tenant that a replica gets next: one whose prefix it holds, or else the first one.
    fn next_for_replica(&self, kind: QueueKind, tenant: &TenantId, replica: ReplicaId) -> Option<PieceId> {
        let first = self.first_in_turn(kind, tenant, replica);
        let preferring = self.preferences.first(tenant, replica);
        let Some(preferring) = preferring.filter(|piece| self.may_take(kind, replica, *piece)) else { return first };

        let keeps_turn = |first: &PieceId| {
            // A replica may take no long piece for many steps, and would not learn of a short one behind it.
            let is_shorter = self.is_long(preferring) && !self.is_long(*first);
            is_shorter
                || self.preferences.replica(*first) == Some(replica)
                || !self.preferences.may_overtake(tenant, self.fleet.total_step_tokens())
        };
        first.filter(keeps_turn).or(Some(preferring))
    }

    /// Returns the first piece of a tenant, if the replica may get it.
    fn first_in_turn(&self, kind: QueueKind, tenant: &TenantId, replica: ReplicaId) -> Option<PieceId> {
        let first = self.peek_tenant(kind, tenant)?.piece;
        self.may_take(kind, replica, first).then_some(first)
    }

    /// Returns true if a piece is in this queue, and a replica may get it.
    fn may_take(&self, kind: QueueKind, replica: ReplicaId, piece: PieceId) -> bool {
        self.kind_of(piece) == kind
            && self.is_suitable(replica, piece)
            && self.awaited_replica(piece).is_none_or(|awaited| awaited == replica)
    }

    /// Returns true if a replica may get a piece, unless that waits for the holder of its prefix.
    fn is_suitable(&self, replica: ReplicaId, piece: PieceId) -> bool {
        let Some(needs) = self.piece_needs(piece) else { return false };
        match (self.kind_of(piece), self.ledger.version(piece)) {
            (QueueKind::Bound(_), Some(version)) => self.fleet.may_take_with_version(replica, version, needs),
            _ => self.fleet.may_take(replica, needs),
        }
    }

    /// Removes a piece with this many tokens from its queue, because it is sent.
    fn dequeue(&mut self, kind: QueueKind, piece: PieceId, tokens: u64) {
        let Some(queue_key) = self.ledger.queue_key(piece).cloned() else { return };
        if self.peek_tenant(kind, &queue_key.tenant).is_some_and(|next| next.piece == piece) {
            self.preferences.record_in_turn(&queue_key.tenant, tokens);
        }

        self.queue_mut(kind).pop_piece(piece, &queue_key);
        self.forget_preference(piece);

        // The replicas that the next piece can go to may know nothing of it.
        if self.is_long(piece) {
            self.unreported.insert(queue_key.tenant);
        }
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

    /// Returns true if a piece has a conversation that is longer than a step.
    pub(super) fn is_long(&self, piece: PieceId) -> bool {
        self.piece_needs(piece).is_some_and(|needs| needs.max_conversation_tokens > self.step_tokens())
    }

    pub(super) fn piece_needs(&self, piece: PieceId) -> Option<PieceNeeds> {
        let mut needs = self.ledger.piece(piece)?.needs();
        let tenant = &self.ledger.queue_key(piece)?.tenant;
        // Leaders spread long conversations themselves. Cached prefixes outweigh the load, and their pieces would
        // overtake without limit if their replica were too busy for the others.
        if needs.max_conversation_tokens <= self.step_tokens() && !self.preferences.has_tenant(tenant) {
            needs.tokens_behind = Some(self.served_queue.tokens().saturating_sub(needs.tokens()));
        }
        if !self.fleet.has_resting() {
            return Some(needs);
        }

        let queued = self.served_queue.peek_tenant(tenant);
        Some(PieceNeeds { backlog_tokens: queued.map_or(0, |queued| queued.waiting_tokens), ..needs })
    }
}

// === cached prefixes ===

impl Core {
    /// Lets new pieces prefer the replicas that hold their prefixes, and returns those.
    pub(super) fn prefer_holders(
        &mut self,
        now: Time,
        tenant: &TenantId,
        pieces: &[(PieceId, u64)],
    ) -> BTreeSet<ReplicaId> {
        let mut holders = BTreeSet::new();
        if !self.fleet.routes_by_prefix() {
            return holders;
        }

        for &(piece, _) in pieces {
            let Some(query) = self.ledger.prefix_query(piece) else { continue };
            let Some(preference) = self.fleet.find_preference(now, &query) else { continue };
            self.preferences.insert(piece, tenant, preference);
            holders.insert(preference.replica);
        }
        holders
    }

    /// Forgets the preference of a piece that leaves the queue. The pieces that it has held up are reported.
    pub(super) fn forget_preference(&mut self, piece: PieceId) {
        self.unreported.extend(self.preferences.remove(piece));
    }

    /// Returns the replica for which alone a piece waits, as long as that replica may get it.
    fn awaited_replica(&self, piece: PieceId) -> Option<ReplicaId> {
        let replica = self.preferences.awaited_replica(piece)?;
        self.is_suitable(replica, piece).then_some(replica)
    }
}

// === demand ===

impl Core {
    /// Reports demand to replicas. New pieces are reported at once. All waiting tenants are reported again every
    /// [`REPORT_INTERVAL`], because a replica that was told before may be gone.
    pub(super) fn report_demand(&mut self, now: Time, actions: &mut Vec<CoreAction>) {
        if now >= self.next_report && self.has_waiting_pieces() {
            self.next_report = now + REPORT_INTERVAL;
            self.unreported.extend(Vec::from_iter(self.queues().flat_map(FairQueue::tenants).cloned()));
            self.let_calls_pass_long_pieces();
        }

        for tenant in mem::take(&mut self.unreported) {
            for kind in self.queue_kinds() {
                self.report_tenant_demand(kind, &tenant, REPORT_TARGETS, actions);
            }
        }
    }

    /// Lets the other calls of a tenant go before a long piece, for which no replica may have room for many steps.
    fn let_calls_pass_long_pieces(&mut self) {
        for kind in self.queue_kinds() {
            let long_pieces = self.next_pieces(kind).filter(|piece| self.is_long(*piece));
            let keys: Vec<_> = long_pieces.filter_map(|piece| self.ledger.queue_key(piece).cloned()).collect();
            for key in keys {
                self.queue_mut(kind).skip_turn(&key.tenant);
            }
        }
    }

    /// Returns the time of the next report, if pieces go on waiting.
    pub(super) fn next_report_at(&self) -> Time {
        self.preferences.wakes_at().map_or(self.next_report, |wait_end| wait_end.min(self.next_report))
    }

    /// Reports the demand of a tenant in one queue to `count` replicas that can compute its next piece.
    pub(super) fn report_tenant_demand(
        &mut self,
        kind: QueueKind,
        tenant: &TenantId,
        count: usize,
        actions: &mut Vec<CoreAction>,
    ) {
        let Some(next) = self.peek_tenant(kind, tenant) else { return };
        let Some(needs) = self.piece_needs(next.piece) else { return };

        let replicas = match (kind, self.ledger.version(next.piece)) {
            // That replica was told when the piece arrived.
            _ if self.awaited_replica(next.piece).is_some() => return,
            (QueueKind::Bound(_), Some(version)) => self.fleet.open_with_version(version).collect(),
            _ => self.fleet.choose_report_targets(needs, count),
        };
        self.report_to(replicas, kind, tenant, actions);
    }

    /// Reports the next tenant to a replica that has answered everything. It may have been too busy for its pieces.
    pub(super) fn report_if_idle(&self, replica: ReplicaId, actions: &mut Vec<CoreAction>) {
        if self.fleet.has_choice()
            && self.fleet.is_idle(replica)
            && let Some(tenant) = self.served_queue.tenants().next()
        {
            self.report_to([replica], QueueKind::Served, tenant, actions);
        }
    }

    pub(super) fn report_to(
        &self,
        replicas: impl IntoIterator<Item = ReplicaId>,
        kind: QueueKind,
        tenant: &TenantId,
        actions: &mut Vec<CoreAction>,
    ) {
        for replica in replicas {
            let Some(link) = self.membership.link_to(replica) else { continue };
            actions.extend(self.demand(kind, tenant, replica).map(|demand| CoreAction::ReportDemand { link, demand }));
        }
    }

    /// Returns the demand of a tenant in one queue for a replica; None if nothing waits that it may get.
    fn demand(&self, kind: QueueKind, tenant: &TenantId, replica: ReplicaId) -> Option<Demand> {
        let queued = self.peek_tenant(kind, tenant)?;
        let piece = self.next_for_replica(kind, tenant, replica)?;
        let progress = self.ledger.progress(piece)?;
        let may_take_first = self.may_take(kind, replica, queued.piece);

        Some(Demand {
            tenant: tenant.name(),
            weight: queued.weight.to_wire(),
            tokens: if may_take_first { queued.waiting_tokens } else { self.preferences.tokens(tenant, replica) },
            next_tokens: self.ledger.piece(piece)?.size().tokens,
            request_tokens: progress.tokens,
            // A replica finishes what is begun first. So it takes the pieces with its prefixes before those of others.
            is_begun: progress.is_begun || self.preferences.replica(piece) == Some(replica),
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

    /// Returns true if no replica is left of the version of a piece. A request for a generation waits for its return.
    fn is_version_gone(&self, piece: PieceId) -> bool {
        let Some(version) = self.ledger.version(piece) else { return false };
        let awaited = self.ledger.pinned_generation(piece).and_then(|pin| self.membership.find_generation(pin));
        awaited != Some(version) && !self.membership.has_version(version)
    }

    /// Lets a request without scores begin again: with the version that its generation stands for now if it names one,
    /// and otherwise with the served one. If it has scores, its other conversations fail, as they could not be compared.
    fn restart_or_fail(&mut self, now: Time, piece: PieceId, actions: &mut Vec<CoreAction>) {
        let Some(request) = self.ledger.progress(piece).map(|progress| progress.request) else { return };
        let pin = self.ledger.pinned_generation(piece);
        let successor = pin.and_then(|generation| self.membership.find_generation(generation)).cloned();
        if self.ledger.has_scores(request) || (pin.is_some() && successor.is_none()) {
            return self.fail_request(now, request, &ScoringFailure::WeightsGone, actions);
        }

        let from = self.kind_of(piece);
        let to = QueueKind::for_version(successor.as_ref(), self.fleet.served());
        for piece in self.ledger.pieces_of(request) {
            self.move_piece(piece, from, to);
        }
        self.ledger.set_version(request, successor);
    }

    /// Moves a waiting piece from one queue to the other.
    fn move_piece(&mut self, piece: PieceId, from: QueueKind, to: QueueKind) {
        let Some(queue_key) = self.ledger.queue_key(piece).cloned() else { return };
        let Some(needs) = self.piece_needs(piece) else { return };

        self.delayed.remove(&piece);
        self.forget_preference(piece);
        self.queue_mut(from).remove(piece, &queue_key);
        self.queue_mut(to).put_back(piece, &queue_key, needs.tokens());
        self.unreported.insert(queue_key.tenant);
    }
}
