//! Reservations of requests in the limits of their keys. They are made before the work, and settled when the request
//! ends, also if the client has gone.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dispatch::Time;
use proto::v1::ProblemCode as Code;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::key::KeyId;
use super::limiter::{Cost, KeyLimits, Limit, Now, Standing};
use super::moment::Every;
use super::policy::Key;
use super::shares::{Planner, Shares};
use super::stock::{CapacityRequest, Over, Stock, Then};
use crate::metrics;
use crate::problem::Problem;

/// The usage of all keys.
pub(super) struct Meters {
    start: Instant,
    /// True to count requests beyond a limit, but admit them.
    shadow: bool,
    keys: Mutex<HashMap<KeyId, KeyUsage>>,
    tickets: AtomicU64,
    /// Notified when a request waits for a write to the registry.
    hurry: Notify,
}

struct KeyUsage {
    stock: Stock,
    /// Held by the request that waits for room, so that small requests do not hold up a large one forever.
    line: Arc<tokio::sync::Mutex<()>>,
}

/// The reservation of a request. It is settled when dropped, and only what has a score by then counts as used.
pub(crate) struct Charge(Option<Reservation>);

struct Reservation {
    meters: Arc<Meters>,
    key: Arc<Key>,
    since: Instant,
    cost: Cost,
    scored: Cost,
}

/// The reason why a request is not admitted now.
pub(super) struct Refused {
    pub(super) limit: Limit,
    pub(super) then: Then,
    pub(super) problem: Problem,
}

// === impl Refused ===

impl Refused {
    /// Returns the time until the next attempt, or `None` if the request fails now. Only a request that `waits` stays
    /// for longer than a moment, and none waits for a spent budget that is renewed much later.
    pub(super) fn pause(&self, waits: bool) -> Option<Duration> {
        match self.then {
            Then::Again(after) => Some(after),
            Then::Later(after) => (waits && !(self.limit == Limit::Budget && self.problem.is_far())).then_some(after),
            Then::Never => None,
        }
    }
}

// === impl Meters ===

impl Meters {
    pub(super) fn new(shadow: bool) -> Self {
        let (tickets, hurry) = (AtomicU64::default(), Notify::new());
        Self { start: Instant::now(), shadow, keys: Mutex::default(), tickets, hurry }
    }

    /// Creates a request for room, with a ticket of its own.
    pub(super) fn call(&self, cost: Cost) -> CapacityRequest {
        CapacityRequest { cost, ticket: self.tickets.fetch_add(1, Ordering::Relaxed) }
    }

    /// Reserves the cost of a request.
    pub(super) fn reserve(self: &Arc<Self>, key: &Arc<Key>, call: CapacityRequest) -> Result<Charge, Refused> {
        let limits = key.policy.limits();
        if limits == KeyLimits::default() {
            return Ok(Charge(None));
        }
        let charge = || {
            let (meters, key, scored) = (Arc::clone(self), Arc::clone(key), Cost::default());
            Charge(Some(Reservation { meters, key, since: Instant::now(), cost: call.cost, scored }))
        };
        let Err(over) = self.with(key, |stock, now| stock.reserve(&limits, call, now)) else { return Ok(charge()) };
        if let Then::Again(_) = over.then {
            self.hurry.notify_one();
        }
        match over.then {
            Then::Again(_) if self.shadow => {
                self.with(key, |stock, _| stock.force(call));
                Ok(charge())
            }
            _ if self.shadow => {
                metrics::limited(key.tenant.as_str(), over.limit.word(), false);
                Ok(Charge(None))
            }
            _ => Err(refused(key, call.cost, over)),
        }
    }

    /// Waits until a request needs a write to the registry.
    pub(super) async fn hurried(&self) {
        self.hurry.notified().await;
    }

    /// Returns the state of a key's limits for conversations and for tokens.
    pub(super) fn standing(&self, key: &Key) -> [Option<Standing>; 2] {
        let limits = key.policy.limits();
        match limits == KeyLimits::default() {
            true => [None, None],
            false => self.with(key, |stock, now| stock.standing(&limits, now)),
        }
    }

    /// Returns the lock of the requests that wait for room.
    pub(super) fn line(&self, key: &Key) -> Arc<tokio::sync::Mutex<()>> {
        Arc::clone(&self.tally(&mut self.lock(), key).line)
    }

    /// Applies the registry's entry for a key.
    pub(super) fn apply_update(&self, key: &Key, shares: &Shares, (name, alive): (&str, &BTreeSet<String>)) {
        self.with(key, |stock, now| stock.apply_update(&key.policy.limits(), shares, Planner { name, alive, now }));
    }

    /// Returns the entry that the registry should have for a key.
    pub(super) fn plan(&self, key: &Key, shares: &Shares, (name, alive): (&str, &BTreeSet<String>)) -> Shares {
        self.with(key, |stock, now| stock.plan(&key.policy.limits(), shares, Planner { name, alive, now }))
    }

    /// Continues without the registry, as it does not answer.
    pub(super) fn continue_alone(&self, key: &Key, shares: &Shares, (name, alive): (&str, &BTreeSet<String>)) {
        self.with(key, |stock, now| stock.continue_alone(&key.policy.limits(), shares, Planner { name, alive, now }));
    }

    /// Applies the result of writing the entry of a key.
    pub(super) fn written(&self, key: &Key, is_made: bool) {
        self.with(key, |stock, now| stock.written(&key.policy.limits(), is_made, now));
    }

    /// Returns the entry of a key without this gateway.
    pub(super) fn leave(&self, key: &Key, shares: &Shares, name: &str) -> Shares {
        self.with(key, |stock, now| shares.without(name, stock.spent(), now))
    }

    /// Removes the usage of keys that no longer exist.
    pub(super) fn retain(&self, is_there: impl Fn(&KeyId) -> bool) {
        self.lock().retain(|id, _| is_there(id));
    }

    fn with<T>(&self, key: &Key, work: impl FnOnce(&mut Stock, Now) -> T) -> T {
        let now = self.now();
        work(&mut self.tally(&mut self.lock(), key).stock, now)
    }

    fn tally<'a>(&self, keys: &'a mut HashMap<KeyId, KeyUsage>, key: &Key) -> &'a mut KeyUsage {
        keys.entry(key.id.clone()).or_insert_with(|| KeyUsage { stock: Stock::new(self.now()), line: Arc::default() })
    }

    fn now(&self) -> Now {
        Now::new(Time::new(self.start.elapsed()), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<KeyId, KeyUsage>> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn refused(key: &Key, Cost { conversations, tokens }: Cost, Over { limit, most, then }: Over) -> Refused {
    let every = key.policy.budget.map_or(Every::Day, |budget| budget.every);
    let (id, amount) = (&key.id, limit.amount(most, every));
    let (after, message) = match then {
        Then::Again(after) | Then::Later(after) => {
            (Some(after), format!("the key {id} is limited to {amount}: retry in {:.1} s", after.as_secs_f64()))
        }
        Then::Never => {
            let call = format!("{tokens} tokens in {conversations} conversations at once");
            (None, format!("{call} exceed the limit of {amount} for the key {id}"))
        }
    };
    Refused { limit, then, problem: Problem { retry_after: after, ..Problem::new(Code::Limited, message) } }
}

// === impl Charge ===

impl Charge {
    /// Creates the charge of a request without limits.
    pub(super) fn none() -> Self {
        Self(None)
    }

    /// Settles the charge: only `scored` counts as used.
    pub(crate) fn settle(mut self, scored: Cost) {
        if let Some(open) = &mut self.0 {
            open.scored = scored;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let limits = self.key.policy.limits();
        self.meters.with(&self.key, |stock, now| {
            stock.lasted(self.since.elapsed());
            stock.settle(&limits, self.cost, self.scored, now);
        });
    }
}
