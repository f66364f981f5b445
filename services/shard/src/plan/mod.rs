//! Decisions of a replica's leader, as functions over values. No function reads a clock: times are durations since a
//! common start.
//!
//! | type | job |
//! |---|---|
//! | [`Planner`] | selects the pieces of the next step |
//! | [`Credits`] | limits the tokens that each gateway may send |
//! | [`Watchdog`] | detects steps that take too long |
//! | [`DeviceTime`] | divides the time of devices among replicas |
//!
//! Each piece is computed in one step, so its prompt is computed once. Only tokens that the prefix cache does not hold
//! count. A conversation that is longer than a step is computed in parts, beside the whole pieces (`long.rs`).
//!
//! A step that is not full wastes little, because
//! its duration grows with its tokens. A step is filled in this order:
//! 1. urgent pieces
//! 2. pieces that would miss their deadline if they were left out
//! 3. the piece that shares the longest prefix with the step
//! 4. the largest piece
//!
//! The oldest piece is skipped only a few times. Fairness between tenants is decided earlier, by the credits.

mod cache_settings;
mod credits;
mod device_time;
mod long;
mod page_table;
mod prefix_cache;
mod queue;
mod step;
mod watchdog;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use model::{PackedBatch, Packer, Sharing, Span};
use protocol::{CostModel, PrefixChanges, Readout, Tag, Weight};

pub use self::cache_settings::CacheSettings;
pub use self::credits::{CreditGrant, Credits};
pub use self::device_time::{DeviceDemand, DeviceTime};
use self::long::LongQueue;
pub use self::page_table::PoolUsage;
use self::prefix_cache::PrefixCache;
use self::queue::PieceQueue;
use self::step::{StepBuilder, StepSize};
pub use self::watchdog::{StepTimeLimit, StepWork, Watchdog};

/// The id of a gateway's connection. The leader assigns it and never reuses it within an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GatewayId(pub u64);

/// The id of a conversation that is longer than a step. It is never reused within an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LongId(u64);

/// Conversations of one piece that are computed in the same step: the whole piece, or as much of it as fits into a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcceptedPiece {
    /// The gateway that sent the piece.
    pub gateway: GatewayId,
    /// The id that answers refer to.
    pub tag: Tag,
    /// The conversations.
    pub sequences: Vec<TokenSequence>,
    /// The tenant whose pages it uses; None if it does not use the prefix cache.
    pub tenant: Option<Arc<str>>,
    /// The weight of the tenant.
    pub weight: u32,
    /// The conversation, if this is a part of one that is longer than a step.
    pub long_id: Option<LongId>,
    /// True if the piece goes before others.
    pub urgent: bool,
    /// Time after which nobody needs the results.
    pub deadline: Duration,
    /// The `traceparent` of the piece's trace; empty if there is none.
    pub traceparent: Arc<str>,
}

/// A conversation as the ranks compute it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenSequence {
    /// The number of the conversation in the request's item.
    pub conversation: u32,
    /// All token ids of the conversation, after the id of its adapter if it has one.
    pub ids: Arc<[u32]>,
    /// The values to return.
    pub readout: Readout,
    /// Number of tokens that it has in common with the other conversations of its prompt; 0 if unknown.
    pub prompt_tokens: usize,
    /// The positions that its step computes.
    pub positions: Range<usize>,
    /// The key after which the keys of its prefixes are computed, for gateways.
    pub empty_prefix_key: u64,
}

/// Settings for filling steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// Maximum number of tokens in a step, and of sequences.
    pub budget: usize,
    /// Number of the oldest pieces from which the next one is selected.
    pub look_ahead: usize,
    /// Number of steps that may skip the oldest piece. The next step starts with it.
    pub max_skips: u32,
    /// Time that a partial step waits for more pieces after the last arrival. Zero for interactive use.
    pub linger: Duration,
    /// The cost of tokens by their position.
    pub cost: CostModel,
    /// The tokens that are computed once for several sequences.
    pub sharing: Sharing,
}

/// The reason why a sequence is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SequenceError {
    /// The sequence has no tokens, so there is no last token to score.
    #[error("the sequence is empty")]
    Empty,
    /// The sequence does not fit into any step.
    #[error("the sequence has {tokens} tokens, but a step holds at most {budget}")]
    TooLong {
        /// Number of tokens of the sequence.
        tokens: usize,
        /// Maximum number of tokens in a step.
        budget: usize,
    },
    /// The sequence cannot be computed in parts either.
    #[error(
        "the sequence has {tokens} tokens, but the replica accepts at most {max_tokens}: shorten it, or enlarge the \
         prefix cache"
    )]
    TooLongForPool {
        /// Number of tokens of the sequence.
        tokens: usize,
        /// Maximum number of tokens of a conversation.
        max_tokens: usize,
    },
}

/// The queue of an epoch's pieces from all gateways, from which steps are formed.
#[derive(Debug)]
pub struct Planner {
    settings: Settings,
    cache: PrefixCache,
    queue: PieceQueue,
    long: LongQueue,
    /// The arrival number of the oldest piece after the last step.
    oldest: Option<u64>,
    /// Number of steps that have skipped this piece since it became the oldest.
    oldest_skips: u32,
}

// === impl AcceptedPiece ===

impl AcceptedPiece {
    /// Returns its cost if it is a part of a long conversation, and otherwise 0.
    pub fn part_cost(&self, cost: CostModel) -> u64 {
        if self.long_id.is_some() { piece_cost(&self.sequences, cost) } else { 0 }
    }
}

// === impl TokenSequence ===

impl TokenSequence {
    /// Creates a sequence of which all tokens are computed.
    pub fn new(conversation: u32, ids: Arc<[u32]>, readout: Readout) -> Self {
        Self { conversation, positions: 0..model::tokens(&ids), ids, readout, prompt_tokens: 0, empty_prefix_key: 0 }
    }

    /// Returns all its tokens, without the id of an adapter.
    pub fn tokens(&self) -> &[u32] {
        &self.ids[self.ids.len() - model::tokens(&self.ids)..]
    }

    /// Returns true if its step computes its last token.
    pub fn is_finished(&self) -> bool {
        self.positions.end == self.tokens().len()
    }

    /// Returns the labels that its step reads: none before its last token.
    pub fn labels(&self) -> Arc<[u32]> {
        if self.is_finished() { Arc::clone(&self.readout.labels) } else { Arc::default() }
    }

    fn span(&self) -> Span<'_> {
        Span::new(&self.ids, self.positions.clone())
    }
}

// === impl Settings ===

impl Settings {
    /// Returns the default settings for steps of up to `budget` tokens.
    pub const fn new(budget: usize) -> Self {
        Self {
            budget,
            look_ahead: 64,
            max_skips: 4,
            linger: Duration::ZERO,
            cost: CostModel::new(0),
            sharing: Sharing::Prefixes,
        }
    }

    /// Checks that a sequence of this many tokens fits into a step.
    ///
    /// # Errors
    /// [`SequenceError`] if the sequence is empty or too long.
    pub fn check(&self, tokens: usize) -> Result<(), SequenceError> {
        if tokens == 0 {
            return Err(SequenceError::Empty);
        }
        if tokens > self.budget {
            return Err(SequenceError::TooLong { tokens, budget: self.budget });
        }
        Ok(())
    }
}

// === impl Planner ===

impl Planner {
    /// Creates an empty planner without a prefix cache.
    pub fn new(settings: Settings) -> Self {
        Self::with_cache(settings, CacheSettings::default())
    }

    /// Creates an empty planner for ranks with empty pools.
    pub fn with_cache(settings: Settings, cache: CacheSettings) -> Self {
        Self {
            settings,
            cache: PrefixCache::new(cache),
            queue: PieceQueue::new(settings.sharing),
            long: LongQueue::new(&settings),
            oldest: None,
            oldest_skips: 0,
        }
    }

    /// Returns the number of tokens of the longest sequence that can be computed.
    pub fn max_tokens(&self) -> usize {
        self.cache.settings.max_tokens(self.settings.budget)
    }

    /// Checks that a sequence of this many tokens can be computed. Without a tenant it cannot be computed in parts.
    ///
    /// # Errors
    /// [`SequenceError`] if the sequence is empty or too long.
    pub fn check(&self, tokens: usize, has_tenant: bool) -> Result<(), SequenceError> {
        let max_tokens = self.max_tokens();
        match self.settings.check(tokens) {
            Err(SequenceError::TooLong { budget, .. }) if has_tenant && max_tokens > budget => {
                if tokens <= max_tokens {
                    Ok(())
                } else {
                    Err(SequenceError::TooLongForPool { tokens, max_tokens })
                }
            }
            result => result,
        }
    }

    /// Adds a piece whose sequences have been checked. A piece that is larger than a step is split. Returns the expected
    /// cost of its sequences that fit into a step.
    pub fn push(&mut self, mut piece: AcceptedPiece) -> u64 {
        let budget = self.settings.budget;
        let mut whole = Vec::new();
        for mut sequence in std::mem::take(&mut piece.sequences) {
            sequence.positions.start = self.cache.start_of(piece.tenant.as_ref(), &sequence, 0);
            match &piece.tenant {
                Some(tenant) if sequence.tokens().len() > budget => self.long.push(tenant, &piece, sequence),
                _ => whole.push(sequence),
            }
        }
        let cost = piece_cost(&whole, self.settings.cost);

        // each part must also fit into a step if its pages are evicted
        let limits = StepSize::limits(&self.settings, &self.cache);
        let scope = self.cache.settings.scope_of(piece.tenant.as_ref());
        let mut packer = Packer::new(self.settings.sharing);
        let mut part = Vec::new();
        for sequence in whole {
            if !packer.fits(&sequence.ids, budget) {
                let sequences = std::mem::take(&mut part);
                self.queue.push(AcceptedPiece { sequences, ..piece.clone() }, scope.clone(), packer.tokens(), limits);
                packer = Packer::new(self.settings.sharing);
            }
            packer.push(Arc::clone(&sequence.ids));
            part.push(sequence);
        }

        if !part.is_empty() {
            self.queue.push(AcceptedPiece { sequences: part, ..piece }, scope, packer.tokens(), limits);
        }
        cost
    }

    /// Returns true if any part of the piece is in the queue.
    pub fn contains(&self, gateway: GatewayId, tag: Tag) -> bool {
        self.queue.contains(gateway, tag)
            || self.long.pieces().any(|piece| piece.gateway == gateway && piece.tag == tag)
    }

    /// Returns true if parts of a long conversation are still to be planned.
    pub fn contains_long(&self, id: LongId) -> bool {
        self.long.pieces().any(|piece| piece.long_id == Some(id))
    }

    /// Removes a piece that the gateway has withdrawn from the queue.
    pub fn cancel(&mut self, gateway: GatewayId, tag: Tag) {
        self.queue.cancel(gateway, tag);
        self.long.retain(&mut self.cache, |piece| piece.gateway != gateway || piece.tag != tag);
    }

    /// Removes all pieces of a gateway from the queue.
    pub fn disconnect(&mut self, gateway: GatewayId) {
        self.retain(|piece| piece.gateway != gateway);
    }

    /// Removes the long conversations that have not begun, and returns a piece for each.
    pub fn remove_waiting_long(&mut self) -> Vec<AcceptedPiece> {
        self.long.remove_waiting()
    }

    /// Forms the step that starts at `starts_at`; None if the queue is empty. Returns its packed sequences, and the pieces
    /// that they belong to in the same order. Pieces whose deadline has passed by then are dropped. Pieces with a deadline
    /// up to `due` take precedence. The ranks must compute every step that is formed, in order.
    pub fn next_step(&mut self, starts_at: Duration, due: Duration) -> Option<(PackedBatch, Vec<AcceptedPiece>)> {
        self.retain(|piece| piece.deadline > starts_at);
        self.cache.table.begin_step(starts_at);
        let mut step = StepBuilder::new(StepSize::limits(&self.settings, &self.cache), self.settings.sharing);

        let is_starving = self.oldest == self.queue.oldest() && self.oldest_skips >= self.settings.max_skips;
        if is_starving
            && let Some(oldest) = self.oldest
            && let Some(piece) = self.queue.remove(oldest)
        {
            step.push(piece, &mut self.cache);
        }
        if !self.long.is_empty() {
            self.long.fill(&mut step, &mut self.cache, self.queue.tokens());
            self.look_up_queue();
        }
        while let Some(arrival) = self.queue.choose(&step, &self.settings, due) {
            let Some(piece) = self.queue.remove(arrival) else { break };
            step.push(piece, &mut self.cache);
        }

        let oldest = self.queue.oldest();
        self.oldest_skips = if oldest == self.oldest { self.oldest_skips + 1 } else { 1 };
        self.oldest = oldest;

        let step = step.finish(&mut self.cache);
        self.cache.table.end_step();
        self.look_up_queue();

        let (batch, pieces) = step?;
        self.let_parts_earn(&batch, &pieces);
        Some((batch, pieces))
    }

    /// Returns the number of sequences in the queue.
    pub fn len(&self) -> usize {
        self.queue.len() + self.long.pieces().count()
    }

    /// Returns true if the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.queue.oldest().is_none() && self.long.is_empty()
    }

    /// Returns the number of tokens that a single step would compute for the whole queue, long conversations aside.
    pub fn tokens(&self) -> u64 {
        self.queue.tokens()
    }

    /// Returns true if the queue fills a step.
    pub fn is_full(&self) -> bool {
        self.queue.tokens() + self.long.remaining_cost() >= self.settings.budget as u64
    }

    /// Returns the tenants that have long conversations, and their weights.
    pub fn long_tenants(&self) -> impl Iterator<Item = (Arc<str>, u32)> {
        self.long.weights().map(|(tenant, weight)| (Arc::clone(tenant), weight))
    }

    /// Returns the tenants that have enough long conversations for now.
    pub fn busy_tenants(&self) -> BTreeSet<Arc<str>> {
        self.long.busy_tenants()
    }

    /// Returns the use of the pool after the steps so far.
    pub fn pool_usage(&self) -> PoolUsage {
        self.cache.table.usage()
    }

    /// Returns the key of no tokens for the conversations of a piece.
    pub fn empty_prefix_key(&self, tenant: Option<&str>, adapter: &str) -> u64 {
        protocol::empty_prefix_key(if self.cache.settings.shares_pages { None } else { tenant }, adapter)
    }

    /// Returns the changes of the prefix cache that gateways have not been told yet.
    pub fn take_prefix_changes(&mut self) -> PrefixChanges {
        self.cache.table.take_changes()
    }

    fn retain(&mut self, keep: impl Fn(&AcceptedPiece) -> bool) {
        self.queue.retain(&keep);
        self.long.retain(&mut self.cache, keep);
    }

    /// Updates the positions at which the queued sequences resume. Call this after writes to the page table.
    fn look_up_queue(&mut self) {
        if self.cache.settings.pool.pages > 0 {
            self.queue.look_up(&self.cache, StepSize::limits(&self.settings, &self.cache));
        }
    }

    /// Gives long conversations their share for the whole pieces of a step.
    fn let_parts_earn(&mut self, batch: &PackedBatch, pieces: &[AcceptedPiece]) {
        let cost = self.settings.cost;
        let (parts, whole): (Vec<_>, Vec<_>) = pieces.iter().partition(|piece| piece.long_id.is_some());
        let cost_of_parts: u64 = parts.iter().map(|part| part.part_cost(cost)).sum();
        let weights: BTreeMap<_, _> =
            whole.iter().map(|piece| (&piece.tenant, Weight::from_wire(piece.weight).parts())).collect();

        self.long.earn(StepWork::of(batch, cost).cost.saturating_sub(cost_of_parts), weights.values().sum());
    }
}

/// Returns the cost of the computed positions of a piece's sequences, with their prompt counted once.
fn piece_cost(sequences: &[TokenSequence], cost: CostModel) -> u64 {
    let mut of_prompt = 0;
    let mut of_responses = 0;
    for sequence in sequences {
        let Range { start, end } = sequence.positions;
        of_prompt = cost.cost(start..sequence.prompt_tokens.min(end)).max(of_prompt);
        of_responses += cost.cost(start.max(sequence.prompt_tokens)..end);
    }
    of_prompt + of_responses
}

#[cfg(test)]
mod tests;
