//! A queue that is fair by tokens between tenants and finishes the large calls of a tenant one after another. Tokenizer
//! jobs wait in one too, measured in bytes instead of tokens.
//!
//! Between tenants it is start-time fair queueing. The next piece of each tenant has a start time on a virtual clock,
//! in tokens divided by the tenant's weight. The piece with the earliest start goes first. It sets the clock to its
//! start, and delays the tenant's next start by its cost. A tenant that returns starts at the clock, or later if it was
//! served ahead of it: it gains no credit by being away, and loses no debt.
//!
//! Within a tenant, lanes are ordered by [`RequestOrder`]: small calls go between the pieces of a large one, other calls of
//! its size after it. The calls of one lane keep their order, and the lane waits with the size of the first.
//! Pieces that come back from a replica go before all lanes and are not charged again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::num::NonZeroU32;

use protocol::{RequestOrder, RequestPosition, Size};

use crate::{LaneId, TenantId};

/// Virtual time per token at weight 1.
const SCALE: u64 = 1 << 16;

/// The tenant and the lane that a piece is queued for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueKey {
    /// The tenant that is charged.
    pub tenant: TenantId,
    /// The tenant's weight, relative to other tenants.
    pub weight: NonZeroU32,
    /// The lane; lanes of a tenant take turns.
    pub lane: LaneId,
}

/// The queued pieces by tenant. All operations take logarithmic time. `I` identifies a piece; later pieces have larger ids.
#[derive(Debug)]
pub struct FairQueue<I> {
    /// Tokens per turn. A call with at most this many tokens is small.
    turn: u64,
    tenants: HashMap<TenantId, Tenant<I>>,
    /// Tenants with waiting pieces, by the start of their next piece.
    waiting: BTreeSet<(u64, TenantId)>,
    /// Tenants without waiting pieces that were served ahead of the clock, by their next start. They are forgotten when
    /// the clock gets there.
    ahead: BTreeSet<(u64, TenantId)>,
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

#[derive(Debug)]
struct Tenant<I> {
    weight: NonZeroU32,
    start: u64,
    /// True if the tenant came with an empty queue while others waited, and has not been served since.
    behind: bool,
    /// Pieces that were charged before.
    returned: BTreeMap<I, u64>,
    lanes: HashMap<LaneId, Lane<I>>,
    turns: RequestOrder<LaneId>,
    /// Queued tokens by the size that their lane waits with.
    sizes: BTreeMap<Size, u64>,
    tokens: u64,
    pieces: usize,
}

#[derive(Debug)]
struct Lane<I> {
    pieces: BTreeMap<I, QueuedPiece<I>>,
    place: RequestPosition,
    /// Tokens served in this turn.
    spent: u64,
    tokens: u64,
}

#[derive(Debug, Clone, Copy)]
struct QueuedPiece<I> {
    tokens: u64,
    /// The first piece of its call.
    call: I,
    /// The size of its call.
    size: Size,
}

// === impl FairQueue ===

impl<I: Copy + Ord> FairQueue<I> {
    /// Creates an empty queue with `turn` tokens per turn.
    pub fn new(turn: u64) -> Self {
        let (tenants, waiting, ahead) = Default::default();
        Self { turn, tenants, waiting, ahead, clock: 0, tokens: 0, pieces: 0 }
    }

    /// Changes the tokens per turn for calls that are pushed from now on.
    pub(crate) fn set_turn(&mut self, turn: u64) {
        self.turn = turn;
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
    pub(crate) fn by_tenant(&self) -> impl Iterator<Item = (&TenantId, Backlog<I>)> {
        self.waiting.iter().filter_map(|(_, id)| Some((id, self.tenants.get(id)?.backlog())))
    }

    /// Appends the pieces of a call, with their tokens, to their lane. Pieces must be pushed in the order of their ids.
    pub fn push(&mut self, call: &[(I, u64)], share: &QueueKey) {
        let size = Size::of(call.iter().map(|(_, tokens)| tokens).sum(), self.turn);
        self.change(share, |tenant| tenant.push(share.lane, size, call));
    }

    /// Puts a piece that was charged before ahead of the tenant's other pieces.
    pub(crate) fn put_back(&mut self, piece: I, share: &QueueKey, tokens: u64) {
        self.change(share, |tenant| tenant.put_back(piece, tokens));
    }

    /// Removes a piece, wherever it waits.
    pub fn remove(&mut self, piece: I, share: &QueueKey) {
        if self.tenants.contains_key(&share.tenant) {
            self.change(share, |tenant| tenant.remove(share.lane, piece));
        }
    }

    /// Returns true if the next tenant came with an empty queue while others waited, and has not been served since.
    /// Such a tenant is owed service and asks for little.
    pub(crate) fn is_behind(&self) -> bool {
        self.waiting.first().and_then(|(_, id)| self.tenants.get(id)).is_some_and(|tenant| tenant.behind)
    }

    /// Returns the next piece.
    pub fn first(&self) -> Option<I> {
        let (_, id) = self.waiting.first()?;
        self.tenants.get(id)?.first()
    }

    /// Removes and returns the next piece.
    pub fn pop(&mut self) -> Option<I> {
        let (_, id) = self.waiting.first()?.clone();
        self.pop_of(&id)
    }

    /// Returns the next piece of a tenant, whether or not the tenant is next, with the tenant's weight and its waiting
    /// tokens.
    pub(crate) fn next_of(&self, id: &TenantId) -> Option<(I, NonZeroU32, u64)> {
        let tenant = self.tenants.get(id)?;
        Some((tenant.first()?, tenant.weight, tenant.tokens))
    }

    /// Removes and returns the next piece of a tenant, charged as by [`pop`](Self::pop).
    pub(crate) fn pop_of(&mut self, id: &TenantId) -> Option<I> {
        let (start, first) = self.waiting.first()?;
        if first == id {
            self.clock = *start;
        }
        let tenant = self.tenants.get(id)?;
        let share = QueueKey { tenant: id.clone(), weight: tenant.weight, lane: LaneId(0) };
        let (turn, mut popped) = (self.turn, None);
        self.change(&share, |tenant| popped = tenant.pop(turn));
        popped
    }

    /// Returns the tokens served until the last of `tokens` more on this lane is done, these included, if nothing else
    /// arrives.
    pub(crate) fn ahead_of(&self, share: &QueueKey, tokens: u64) -> u64 {
        let own = self.tenants.get(&share.tenant).map_or(0, |tenant| tenant.ahead_of(share.lane, tokens, self.turn));
        self.meanwhile(share, own.saturating_add(tokens))
    }

    /// Returns `own` tokens of a tenant plus the tokens that other tenants are served in the same time.
    pub(crate) fn meanwhile(&self, share: &QueueKey, own: u64) -> u64 {
        let weight = u128::from(share.weight.get());
        let others = self.waiting.iter().filter(|(_, id)| *id != share.tenant);
        let before = others.filter_map(|(_, id)| self.tenants.get(id)).map(|other| {
            let meanwhile = u128::from(own) * u128::from(other.weight.get()) / weight;
            other.tokens.min(u64::try_from(meanwhile).unwrap_or(u64::MAX))
        });
        before.fold(own, u64::saturating_add)
    }

    /// Changes the waiting pieces of a tenant and moves the tenant to its new position.
    fn change(&mut self, share: &QueueKey, how: impl FnOnce(&mut Tenant<I>)) {
        let id = &share.tenant;
        let tenant = self.tenants.entry(id.clone()).or_insert_with(|| Tenant::new(share.weight));
        let place = (tenant.start, id.clone());
        if !self.waiting.remove(&place) {
            self.ahead.remove(&place);
            tenant.behind = !self.waiting.is_empty();
            tenant.start = tenant.start.max(self.clock);
        }
        let before = (tenant.tokens, tenant.pieces);
        tenant.weight = share.weight;
        how(tenant);
        self.tokens = self.tokens - before.0 + tenant.tokens;
        self.pieces = self.pieces - before.1 + tenant.pieces;
        let places = if tenant.pieces > 0 { &mut self.waiting } else { &mut self.ahead };
        places.insert((tenant.start, id.clone()));
        self.forget();
    }

    /// Forgets tenants that have nothing waiting and are not ahead of the clock, or all of them if nothing waits.
    fn forget(&mut self) {
        while let Some((start, id)) = self.ahead.first()
            && (*start <= self.clock || self.waiting.is_empty())
        {
            self.tenants.remove(id);
            self.ahead.pop_first();
        }
    }
}

// === impl Tenant ===

impl<I: Copy + Ord> Tenant<I> {
    fn new(weight: NonZeroU32) -> Self {
        let (returned, lanes, turns, sizes) = Default::default();
        Self { weight, start: 0, behind: false, returned, lanes, turns, sizes, tokens: 0, pieces: 0 }
    }

    fn backlog(&self) -> Backlog<I> {
        let fresh = self.lanes.values().filter_map(|lane| lane.pieces.keys().next());
        let oldest = fresh.chain(self.returned.keys().next()).min().copied();
        Backlog { tokens: self.tokens, pieces: self.pieces, oldest }
    }

    fn push(&mut self, id: LaneId, size: Size, call: &[(I, u64)]) {
        let Some((first, _)) = call.first() else { return };
        let Self { lanes, turns, .. } = self;
        let enter = || Lane { pieces: BTreeMap::new(), place: turns.enter(id, size, false), spent: 0, tokens: 0 };
        let lane = lanes.entry(id).or_insert_with(enter);

        let tokens = call.iter().map(|(_, tokens)| tokens).sum::<u64>();
        let queued = |&(piece, tokens): &(I, u64)| (piece, QueuedPiece { tokens, call: *first, size });
        lane.pieces.extend(call.iter().map(queued));
        lane.tokens += tokens;
        *self.sizes.entry(lane.place.size()).or_default() += tokens;
        self.tokens += tokens;
        self.pieces += call.len();
    }

    fn put_back(&mut self, piece: I, tokens: u64) {
        self.returned.insert(piece, tokens);
        self.tokens += tokens;
        self.pieces += 1;
    }

    fn remove(&mut self, id: LaneId, piece: I) {
        let waiting = match self.returned.remove(&piece) {
            Some(tokens) => Some(tokens),
            None => self.take(id, piece).map(|taken| taken.tokens),
        };
        if let Some(tokens) = waiting {
            self.tokens -= tokens;
            self.pieces -= 1;
        }
    }

    fn first(&self) -> Option<I> {
        if let Some((piece, _)) = self.returned.first_key_value() {
            return Some(*piece);
        }
        let (_, id) = self.turns.first()?;
        self.lanes.get(&id)?.pieces.first_key_value().map(|(piece, _)| *piece)
    }

    /// Removes the next piece and charges for it, unless it was charged before.
    fn pop(&mut self, turn: u64) -> Option<I> {
        let piece = self.first()?;
        self.pieces = self.pieces.checked_sub(1)?;
        self.behind = false;
        if let Some((piece, tokens)) = self.returned.pop_first() {
            self.tokens -= tokens;
            return Some(piece);
        }
        let (_, id) = self.turns.first()?;
        let served = self.take(id, piece)?;
        self.end_turn(id, served, turn);
        self.tokens -= served.tokens;
        let cost = u128::from(served.tokens) * u128::from(SCALE) / u128::from(self.weight.get());
        self.start = self.start.saturating_add(u64::try_from(cost).unwrap_or(u64::MAX).max(1));
        Some(piece)
    }

    /// Removes a piece from its lane. The lane moves to another line if its next call has another size.
    fn take(&mut self, id: LaneId, piece: I) -> Option<QueuedPiece<I>> {
        let lane = self.lanes.get_mut(&id)?;
        let taken = lane.pieces.remove(&piece)?;
        let size = lane.place.size();
        lane.tokens -= taken.tokens;
        *self.sizes.entry(size).or_default() -= taken.tokens;

        let next_size = lane.pieces.first_key_value().map(|(_, next)| next.size);
        if next_size == Some(size) {
            return Some(taken);
        }

        self.turns.leave(lane.place);
        *self.sizes.entry(size).or_default() -= lane.tokens;
        if self.turns.count(size) == 0 {
            self.sizes.remove(&size);
        }
        match next_size {
            Some(next_size) => {
                lane.place = self.turns.enter(id, next_size, false);
                lane.spent = 0;
                *self.sizes.entry(next_size).or_default() += lane.tokens;
            }
            None => drop(self.lanes.remove(&id)),
        }
        Some(taken)
    }

    /// Ends the turn of a lane if its tokens are used up or a large call is finished. The lane then queues behind
    /// others.
    fn end_turn(&mut self, id: LaneId, served: QueuedPiece<I>, turn: u64) {
        // a lane that has moved to another line is at its end already
        let Some(lane) = self.lanes.get_mut(&id).filter(|lane| lane.place.size() == served.size) else { return };
        lane.spent += served.tokens;

        let is_finished = lane.pieces.first_key_value().is_none_or(|(_, next)| next.call != served.call);
        if served.size != Size::default() && is_finished {
            self.turns.leave(lane.place);
            lane.place = self.turns.enter(id, served.size, false);
            lane.spent = 0;
        } else if lane.spent >= turn {
            lane.place = self.turns.pass(lane.place);
            lane.spent = 0;
        }
    }

    /// Returns the tokens of this tenant that are served before the last of `tokens` more on this lane.
    fn ahead_of(&self, id: LaneId, tokens: u64, turn: u64) -> u64 {
        let own = self.lanes.get(&id);
        let size = own.map_or(Size::of(tokens, turn), |lane| lane.place.size());
        let lane = own.map_or(0, |lane| lane.tokens);
        let turn = turn.max(1);

        // each other lane with calls of this size is served this many calls first
        let most = turn.saturating_mul(size.turns());
        let calls = (lane + tokens).div_ceil(most);
        let others = self.turns.count(size) as u64 - u64::from(lane > 0);
        let of_size = self.sizes.get(&size).copied().unwrap_or_default() - lane;
        let in_line = others.saturating_mul(calls).saturating_mul(most).min(of_size);
        let before = lane + in_line;
        // in the same time, each lane with small calls and the first call of each other size get as many turns
        let turns = (before + tokens).div_ceil(turn);
        let meanwhile = self.sizes.iter().filter(|(other, _)| **other != size).map(|(other, waiting)| {
            let count = if *other == Size::default() { self.turns.count(*other) as u64 } else { 1 };
            count.saturating_mul(turns).saturating_mul(turn).min(*waiting)
        });
        let returned: u64 = self.returned.values().sum();
        meanwhile.fold(before + returned, u64::saturating_add).min(self.tokens)
    }
}

#[cfg(test)]
mod tests;
