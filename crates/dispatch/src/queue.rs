//! A queue that is fair by tokens between tenants and finishes the large calls of a tenant one after another. Tokenizer
//! jobs wait in one too, measured in bytes instead of tokens.
//!
//! Between tenants it is start-time fair queueing. The next piece of each tenant has a start time on a virtual clock,
//! in tokens divided by the tenant's weight. The piece with the earliest start goes first. It sets the clock to its
//! start, and delays the tenant's next start by its cost. A tenant that returns starts at the clock, or later if it was
//! served ahead of it: it gains no credit by being away, and loses no debt.
//!
//! Within a tenant, lanes are ordered by [`LaneOrder`]: small calls go between the pieces of a large one, and other
//! calls of its size after it. The calls of one lane keep their order, and the lane waits with the size of the first.
//! Pieces that come back from a replica go before all lanes and are not charged again.

mod lane_order;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use protocol::{SizeClass, Weight};

pub use self::lane_order::DeadlineKind;
use self::lane_order::{LaneOrder, LanePosition};
use crate::{LaneId, ScoringRequest, TenantId};

/// Virtual time that a token costs at weight 1. It is large so that dividing by a weight loses little.
const VIRTUAL_TIME_PER_TOKEN: u64 = 1 << 16;

/// The tenant and the lane that a piece is queued for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueKey {
    /// The tenant that is charged.
    pub tenant: TenantId,
    /// The tenant's weight, relative to other tenants.
    pub weight: Weight,
    /// The lane; lanes of a tenant take turns.
    pub lane: LaneId,
    /// The kind of deadline, which all calls of a lane share.
    pub deadline: DeadlineKind,
}

/// The queued pieces by tenant. All changes take logarithmic time. `I` identifies a piece; later pieces have larger
/// ids.
#[derive(Debug)]
pub struct FairQueue<I> {
    /// Tokens per turn. A call with at most this many tokens is small.
    turn_tokens: u64,
    tenants: HashMap<TenantId, TenantQueue<I>>,
    /// Tenants with waiting pieces, by the start of their next piece.
    waiting: BTreeSet<(u64, TenantId)>,
    /// Tenants without waiting pieces that were served ahead of the clock, by their next start. They are forgotten when
    /// the clock gets there.
    idle_ahead: BTreeSet<(u64, TenantId)>,
    /// The start of the piece that was served last.
    clock: u64,
    tokens: u64,
    pieces: usize,
}

/// The waiting pieces of one tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Backlog<I> {
    pub(crate) tokens: u64,
    pub(crate) pieces: usize,
    /// The piece that was pushed first.
    pub(crate) oldest: Option<I>,
}

/// The next piece of a tenant, with the tenant's weight and all its waiting tokens.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NextPiece<I> {
    pub(crate) piece: I,
    pub(crate) weight: Weight,
    pub(crate) waiting_tokens: u64,
}

#[derive(Debug)]
struct TenantQueue<I> {
    weight: Weight,
    /// Start of its next piece on the virtual clock.
    next_start: u64,
    /// True if the tenant came with an empty queue while others waited, and has not been served since.
    is_behind: bool,
    /// Pieces that were charged before, with their tokens.
    returned: BTreeMap<I, u64>,
    lanes: HashMap<LaneId, Lane<I>>,
    lane_order: LaneOrder,
    /// Queued tokens by the kind of their deadline, and the size that their lane waits with.
    tokens_by_size: BTreeMap<(DeadlineKind, SizeClass), u64>,
    tokens: u64,
    pieces: usize,
}

#[derive(Debug)]
struct Lane<I> {
    pieces: BTreeMap<I, QueuedPiece<I>>,
    position: LanePosition,
    /// Tokens served in this turn.
    served_in_turn: u64,
    tokens: u64,
}

#[derive(Debug, Clone, Copy)]
struct QueuedPiece<I> {
    tokens: u64,
    /// The first piece of its call.
    call: I,
    /// The size of its call.
    size: SizeClass,
}

// === impl QueueKey ===

impl QueueKey {
    pub(crate) fn for_request(request: &ScoringRequest) -> Self {
        let deadline = if request.stall_timeout.is_some() { DeadlineKind::Renewed } else { DeadlineKind::Fixed };
        Self { tenant: request.tenant.clone(), weight: request.weight, lane: request.lane, deadline }
    }
}

// === impl FairQueue ===

impl<I: Copy + Ord> FairQueue<I> {
    /// Creates an empty queue with this many tokens per turn.
    pub fn new(turn_tokens: u64) -> Self {
        Self {
            turn_tokens,
            tenants: HashMap::new(),
            waiting: BTreeSet::new(),
            idle_ahead: BTreeSet::new(),
            clock: 0,
            tokens: 0,
            pieces: 0,
        }
    }

    /// Changes the tokens per turn for calls that are pushed from now on.
    pub(crate) fn set_turn_tokens(&mut self, turn_tokens: u64) {
        self.turn_tokens = turn_tokens;
    }

    /// Returns the number of waiting tokens.
    pub fn tokens(&self) -> u64 {
        self.tokens
    }

    /// Returns the number of waiting pieces.
    pub fn pieces(&self) -> usize {
        self.pieces
    }

    /// Returns the tenants with waiting pieces.
    pub(crate) fn tenants(&self) -> impl Iterator<Item = &TenantId> {
        self.waiting.iter().map(|(_, id)| id)
    }

    /// Returns the waiting pieces by tenant.
    pub(crate) fn backlogs(&self) -> impl Iterator<Item = (&TenantId, Backlog<I>)> {
        self.waiting.iter().filter_map(|(_, id)| Some((id, self.tenants.get(id)?.backlog())))
    }

    /// Appends the pieces of a call, with their tokens, to their lane. Pieces must be pushed in the order of their ids.
    pub fn push(&mut self, call: &[(I, u64)], key: &QueueKey) {
        let size = SizeClass::from_tokens(call.iter().map(|(_, tokens)| tokens).sum(), self.turn_tokens);
        self.update_tenant(&key.tenant, key.weight, |tenant| tenant.push(key, size, call));
    }

    /// Puts a piece that was charged before ahead of the tenant's other pieces.
    pub(crate) fn put_back(&mut self, piece: I, key: &QueueKey, tokens: u64) {
        self.update_tenant(&key.tenant, key.weight, |tenant| tenant.put_back(piece, tokens));
    }

    /// Removes a piece, wherever it waits.
    pub fn remove(&mut self, piece: I, key: &QueueKey) {
        if self.tenants.contains_key(&key.tenant) {
            self.update_tenant(&key.tenant, key.weight, |tenant| tenant.remove(key.lane, piece));
        }
    }

    /// Returns true if a tenant came with an empty queue while others waited, and has not been served since. Such a
    /// tenant is owed service and asks for little.
    pub(crate) fn is_behind(&self, id: &TenantId) -> bool {
        self.tenants.get(id).is_some_and(|tenant| tenant.is_behind)
    }

    /// Returns the next piece of each tenant, in the order of their turns.
    pub(crate) fn next_pieces(&self) -> impl Iterator<Item = I> {
        self.tenants().filter_map(|id| self.tenants.get(id)?.first())
    }

    /// Returns the next piece.
    pub fn first(&self) -> Option<I> {
        self.next_pieces().next()
    }

    /// Removes and returns the next piece.
    pub fn pop(&mut self) -> Option<I> {
        let (_, id) = self.waiting.first()?.clone();
        self.pop_tenant(&id)
    }

    /// Returns the next piece of a tenant, whether or not the tenant is next.
    pub(crate) fn peek_tenant(&self, id: &TenantId) -> Option<NextPiece<I>> {
        let tenant = self.tenants.get(id)?;
        Some(NextPiece { piece: tenant.first()?, weight: tenant.weight, waiting_tokens: tenant.tokens })
    }

    /// Removes and returns the next piece of a tenant, charged as by [`pop`](Self::pop).
    pub(crate) fn pop_tenant(&mut self, id: &TenantId) -> Option<I> {
        // A tenant that is served out of turn does not move the clock.
        let (earliest_start, earliest_tenant) = self.waiting.first()?;
        if earliest_tenant == id {
            self.clock = *earliest_start;
        }

        let weight = self.tenants.get(id)?.weight;
        let turn_tokens = self.turn_tokens;
        self.update_tenant(id, weight, |tenant| tenant.pop(turn_tokens))
    }

    /// Ends the turn of a tenant's next lane without serving it, so that calls of other sizes go first.
    pub(crate) fn skip_turn(&mut self, id: &TenantId) {
        if let Some(tenant) = self.tenants.get_mut(id)
            && let Some(lane_id) = tenant.lane_order.first()
            && let Some(lane) = tenant.lanes.get_mut(&lane_id)
        {
            lane.position = tenant.lane_order.end_turn(lane.position);
        }
    }

    /// Removes a piece that is served, whether or not it is next, and charges its tenant.
    pub fn pop_piece(&mut self, piece: I, key: &QueueKey) {
        let Some(next) = self.peek_tenant(&key.tenant) else { return };
        if next.piece == piece {
            self.pop_tenant(&key.tenant);
        } else {
            self.update_tenant(&key.tenant, next.weight, |tenant| tenant.pop_out_of_turn(key.lane, piece));
        }
    }

    /// Returns the tokens that are served until a new call with a fixed deadline on this lane is done, its own `tokens`
    /// included, if nothing else arrives.
    pub(crate) fn tokens_until_done(&self, key: &QueueKey, tokens: u64) -> u64 {
        let tenant = self.tenants.get(&key.tenant);
        let ahead = tenant.map_or(0, |tenant| tenant.tokens_ahead(key.lane, tokens, self.turn_tokens));
        self.with_other_tenants(key, ahead.saturating_add(tokens))
    }

    /// Returns these `tokens` of a tenant plus the tokens that other tenants are served in the same time.
    pub(crate) fn with_other_tenants(&self, key: &QueueKey, tokens: u64) -> u64 {
        let other_ids = self.tenants().filter(|id| **id != key.tenant);

        let mut total = tokens;
        for other in other_ids.filter_map(|id| self.tenants.get(id)) {
            let fair_tokens = u128::from(tokens) * u128::from(other.weight.parts()) / u128::from(key.weight.parts());
            let served = other.tokens.min(u64::try_from(fair_tokens).unwrap_or(u64::MAX));
            total = total.saturating_add(served);
        }
        total
    }

    /// Changes the waiting pieces of a tenant and moves the tenant to its new position.
    fn update_tenant<T>(&mut self, id: &TenantId, weight: Weight, update: impl FnOnce(&mut TenantQueue<I>) -> T) -> T {
        let tenant = self.tenants.entry(id.clone()).or_insert_with(|| TenantQueue::new(weight));

        let old_position = (tenant.next_start, id.clone());
        let was_waiting = self.waiting.remove(&old_position);
        if !was_waiting {
            self.idle_ahead.remove(&old_position);
            tenant.is_behind = !self.waiting.is_empty();
            tenant.next_start = tenant.next_start.max(self.clock);
        }

        self.tokens -= tenant.tokens;
        self.pieces -= tenant.pieces;
        tenant.weight = weight;
        let result = update(tenant);
        self.tokens += tenant.tokens;
        self.pieces += tenant.pieces;

        let positions = if tenant.pieces > 0 { &mut self.waiting } else { &mut self.idle_ahead };
        positions.insert((tenant.next_start, id.clone()));
        self.forget_idle_tenants();
        result
    }

    /// Forgets tenants that have nothing waiting and are not ahead of the clock, or all of them if nothing waits.
    fn forget_idle_tenants(&mut self) {
        while let Some((start, id)) = self.idle_ahead.first()
            && (*start <= self.clock || self.waiting.is_empty())
        {
            self.tenants.remove(id);
            self.idle_ahead.pop_first();
        }
    }
}

// === impl TenantQueue ===

impl<I: Copy + Ord> TenantQueue<I> {
    fn new(weight: Weight) -> Self {
        Self {
            weight,
            next_start: 0,
            is_behind: false,
            returned: BTreeMap::new(),
            lanes: HashMap::new(),
            lane_order: LaneOrder::default(),
            tokens_by_size: BTreeMap::new(),
            tokens: 0,
            pieces: 0,
        }
    }

    fn backlog(&self) -> Backlog<I> {
        let first_of_lanes = self.lanes.values().filter_map(|lane| lane.pieces.keys().next());
        let oldest = first_of_lanes.chain(self.returned.keys().next()).min().copied();
        Backlog { tokens: self.tokens, pieces: self.pieces, oldest }
    }

    fn push(&mut self, key: &QueueKey, size: SizeClass, call: &[(I, u64)]) {
        let Some(&(first_piece, _)) = call.first() else { return };
        let lane = self.lanes.entry(key.lane).or_insert_with(|| Lane {
            pieces: BTreeMap::new(),
            position: self.lane_order.enter(key.lane, size, key.deadline),
            served_in_turn: 0,
            tokens: 0,
        });

        let queued = call.iter().map(|&(piece, tokens)| (piece, QueuedPiece { tokens, call: first_piece, size }));
        lane.pieces.extend(queued);

        let tokens = call.iter().map(|(_, tokens)| tokens).sum::<u64>();
        lane.tokens += tokens;
        *self.tokens_by_size.entry((lane.position.kind(), lane.position.size())).or_default() += tokens;
        self.tokens += tokens;
        self.pieces += call.len();
    }

    fn put_back(&mut self, piece: I, tokens: u64) {
        self.returned.insert(piece, tokens);
        self.tokens += tokens;
        self.pieces += 1;
    }

    fn remove(&mut self, lane_id: LaneId, piece: I) {
        let removed_tokens = match self.returned.remove(&piece) {
            Some(tokens) => Some(tokens),
            None => self.take_from_lane(lane_id, piece).map(|taken| taken.tokens),
        };
        if let Some(tokens) = removed_tokens {
            self.tokens -= tokens;
            self.pieces -= 1;
        }
    }

    fn first(&self) -> Option<I> {
        if let Some((piece, _)) = self.returned.first_key_value() {
            return Some(*piece);
        }

        let lane_id = self.lane_order.first()?;
        self.lanes.get(&lane_id)?.pieces.first_key_value().map(|(piece, _)| *piece)
    }

    /// Removes the next piece and charges for it, unless it was charged before.
    fn pop(&mut self, turn_tokens: u64) -> Option<I> {
        let piece = self.first()?;
        self.pieces = self.pieces.checked_sub(1)?;
        self.is_behind = false;

        if let Some((piece, tokens)) = self.returned.pop_first() {
            self.tokens -= tokens;
            return Some(piece);
        }

        let lane_id = self.lane_order.first()?;
        self.lane_order.record_piece(self.lanes.get(&lane_id)?.pieces.get(&piece)?.tokens);
        let served = self.take_from_lane(lane_id, piece)?;
        self.end_turn(lane_id, served, turn_tokens);
        self.tokens -= served.tokens;
        self.charge(served.tokens);
        Some(piece)
    }

    /// Removes a piece that is not the next one, and charges for it. The turns of lanes stay as they are.
    fn pop_out_of_turn(&mut self, lane_id: LaneId, piece: I) {
        let tokens_before = self.tokens;
        self.remove(lane_id, piece);
        self.charge(tokens_before - self.tokens);
        self.is_behind = false;
    }

    fn charge(&mut self, tokens: u64) {
        let cost = self.weight.divide(tokens.saturating_mul(VIRTUAL_TIME_PER_TOKEN));
        self.next_start = self.next_start.saturating_add(cost.max(1));
    }

    /// Removes a piece from its lane. If the lane's next call has another size, the lane queues again with that size.
    fn take_from_lane(&mut self, lane_id: LaneId, piece: I) -> Option<QueuedPiece<I>> {
        let lane = self.lanes.get_mut(&lane_id)?;
        let taken = lane.pieces.remove(&piece)?;
        let kind = lane.position.kind();
        let size = lane.position.size();
        lane.tokens -= taken.tokens;
        *self.tokens_by_size.entry((kind, size)).or_default() -= taken.tokens;

        let next_size = lane.pieces.first_key_value().map(|(_, next)| next.size);
        if next_size == Some(size) {
            return Some(taken);
        }

        self.lane_order.leave(lane.position);
        *self.tokens_by_size.entry((kind, size)).or_default() -= lane.tokens;
        match next_size {
            Some(next_size) => {
                lane.position = self.lane_order.enter(lane_id, next_size, kind);
                lane.served_in_turn = 0;
                *self.tokens_by_size.entry((kind, next_size)).or_default() += lane.tokens;
            }
            None => drop(self.lanes.remove(&lane_id)),
        }
        Some(taken)
    }

    /// Ends the turn of a lane if its tokens are used up or a large call is finished. The lane then queues behind
    /// others.
    fn end_turn(&mut self, lane_id: LaneId, served: QueuedPiece<I>, turn_tokens: u64) {
        // A lane that has just queued with another size is behind the others already.
        let Some(lane) = self.lanes.get_mut(&lane_id).filter(|lane| lane.position.size() == served.size) else {
            return;
        };
        lane.served_in_turn += served.tokens;

        let is_call_finished = lane.pieces.first_key_value().is_none_or(|(_, next)| next.call != served.call);
        if served.size != SizeClass::default() && is_call_finished {
            self.lane_order.leave(lane.position);
            lane.position = self.lane_order.enter(lane_id, served.size, lane.position.kind());
            lane.served_in_turn = 0;
        } else if lane.served_in_turn >= turn_tokens {
            lane.position = self.lane_order.end_turn(lane.position);
            lane.served_in_turn = 0;
        }
    }

    /// Returns the tokens of this tenant that are served before the end of a new call with `tokens` on this lane.
    fn tokens_ahead(&self, lane_id: LaneId, tokens: u64, turn_tokens: u64) -> u64 {
        let lane = self.lanes.get(&lane_id).filter(|lane| lane.position.kind() == DeadlineKind::Fixed);
        let size = lane.map_or(SizeClass::from_tokens(tokens, turn_tokens), |lane| lane.position.size());
        let in_lane = lane.map_or(0, |lane| lane.tokens);
        let turn_tokens = turn_tokens.max(1);

        // Each other lane with calls of this size is served as many calls as this one.
        let max_call_tokens = turn_tokens.saturating_mul(size.turns());
        let calls = (in_lane + tokens).div_ceil(max_call_tokens);
        let other_lanes = self.lane_order.count_fixed(size) as u64 - u64::from(in_lane > 0);
        let in_other_lanes =
            self.tokens_by_size.get(&(DeadlineKind::Fixed, size)).copied().unwrap_or_default() - in_lane;
        let of_same_size =
            in_lane + other_lanes.saturating_mul(calls).saturating_mul(max_call_tokens).min(in_other_lanes);

        // In the same time, each lane with small calls and the first call of each other size get as many turns.
        let turns = (of_same_size + tokens).div_ceil(turn_tokens);
        let mut ahead = of_same_size + self.returned.values().sum::<u64>();
        for (other_size, waiting) in self.tokens_of(DeadlineKind::Fixed).filter(|(other_size, _)| *other_size != size) {
            let lanes =
                if other_size == SizeClass::default() { self.lane_order.count_fixed(other_size) as u64 } else { 1 };
            ahead = ahead.saturating_add(lanes.saturating_mul(turns).saturating_mul(turn_tokens).min(waiting));
        }

        // Renewed calls get at most one token for each token of a fixed call.
        let renewed: u64 = self.tokens_of(DeadlineKind::Renewed).map(|(_, waiting)| waiting).sum();
        ahead = ahead.saturating_add(renewed.min(ahead.saturating_add(tokens)));

        ahead.min(self.tokens)
    }

    /// Returns the queued tokens of one kind, by the size that their lane waits with.
    fn tokens_of(&self, kind: DeadlineKind) -> impl Iterator<Item = (SizeClass, u64)> {
        let of_kind = self.tokens_by_size.iter().filter(move |((other_kind, _), _)| *other_kind == kind);
        of_kind.map(|((_, size), tokens)| (*size, *tokens))
    }
}

#[cfg(test)]
mod tests;
