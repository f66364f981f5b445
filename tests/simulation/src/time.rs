//! Virtual time, and the queue of events that are scheduled in it.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::time::Duration;

use dispatch::Time;

/// A duration, or a time since the start of the simulation, in microseconds.
pub(crate) type Micros = u64;

/// Events by time. Those of the same time occur in the order in which they were pushed.
pub(crate) struct EventQueue<E> {
    heap: BinaryHeap<Reverse<ScheduledEvent<E>>>,
    pushed: u64,
}

struct ScheduledEvent<E> {
    time: Micros,
    sequence: u64,
    event: E,
}

pub(crate) const SECOND: Micros = 1_000_000;

/// Converts a time to the type of a gateway's core.
pub(crate) fn to_core_time(micros: Micros) -> Time {
    Time::new(Duration::from_micros(micros))
}

// === impl EventQueue ===

impl<E> EventQueue<E> {
    pub(crate) fn new() -> Self {
        Self { heap: BinaryHeap::new(), pushed: 0 }
    }

    pub(crate) fn push(&mut self, time: Micros, event: E) {
        self.pushed += 1;
        self.heap.push(Reverse(ScheduledEvent { time, sequence: self.pushed, event }));
    }

    /// Removes the next event and returns it with its time, if that is before `end`.
    pub(crate) fn pop_before(&mut self, end: Micros) -> Option<(Micros, E)> {
        let Reverse(next) = self.heap.peek()?;
        if next.time >= end {
            return None;
        }
        self.heap.pop().map(|Reverse(next)| (next.time, next.event))
    }
}

// === impl ScheduledEvent ===

impl<E> Ord for ScheduledEvent<E> {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.time, self.sequence).cmp(&(other.time, other.sequence))
    }
}

impl<E> PartialOrd for ScheduledEvent<E> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> PartialEq for ScheduledEvent<E> {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}

impl<E> Eq for ScheduledEvent<E> {}
