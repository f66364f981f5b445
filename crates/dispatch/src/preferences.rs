//! The waiting pieces that prefer a replica, because it holds their prefix.
//!
//! Such a piece keeps its place in the queue, and gains two things:
//! - Other replicas do not get it until it has waited as long as its prefix would take them.
//! - Its replica may take it ahead of the other pieces of its tenant. Otherwise replicas would take whatever is first in
//!   a long queue, and the cache would fail under overload, when it is needed most.

use std::collections::{BTreeSet, HashMap};

use protocol::PieceId;

use crate::{ReplicaId, TenantId, Time};

/// The preferences of all waiting pieces that have one.
#[derive(Debug, Default)]
pub(crate) struct Preferences {
    pieces: HashMap<PieceId, (TenantId, Preference)>,
    tenants: HashMap<TenantId, TenantPreferences>,
    /// The pieces that still wait for their replica alone, by the end of that wait.
    waits: BTreeSet<(Time, PieceId)>,
}

/// The replica that holds the prefix of a piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Preference {
    pub(crate) replica: ReplicaId,
    /// The time from which any replica may get the piece.
    pub(crate) waits_until: Time,
    /// All tokens of the piece.
    pub(crate) tokens: u64,
    /// Those that the replica has to compute.
    pub(crate) uncached_tokens: u64,
}

#[derive(Debug, Default)]
struct TenantPreferences {
    by_replica: HashMap<ReplicaId, PreferringPieces>,
    /// Uncached tokens that were sent ahead of their turn, and that pieces in turn have not made up for.
    overtaking_tokens: u64,
}

/// The pieces of a tenant that prefer one replica.
#[derive(Debug, Default)]
struct PreferringPieces {
    ids: BTreeSet<PieceId>,
    tokens: u64,
}

/// Number of tokens that may overtake for each token that is sent in turn. So the queue keeps a fifth of the work.
const MAX_OVERTAKING_RATIO: u64 = 4;

// === impl Preferences ===

impl Preferences {
    /// Returns the number of pieces.
    pub(crate) fn len(&self) -> usize {
        self.pieces.len()
    }

    pub(crate) fn insert(&mut self, piece: PieceId, tenant: &TenantId, preference: Preference) {
        let preferring =
            self.tenants.entry(tenant.clone()).or_default().by_replica.entry(preference.replica).or_default();
        preferring.ids.insert(piece);
        preferring.tokens += preference.tokens;

        self.waits.insert((preference.waits_until, piece));
        self.pieces.insert(piece, (tenant.clone(), preference));
    }

    /// Forgets a piece. Returns its tenant if it still waited for its replica, so that other pieces may have waited too.
    pub(crate) fn remove(&mut self, piece: PieceId) -> Option<TenantId> {
        let (tenant, preference) = self.pieces.remove(&piece)?;
        let by_replica = &mut self.tenants.get_mut(&tenant)?.by_replica;
        let preferring = by_replica.get_mut(&preference.replica)?;
        preferring.ids.remove(&piece);
        preferring.tokens -= preference.tokens;

        if preferring.ids.is_empty() {
            by_replica.remove(&preference.replica);
        }
        if by_replica.is_empty() {
            self.tenants.remove(&tenant);
        }
        self.waits.remove(&(preference.waits_until, piece)).then_some(tenant)
    }

    /// Returns true if a waiting piece of the tenant prefers a replica.
    pub(crate) fn has_tenant(&self, tenant: &TenantId) -> bool {
        self.tenants.contains_key(tenant)
    }

    /// Returns the replica that a piece prefers.
    pub(crate) fn replica(&self, piece: PieceId) -> Option<ReplicaId> {
        self.pieces.get(&piece).map(|(_, preference)| preference.replica)
    }

    /// Returns that replica while the piece waits for it alone.
    pub(crate) fn awaited_replica(&self, piece: PieceId) -> Option<ReplicaId> {
        let (_, preference) = self.pieces.get(&piece)?;
        self.waits.contains(&(preference.waits_until, piece)).then_some(preference.replica)
    }

    /// Returns the time at which the next wait ends.
    pub(crate) fn wakes_at(&self) -> Option<Time> {
        self.waits.first().map(|(until, _)| *until)
    }

    /// Ends one wait that is over, and returns the tenant of its piece.
    pub(crate) fn end_wait(&mut self, now: Time) -> Option<TenantId> {
        self.wakes_at().filter(|until| *until <= now)?;
        let (_, piece) = self.waits.pop_first()?;
        self.pieces.get(&piece).map(|(tenant, _)| tenant.clone())
    }

    /// Returns the oldest piece of a tenant that prefers a replica.
    pub(crate) fn first(&self, tenant: &TenantId, replica: ReplicaId) -> Option<PieceId> {
        self.preferring(tenant, replica)?.ids.first().copied()
    }

    /// Returns the tokens of all pieces of a tenant that prefer a replica.
    pub(crate) fn tokens(&self, tenant: &TenantId, replica: ReplicaId) -> u64 {
        self.preferring(tenant, replica).map_or(0, |preferring| preferring.tokens)
    }

    /// Returns true if fewer than `max_tokens` of a tenant's tokens are ahead of their turn.
    pub(crate) fn may_overtake(&self, tenant: &TenantId, max_tokens: u64) -> bool {
        self.tenants.get(tenant).is_some_and(|preferences| preferences.overtaking_tokens < max_tokens)
    }

    /// Records that a piece is sent in place of the first one of its tenant.
    pub(crate) fn record_overtaking(&mut self, piece: PieceId) {
        if let Some((tenant, preference)) = self.pieces.get(&piece)
            && let Some(preferences) = self.tenants.get_mut(tenant)
        {
            preferences.overtaking_tokens += preference.uncached_tokens;
        }
    }

    /// Records that the first piece of a tenant is sent, with this many tokens.
    pub(crate) fn record_in_turn(&mut self, tenant: &TenantId, tokens: u64) {
        if let Some(preferences) = self.tenants.get_mut(tenant) {
            preferences.overtaking_tokens = preferences.overtaking_tokens.saturating_sub(MAX_OVERTAKING_RATIO * tokens);
        }
    }

    fn preferring(&self, tenant: &TenantId, replica: ReplicaId) -> Option<&PreferringPieces> {
        self.tenants.get(tenant)?.by_replica.get(&replica)
    }
}
