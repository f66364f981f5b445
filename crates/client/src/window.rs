//! The unanswered items: the order to send them in, their retries, and the room for more. Has no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};
use proto::{Message as _, v1};
use tokio::time::Instant;

/// Unanswered items, by the id under which they are sent.
pub(crate) struct Window<T> {
    items: BTreeMap<u64, Unanswered<T>>,
    /// Items to send, by time.
    due: BTreeSet<(Instant, u64)>,
    bytes: usize,
    max_items: usize,
    max_bytes: usize,
}

/// An item without an answer.
pub(crate) struct Unanswered<T> {
    pub(crate) item: v1::Item,
    /// Token of the caller.
    pub(crate) token: T,
    bytes: usize,
    /// Time to send it at; `None` while it is at a gateway.
    due: Option<Instant>,
    /// Time at which a replica was first missing, and the backoff since then.
    unavailable: Option<(Instant, ExponentialBackoff)>,
}

/// Backoff of an item that no replica could compute.
const RETRY_BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(200))
    .with_max_delay(Duration::from_secs(3))
    .without_max_times();

// === impl Window ===

impl<T> Window<T> {
    /// Creates a window for so many items and bytes. The last item may exceed the bytes.
    pub(crate) fn new(max_items: usize, max_bytes: usize) -> Self {
        Self { items: BTreeMap::new(), due: BTreeSet::new(), bytes: 0, max_items, max_bytes }
    }

    /// Returns true if another item may be added.
    pub(crate) fn has_room(&self) -> bool {
        self.items.len() < self.max_items && self.bytes < self.max_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns true if an item is at a gateway.
    pub(crate) fn has_sent_items(&self) -> bool {
        self.items.len() > self.due.len()
    }

    /// Adds an item, to be sent at once.
    pub(crate) fn admit(&mut self, id: u64, token: T, item: v1::Item, now: Instant) {
        // the verdicts on each conversation are about as large as the rubric, and may have to wait for earlier answers
        let bytes = item.encoded_len() + item.conversations() * item.rubric.len();
        self.bytes += bytes;

        self.due.insert((now, id));
        self.items.insert(id, Unanswered { item, token, bytes, due: Some(now), unavailable: None });
    }

    /// Returns the time at which the next item is to be sent.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|(due, _)| *due)
    }

    /// Takes the next item to send. It counts as sent from now on.
    pub(crate) fn take_next(&mut self) -> Option<v1::ScoreStreamRequest> {
        let (_, id) = self.due.pop_first()?;
        let unanswered = self.items.get_mut(&id)?;
        unanswered.due = None;
        Some(v1::ScoreStreamRequest { id, item: Some(unanswered.item.clone()), options: None })
    }

    /// Removes an answered item. Returns `None` if it was answered before.
    pub(crate) fn remove(&mut self, id: u64) -> Option<Unanswered<T>> {
        let unanswered = self.items.remove(&id)?;
        self.bytes -= unanswered.bytes;
        if let Some(due) = unanswered.due {
            self.due.remove(&(due, id));
        }

        Some(unanswered)
    }

    /// Schedules a retry of an item. Returns false if it is not at a gateway.
    pub(crate) fn resend(&mut self, id: u64, at: Instant) -> bool {
        let Some(unanswered) = self.items.get_mut(&id).filter(|unanswered| unanswered.due.is_none()) else {
            return false;
        };

        unanswered.due = Some(at);
        self.due.insert((at, id));
        true
    }

    /// Schedules retries of all items that are at the lost gateway. Returns their number.
    pub(crate) fn resend_all(&mut self, now: Instant) -> u64 {
        let ids: Vec<u64> = self.items.keys().copied().collect();
        ids.into_iter().filter(|id| self.resend(*id, now)).count() as u64
    }

    /// Returns the time at which to retry an item that no replica could compute. Returns `None` if replicas have been
    /// missing for longer than `timeout`, or if the item is answered.
    pub(crate) fn next_retry(&mut self, id: u64, now: Instant, timeout: Duration) -> Option<Instant> {
        let unanswered = self.items.get_mut(&id)?;
        let (since, backoff) = unanswered.unavailable.get_or_insert_with(|| (now, RETRY_BACKOFF.build()));

        let at = now + backoff.next()?;
        (at <= *since + timeout).then_some(at)
    }

    /// Returns the id of the largest item.
    pub(crate) fn largest(&self) -> Option<u64> {
        self.items.iter().max_by_key(|(_, unanswered)| unanswered.bytes).map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests;
