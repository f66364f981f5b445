//! Conversations that are longer than a step. Each is computed in parts, which pass their keys and values on through
//! pinned pages.
//!
//! - A conversation begins only if the pool can hold all its pages beside those of the others that have begun. So each
//!   one that begins can end. One that has to wait for this is not overtaken by later ones.
//! - The conversations of a tenant run one after another. Tenants take turns by the cost of their parts and their weight.
//! - Parts get the room that whole pieces leave in a step. If there is none, they earn their tenants' share of it.
//!
//! A token costs 1, plus its position times the share of attention. The parts of a step cost at most as much as a step
//! of short conversations, or one page if that is more. A drain finishes the conversations that have begun, and returns
//! the others to their gateways.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use protocol::{CostModel, PAGE_TOKENS, Weight};

use super::cache_settings::STATES_PER_CONVERSATION;
use super::credits::weighted;
use super::page_table::{Need, Pin};
use super::prefix_cache::PrefixCache;
use super::step::{StepBuilder, StepSize};
use super::{AcceptedPiece, LongId, Settings, TokenSequence};

/// The unfinished long conversations.
#[derive(Debug)]
pub(super) struct LongQueue {
    /// Maximum number of tokens in a step, and the maximum cost of its parts.
    budget: u64,
    cost: CostModel,
    /// The tenants that have conversations.
    tenants: BTreeMap<Arc<str>, TenantQueue>,
    /// The highest charge so far. New tenants start from here, so that they overtake nobody.
    virtual_time: u64,
    /// The cost that parts may take from whole pieces; negative if they have taken too much.
    earned: i64,
    last_id: u64,
}

/// The long conversations of a tenant, oldest first. Only the first can have begun.
#[derive(Debug)]
struct TenantQueue {
    conversations: VecDeque<LongConversation>,
    /// The cost of its parts, relative to its weight.
    charged: u64,
}

#[derive(Debug)]
struct LongConversation {
    /// The piece that it came with, without sequences.
    piece: AcceptedPiece,
    /// Its positions are those that are left, as far as the last lookup has shown.
    sequence: TokenSequence,
    /// The pages that the next part follows; None until it has begun.
    pin: Option<Pin>,
}

/// The limits of the next part.
#[derive(Debug)]
struct Allowance {
    cost: u64,
    /// True if the part may have one page, whatever that costs.
    is_page_granted: bool,
    /// True if a conversation waits for the pool, so that no other may begin.
    is_pool_awaited: bool,
}

/// Parts leave at least a step divided by this to the pieces that wait, so that small calls are not delayed.
const RESERVED_DIVISOR: u64 = 4;
/// Maximum cost that parts can save up, in steps.
const MAX_EARNED_STEPS: u64 = 4;
/// Number of conversations at which a tenant is busy, however little is left to compute of them.
const MAX_CONVERSATIONS: usize = 16;

// === impl LongQueue ===

impl LongQueue {
    pub(super) fn new(settings: &Settings) -> Self {
        let budget = settings.budget as u64;
        Self { budget, cost: settings.cost, tenants: BTreeMap::new(), virtual_time: 0, earned: 0, last_id: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tenants.is_empty()
    }

    /// Returns a piece without sequences for each conversation.
    pub(super) fn pieces(&self) -> impl Iterator<Item = &AcceptedPiece> {
        self.tenants.values().flat_map(|queue| &queue.conversations).map(|conversation| &conversation.piece)
    }

    /// Returns the cost of all that is left to compute.
    pub(super) fn remaining_cost(&self) -> u64 {
        self.tenants.values().map(|queue| queue.remaining_cost(self.cost)).sum()
    }

    /// Returns the tenants and their weights.
    pub(super) fn weights(&self) -> impl Iterator<Item = (&Arc<str>, u32)> {
        self.tenants.iter().filter_map(|(tenant, queue)| Some((tenant, queue.conversations.back()?.piece.weight)))
    }

    /// Returns the tenants whose next long conversation would have to wait, and should go to another replica.
    pub(super) fn busy_tenants(&self) -> BTreeSet<Arc<str>> {
        let mut busy = BTreeSet::new();
        for (tenant, queue) in &self.tenants {
            if queue.conversations.len() >= MAX_CONVERSATIONS || queue.remaining_cost(self.cost) >= self.budget {
                busy.insert(Arc::clone(tenant));
            }
        }
        busy
    }

    /// Adds a conversation that the pool can hold. `piece` has no sequences.
    pub(super) fn push(&mut self, tenant: &Arc<str>, piece: &AcceptedPiece, sequence: TokenSequence) {
        self.last_id += 1;
        let piece = AcceptedPiece { long_id: Some(LongId(self.last_id)), ..piece.clone() };

        let new_queue = TenantQueue { conversations: VecDeque::new(), charged: self.virtual_time };
        let queue = self.tenants.entry(Arc::clone(tenant)).or_insert(new_queue);
        queue.conversations.push_back(LongConversation { piece, sequence, pin: None });
    }

    /// Removes conversations by their pieces, and releases their pages.
    pub(super) fn retain(&mut self, cache: &mut PrefixCache, keep: impl Fn(&AcceptedPiece) -> bool) {
        for conversation in self.remove(|conversation| !keep(&conversation.piece)) {
            cache.table.unpin(conversation.pin.unwrap_or_default());
        }
    }

    /// Removes the conversations that have not begun, and returns a piece for each.
    pub(super) fn remove_waiting(&mut self) -> Vec<AcceptedPiece> {
        let waiting = self.remove(|conversation| conversation.pin.is_none()).into_iter();
        waiting.map(|waiting| AcceptedPiece { sequences: vec![waiting.sequence], ..waiting.piece }).collect()
    }

    fn remove(&mut self, is_removed: impl Fn(&LongConversation) -> bool) -> Vec<LongConversation> {
        let mut removed = Vec::new();
        self.tenants.retain(|_, queue| {
            let (leaving, staying): (VecDeque<_>, _) = queue.conversations.drain(..).partition(&is_removed);
            removed.extend(leaving);
            queue.conversations = staying;
            !queue.conversations.is_empty()
        });
        removed
    }

    /// Adds parts to a step, for which whole pieces with `queued_tokens` tokens are waiting.
    pub(super) fn fill(&mut self, step: &mut StepBuilder, cache: &mut PrefixCache, queued_tokens: u64) {
        // Without whole pieces there is nobody to owe or to be owed.
        if queued_tokens == 0 && step.is_empty() {
            self.earned = 0;
        }

        // Parts take the room that whole pieces leave, or what they have earned if that is more.
        let free = (step.room().tokens as u64).saturating_sub(queued_tokens);
        let earned = self.earned.max(0).unsigned_abs().min(self.budget - self.budget / RESERVED_DIVISOR);
        let is_page_granted = earned > 0 || queued_tokens == 0;
        let mut allowance = Allowance { cost: free.max(earned), is_page_granted, is_pool_awaited: false };

        let mut turns: Vec<_> = self.tenants.iter().map(|(tenant, queue)| (queue.turn(), Arc::clone(tenant))).collect();
        turns.sort_unstable();

        let mut spent = 0;
        for (_, tenant) in turns {
            spent += self.fill_for(&tenant, step, cache, &mut allowance);
        }
        self.tenants.retain(|_, queue| !queue.conversations.is_empty());

        // They pay only for the room that whole pieces would have used.
        if queued_tokens > 0 {
            self.earned = self.earned.saturating_sub_unsigned(spent.saturating_sub(free));
        }
    }

    /// Records that a step computes whole pieces with this cost, for tenants with this sum of [`Weight::parts`].
    pub(super) fn earn(&mut self, cost: u64, weight: u64) {
        let own_weight: u64 = self.weights().map(|(_, weight)| Weight::from_wire(weight).parts()).sum();
        let share = cost.saturating_mul(own_weight).div_ceil(weight.max(1));
        let max_earned = if self.is_empty() { 0 } else { MAX_EARNED_STEPS * self.budget };
        self.earned = self.earned.saturating_add_unsigned(share).min(max_earned as i64);
    }

    /// Adds the next parts of a tenant to a step, and returns their cost.
    fn fill_for(
        &mut self,
        tenant: &Arc<str>,
        step: &mut StepBuilder,
        cache: &mut PrefixCache,
        allowance: &mut Allowance,
    ) -> u64 {
        let mut spent = 0;
        loop {
            let can_begin = !allowance.is_pool_awaited && self.has_pool_room_for(tenant, cache);
            let Some(queue) = self.tenants.get_mut(tenant) else { return spent };
            let Some(conversation) = queue.conversations.front_mut() else { return spent };

            let part = conversation.next_part(cache, step.room(), allowance, self.cost);
            // A conversation that ends in its first part pins nothing.
            let needs_pool = conversation.pin.is_none() && part.as_ref().is_none_or(|part| !part.is_finished());
            if needs_pool && !can_begin {
                allowance.is_pool_awaited = true;
                return spent;
            }
            let Some(part) = part else { return spent };
            let Some(part) = conversation.add_part(tenant, part, step, cache) else {
                return spent;
            };

            let cost = self.cost.cost(part.positions.clone());
            spent += cost;
            allowance.cost = allowance.cost.saturating_sub(cost);
            allowance.is_page_granted = false;
            queue.charged = queue.charged.saturating_add(weighted(cost, conversation.piece.weight).max(1));
            self.virtual_time = self.virtual_time.max(queue.charged);

            if !part.is_finished() {
                return spent;
            }
            queue.conversations.pop_front();
        }
    }

    /// Returns true if the pool holds the first conversation of a tenant beside those of others that have begun.
    fn has_pool_room_for(&self, tenant: &str, cache: &PrefixCache) -> bool {
        let firsts = self.tenants.iter().filter_map(|(name, queue)| Some((name, queue.conversations.front()?)));
        let running = firsts.filter(|(name, first)| ***name == *tenant || first.pin.is_some());
        let pages: Vec<usize> = running.map(|(_, first)| first.sequence.tokens().len() / PAGE_TOKENS).collect();

        // each one pins a state, and they take turns in writing the next
        let settings = &cache.settings;
        let has_states = !settings.has_states || pages.len() + STATES_PER_CONVERSATION - 1 <= settings.pool.states;
        has_states && pages.iter().sum::<usize>() <= settings.pool.pages
    }
}

// === impl TenantQueue ===

impl TenantQueue {
    /// Returns its place among the tenants: the lowest charge goes first, and then the oldest conversation.
    fn turn(&self) -> (u64, Option<LongId>) {
        (self.charged, self.conversations.front().and_then(|first| first.piece.long_id))
    }

    fn remaining_cost(&self, cost: CostModel) -> u64 {
        self.conversations.iter().map(|conversation| cost.cost(conversation.sequence.positions.clone())).sum()
    }
}

// === impl LongConversation ===

impl LongConversation {
    /// Returns the number of tokens that earlier parts have computed or skipped.
    fn done(&self) -> usize {
        self.pin.as_ref().map_or(0, Pin::tokens)
    }

    /// Returns the largest part that is allowed. It ends with a page or with the conversation.
    fn next_part(
        &mut self,
        cache: &PrefixCache,
        room: StepSize,
        allowance: &Allowance,
        cost: CostModel,
    ) -> Option<TokenSequence> {
        let start = cache.start_of(self.piece.tenant.as_ref(), &self.sequence, self.done());
        let length = self.sequence.tokens().len();
        self.sequence.positions = start..length;

        let mut allowed_end = None;
        for end in (start + PAGE_TOKENS..length).step_by(PAGE_TOKENS).chain([length]) {
            let size = StepSize { tokens: end - start, sequences: 1, listed_pages: start / PAGE_TOKENS };
            let is_granted = allowance.is_page_granted && size.tokens <= PAGE_TOKENS;
            let is_affordable = is_granted || cost.cost(start..end) <= allowance.cost;
            if !size.fits_into(room) || !is_affordable {
                break;
            }
            allowed_end = Some(end);
        }
        Some(TokenSequence { positions: start..allowed_end?, ..self.sequence.clone() })
    }

    /// Adds a part to a step, and returns it. It is shortened or left out if the step itself uses the slots for it.
    fn add_part(
        &mut self,
        tenant: &Arc<str>,
        mut part: TokenSequence,
        step: &mut StepBuilder,
        cache: &mut PrefixCache,
    ) -> Option<TokenSequence> {
        let mut slots = cache.read(tenant, &part, self.done());

        if part.is_finished() {
            cache.table.unpin(self.pin.take().unwrap_or_default());
        } else {
            // if the part skips ahead, this frees the state that was pinned
            self.move_pin(&slots.pages, cache);
            if cache.table.has_room_for_state() {
                cache.write(tenant, &part, &mut slots, Need::Required);
                self.move_pin(&slots.pages, cache);
            }
            part.positions.end = self.done();
            self.sequence.positions.start = self.done();
        }

        if part.positions.is_empty() {
            return None;
        }
        step.push_with_slots(AcceptedPiece { sequences: vec![part.clone()], ..self.piece.clone() }, vec![slots], cache);
        Some(part)
    }

    fn move_pin(&mut self, pages: &[u32], cache: &mut PrefixCache) {
        let previous = self.pin.replace(cache.table.pin(pages));
        cache.table.unpin(previous.unwrap_or_default());
    }
}
