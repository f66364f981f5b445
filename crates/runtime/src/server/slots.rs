//! Connection slots: a limited number, each with a deadline while its connection is idle.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The slots of a port. Clones share them.
#[derive(Clone)]
pub(super) struct ConnectionSlots {
    max_slots: usize,
    shared: Arc<SharedSlots>,
}

#[derive(Default)]
struct SharedSlots {
    state: Mutex<State>,
    /// Notified when a slot is freed or a connection becomes idle.
    changed: Notify,
}

#[derive(Default)]
struct State {
    in_use: usize,
    next_number: u64,
    /// The slots of idle connections, ordered by deadline.
    idle: BTreeMap<(Instant, u64), CancellationToken>,
}

/// The slot of a connection. Dropping it frees the slot.
pub(super) struct ConnectionSlot {
    slots: ConnectionSlots,
    number: u64,
    closed: CancellationToken,
    slot_state: Mutex<SlotState>,
}

struct SlotState {
    requests: usize,
    /// The deadline, unless a request comes before.
    deadline: Instant,
    /// True if the next byte starts a new request.
    is_between_requests: bool,
}

/// An open request of a connection. Dropping it restarts the idle timeout.
pub(super) struct OpenRequest {
    slot: Arc<ConnectionSlot>,
    idle: Duration,
}

// === impl ConnectionSlots ===

impl ConnectionSlots {
    pub(super) fn new(max_slots: NonZeroUsize) -> Self {
        Self { max_slots: max_slots.get(), shared: Arc::default() }
    }

    /// Takes a slot with a deadline after `timeout`. If all are taken, the idle connection with the earliest deadline is
    /// closed.
    pub(super) fn take(&self, timeout: Duration) -> ConnectionSlot {
        if self.is_full() {
            self.close_idle(1);
        }

        let closed = CancellationToken::new();
        let deadline = Instant::now() + timeout;

        let mut state = self.lock();
        let number = state.next_number;
        state.next_number += 1;
        state.in_use += 1;
        state.idle.insert((deadline, number), closed.clone());

        let slot_state = Mutex::new(SlotState { requests: 0, deadline, is_between_requests: false });
        ConnectionSlot { slots: self.clone(), number, closed, slot_state }
    }

    /// Returns true if no slot is free.
    pub(super) fn is_full(&self) -> bool {
        self.lock().in_use >= self.max_slots
    }

    /// Waits until a slot is freed or a connection becomes idle.
    pub(super) async fn changed(&self) {
        self.shared.changed.notified().await;
    }

    /// Closes all connections whose deadline has passed.
    pub(super) fn sweep(&self) {
        let now = Instant::now();
        let mut state = self.lock();
        while let Some(earliest) = state.idle.first_entry().filter(|earliest| earliest.key().0 <= now) {
            earliest.remove().cancel();
        }
    }

    /// Closes this many idle connections, those with the earliest deadlines first.
    pub(super) fn close_idle(&self, count: usize) {
        let mut state = self.lock();
        for _ in 0..count {
            let Some((_, closed)) = state.idle.pop_first() else { break };
            closed.cancel();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === impl ConnectionSlot ===

impl ConnectionSlot {
    /// Waits until the deadline has passed or the slot is needed for another connection.
    pub(super) async fn expired(&self) {
        self.closed.cancelled().await;
    }

    /// Returns true if a request is open.
    pub(super) fn has_requests(&self) -> bool {
        self.lock().requests > 0
    }

    /// Sets the deadline for the next event.
    pub(super) fn set_timeout(&self, timeout: Duration) {
        self.set_deadline(&mut self.lock(), timeout);
    }

    /// Records received bytes. If they start a request, its head must arrive within `head`.
    pub(super) fn start_head(&self, head: Duration) {
        let mut slot_state = self.lock();
        if std::mem::take(&mut slot_state.is_between_requests) {
            self.set_deadline(&mut slot_state, head);
        }
    }

    /// Records that the client uses HTTP/2. Its request heads are interleaved and have no time limit of their own, so
    /// the idle timeout applies.
    pub(super) fn start_http2(&self, idle: Duration) {
        let mut slot_state = self.lock();
        if !std::mem::replace(&mut slot_state.is_between_requests, true) {
            self.set_deadline(&mut slot_state, idle);
        }
    }

    /// Records a new request.
    pub(super) fn start_request(self: &Arc<Self>, idle: Duration) -> OpenRequest {
        let mut slot_state = self.lock();
        if slot_state.requests == 0 {
            self.slots.lock().idle.remove(&(slot_state.deadline, self.number));
        }
        slot_state.requests += 1;
        OpenRequest { slot: Arc::clone(self), idle }
    }

    /// Moves the deadline, unless a request is open.
    fn set_deadline(&self, slot_state: &mut SlotState, timeout: Duration) {
        if slot_state.requests > 0 {
            return;
        }

        let mut state = self.slots.lock();
        state.idle.remove(&(slot_state.deadline, self.number));
        slot_state.deadline = Instant::now() + timeout;
        if !self.closed.is_cancelled() {
            state.idle.insert((slot_state.deadline, self.number), self.closed.clone());
        }
    }

    fn lock(&self) -> MutexGuard<'_, SlotState> {
        self.slot_state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let deadline = self.lock().deadline;
        let mut state = self.slots.lock();
        state.in_use -= 1;
        state.idle.remove(&(deadline, self.number));
        drop(state);
        self.slots.shared.changed.notify_one();
    }
}

// === impl OpenRequest ===

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut slot_state = self.slot.lock();
        slot_state.requests -= 1;
        slot_state.is_between_requests = true;
        self.slot.set_deadline(&mut slot_state, self.idle);

        // the connection may be closed for a new one now
        self.slot.slots.shared.changed.notify_one();
    }
}
