//! Reserves memory for requests from a common budget, with a limit for each tenant, connection and stream.
//!
//! - Tenants share the budget by the rule of [`shortfall`].
//! - A connection may hold a quarter and a stream an eighth, but always one message.
//!
//! Requests for memory are served in order, with these exceptions:
//! - A request that exceeds the limit of its stream or connection blocks no other request.
//! - A request that exceeds the limit of its tenant blocks only the later requests of this tenant. Requests of less
//!   than half its size pass it, the smallest first, as long as it would have to wait without them too.
//! - If a tenant holds no memory and the budget has no room for its request, that request blocks the later requests of
//!   all tenants. After [`MAX_BLOCKING_TIME`], tenants that need only a small part of the budget may pass it.
//! - A request for a message that already holds memory comes first, because others may wait for that memory.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound::{Excluded, Unbounded};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use limits::shortfall;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The memory budget. Clones share it.
#[derive(Clone)]
pub struct Ledger {
    budget: usize,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    held: usize,
    tenants: HashMap<Arc<str>, usize>,
    /// A queue for each tenant, so that the thousands of requests of a blocked tenant cost no time.
    waiting: HashMap<Arc<str>, BTreeMap<QueuePosition, Waiter>>,
    /// The same requests, by their tenant and their bytes.
    waiting_by_size: BTreeSet<(Arc<str>, usize, QueuePosition)>,
    next_number: u64,
    is_contended: bool,
}

/// The tenant, connection and stream that a reservation counts for.
#[derive(Clone)]
pub(super) struct Owner {
    pub(super) tenant: Arc<str>,
    connection: HeldBytes,
    stream: HeldBytes,
    /// The [`Waiter::held_by_passers`] of the request that the reservation has passed.
    passers: Option<HeldBytes>,
}

/// Number of bytes that a connection, a stream or the passers of a request hold.
pub(super) type HeldBytes = Arc<AtomicUsize>;

/// The order of requests for memory, across tenants.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct QueuePosition {
    is_new_message: bool,
    number: u64,
}

struct Waiter {
    since: Instant,
    owner: Arc<Owner>,
    /// Number of bytes that the same message already holds.
    held_by_message: usize,
    /// Number of bytes that requests of its tenant hold because they have passed it.
    held_by_passers: HeldBytes,
    bytes: usize,
    grant: oneshot::Sender<Permit>,
}

/// A future that resolves when the memory is reserved.
pub(super) struct PendingPermit {
    ledger: Ledger,
    tenant: Arc<str>,
    position: QueuePosition,
    permit: oneshot::Receiver<Permit>,
}

/// A reservation of memory. Dropping it releases the memory.
pub struct Permit {
    ledger: Ledger,
    owner: Arc<Owner>,
    bytes: usize,
}

/// The limit that a request for memory exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExceededLimit {
    /// The limit of the stream.
    Stream,
    /// The limit of the connection.
    Connection,
    /// The limit of the tenant.
    Tenant,
    /// The budget itself, for a tenant that holds nothing.
    Budget,
}

/// Time for which a request that waits for the budget itself may hold up small tenants.
pub(super) const MAX_BLOCKING_TIME: Duration = Duration::from_secs(5);
/// A small tenant holds at most the budget divided by this.
const SMALL_TENANT_DIVISOR: usize = 64;

// === impl Owner ===

impl Owner {
    /// Creates the owner for a new stream of a connection.
    pub(super) fn new(tenant: Arc<str>, connection: &HeldBytes) -> Arc<Self> {
        Arc::new(Self { tenant, connection: Arc::clone(connection), stream: HeldBytes::default(), passers: None })
    }

    /// Returns the number of bytes that the stream holds.
    pub(super) fn held(&self) -> usize {
        self.stream.load(Ordering::Relaxed)
    }

    fn update_held(&self, update: impl Fn(usize) -> usize) {
        for held in [&self.connection, &self.stream].into_iter().chain(&self.passers) {
            held.store(update(held.load(Ordering::Relaxed)), Ordering::Relaxed);
        }
    }
}

// === impl Ledger ===

impl Ledger {
    /// Creates a budget of this many bytes.
    pub fn new(budget: usize) -> Self {
        Self { budget, state: Arc::default() }
    }

    /// Returns the maximum memory of a single message. It fits when nothing else is reserved.
    pub(super) fn max_message_bytes(&self) -> usize {
        self.budget / 2
    }

    /// Reserves this many bytes, or the maximum of a message if that is less.
    pub(super) fn reserve(&self, owner: &Arc<Owner>, bytes: usize) -> PendingPermit {
        self.reserve_more(owner, 0, bytes)
    }

    /// Reserves memory to which only the limit of a tenant applies.
    pub fn reserve_for_tenant(&self, tenant: &str, bytes: usize) -> impl Future<Output = Option<Permit>> + use<> {
        self.reserve(&Owner::new(tenant.into(), &HeldBytes::default()), bytes)
    }

    /// Reserves more bytes for a message that already holds `held_by_message` bytes. Succeeds at once if nothing else is reserved.
    pub(super) fn reserve_more(&self, owner: &Arc<Owner>, held_by_message: usize, bytes: usize) -> PendingPermit {
        let (grant, permit) = oneshot::channel();
        let bytes = bytes.min(self.max_message_bytes());
        let held_by_passers = HeldBytes::default();
        let waiter =
            Waiter { since: Instant::now(), owner: Arc::clone(owner), held_by_message, held_by_passers, bytes, grant };
        let position = self.state.lock().push(waiter);
        self.settle();
        PendingPermit { ledger: self.clone(), tenant: Arc::clone(&owner.tenant), position, permit }
    }

    /// Returns true if a request for memory waits for more than its own stream.
    pub(super) fn is_contended(&self) -> bool {
        self.state.lock().is_contended
    }

    /// Grants all requests for memory that now fit.
    pub(super) fn settle(&self) {
        // permits are made outside the lock, because dropping one locks again
        let granted = self.state.lock().settle(self.budget);
        for Waiter { grant, owner, bytes, .. } in granted {
            // if the receiver is gone, the permit is dropped and releases its bytes
            let _ = grant.send(Permit { ledger: self.clone(), owner, bytes });
        }
    }
}

// === impl State ===

impl State {
    fn push(&mut self, waiter: Waiter) -> QueuePosition {
        let position = QueuePosition { is_new_message: waiter.held_by_message == 0, number: self.next_number };
        self.next_number += 1;
        self.waiting_by_size.insert((Arc::clone(&waiter.owner.tenant), waiter.bytes, position));
        self.waiting.entry(Arc::clone(&waiter.owner.tenant)).or_default().insert(position, waiter);
        position
    }

    fn remove(&mut self, tenant: &str, position: QueuePosition) -> Option<Waiter> {
        let queue = self.waiting.get_mut(tenant)?;
        let waiter = queue.remove(&position)?;
        if queue.is_empty() {
            self.waiting.remove(tenant);
        }
        self.waiting_by_size.remove(&(Arc::clone(&waiter.owner.tenant), waiter.bytes, position));
        Some(waiter)
    }

    /// Removes the requests that now fit from the queues, in order, and reserves their memory.
    fn settle(&mut self, budget: usize) -> Vec<Waiter> {
        let mut granted = Vec::new();
        let mut is_budget_full = false;
        self.is_contended = false;

        // the next request of each tenant that is not blocked
        let mut candidates = BTreeMap::new();
        for (tenant, queue) in &self.waiting {
            candidates.extend(queue.keys().next().map(|first| (*first, Arc::clone(tenant))));
        }

        while let Some((position, tenant)) = candidates.pop_first() {
            let queue = &self.waiting[&tenant];
            let waiter = &queue[&position];
            let next = queue.range((Excluded(position), Unbounded)).next().map(|(next, _)| *next);
            if is_budget_full && self.held_by(&tenant) + waiter.bytes > budget / SMALL_TENANT_DIVISOR {
                continue;
            }

            let exceeded = self.exceeded_limit(budget, waiter, 0);
            self.is_contended |= exceeded.is_some_and(|limit| limit != ExceededLimit::Stream);
            match exceeded {
                Some(ExceededLimit::Budget) if waiter.since.elapsed() < MAX_BLOCKING_TIME => break,
                Some(ExceededLimit::Budget) => {
                    is_budget_full = true;
                    continue;
                }
                Some(ExceededLimit::Tenant) => {
                    granted.extend(std::iter::from_fn(|| self.grant_passer(budget, &tenant, position)));
                    continue;
                }
                Some(ExceededLimit::Stream | ExceededLimit::Connection) => {}
                None => {
                    if let Some(waiter) = self.remove(&tenant, position) {
                        self.hold(&waiter.owner, waiter.bytes);
                        granted.push(waiter);
                    }
                }
            }
            candidates.extend(next.map(|next| (next, tenant)));
        }
        granted
    }

    /// Removes a small request that may pass the one at `position`, and reserves its memory.
    fn grant_passer(&mut self, budget: usize, tenant: &Arc<str>, position: QueuePosition) -> Option<Waiter> {
        let queue = &self.waiting[tenant];
        let blocked = &queue[&position];
        let passers = Arc::clone(&blocked.held_by_passers);
        // once only its passers keep it out, further ones could starve it
        if self.exceeded_limit(budget, blocked, passers.load(Ordering::Relaxed)) != Some(ExceededLimit::Tenant) {
            return None;
        }

        // the calls of a step have similar sizes, and so keep their order
        let bound = |bytes| (Arc::clone(tenant), bytes, QueuePosition::default());
        for &(_, _, small) in self.waiting_by_size.range(bound(0)..bound(blocked.bytes.div_ceil(2))) {
            match self.exceeded_limit(budget, &queue[&small], 0) {
                Some(ExceededLimit::Stream | ExceededLimit::Connection) => {}
                Some(ExceededLimit::Tenant | ExceededLimit::Budget) => break,
                None => {
                    let mut passer = self.remove(tenant, small)?;
                    Arc::make_mut(&mut passer.owner).passers = Some(passers);
                    self.hold(&passer.owner, passer.bytes);
                    return Some(passer);
                }
            }
        }
        None
    }

    fn held_by(&self, tenant: &str) -> usize {
        self.tenants.get(tenant).copied().unwrap_or_default()
    }

    /// Returns the limit that a request for memory exceeds once its tenant has released some bytes; None if it fits.
    fn exceeded_limit(&self, budget: usize, waiter: &Waiter, released: usize) -> Option<ExceededLimit> {
        let &Waiter { ref owner, held_by_message, bytes, .. } = waiter;
        let exceeds = |held: &HeldBytes, limit: usize| {
            let held = held.load(Ordering::Relaxed);
            held > held_by_message && held + bytes > limit
        };
        let held = self.held.saturating_sub(released);
        let held_by_tenant = self.held_by(&owner.tenant).saturating_sub(released);

        if exceeds(&owner.stream, budget / 8) {
            Some(ExceededLimit::Stream)
        } else if exceeds(&owner.connection, budget / 4) {
            Some(ExceededLimit::Connection)
        } else if held_by_message > 0 && held <= held_by_message
            || shortfall(budget as u64, held as u64, held_by_tenant as u64, bytes as u64) == 0
        {
            None
        } else {
            Some(if held_by_tenant > 0 { ExceededLimit::Tenant } else { ExceededLimit::Budget })
        }
    }

    fn hold(&mut self, owner: &Owner, bytes: usize) {
        self.held += bytes;
        *self.tenants.entry(Arc::clone(&owner.tenant)).or_default() += bytes;
        owner.update_held(|held| held + bytes);
    }

    fn release(&mut self, owner: &Owner, bytes: usize) {
        self.held = self.held.saturating_sub(bytes);
        if let Some(held) = self.tenants.get_mut(&owner.tenant) {
            *held = held.saturating_sub(bytes);
            if *held == 0 {
                self.tenants.remove(&owner.tenant);
            }
        }
        owner.update_held(|held| held.saturating_sub(bytes));
    }
}

// === impl PendingPermit ===

impl Future for PendingPermit {
    /// None only if the budget is gone, which cannot happen while a request waits.
    type Output = Option<Permit>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.permit).poll(context).map(Result::ok)
    }
}

impl Drop for PendingPermit {
    fn drop(&mut self) {
        // a cancelled request may have blocked others
        let cancelled = self.ledger.state.lock().remove(&self.tenant, self.position);
        if cancelled.is_some() {
            self.ledger.settle();
        }
    }
}

// === impl Permit ===

impl Permit {
    /// Reduces the reservation to this many bytes.
    pub fn shrink(&mut self, bytes: usize) {
        drop(self.split(self.bytes.saturating_sub(bytes)));
    }

    /// Adds another reservation of the same owner to this one.
    pub(super) fn join(&mut self, mut other: Self) {
        let bytes = std::mem::take(&mut other.bytes);
        self.bytes += bytes;

        // only one of the two may have passed a request
        let mut state = self.ledger.state.lock();
        state.release(&other.owner, bytes);
        state.hold(&self.owner, bytes);
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Splits this many bytes off into a reservation of their own.
    pub(super) fn split(&mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Self { ledger: self.ledger.clone(), owner: Arc::clone(&self.owner), bytes }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.ledger.state.lock().release(&self.owner, self.bytes);
        self.ledger.settle();
    }
}

#[cfg(test)]
mod tests;
