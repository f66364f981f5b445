//! Runs work that waits for disks or for the network on threads of its own.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// Returns the result of `work` for each item, in order. After an error no further item is begun.
pub(crate) fn try_map<T: Sync, R: Send, E: Send>(
    items: &[T],
    max_threads: usize,
    work: impl Fn(&T) -> Result<R, E> + Sync,
) -> Result<Vec<R>, E> {
    let next = AtomicUsize::new(0);
    let take_items = || {
        let mut results = Vec::new();
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else { return results };
            results.push((index, work(item).inspect_err(|_| next.store(items.len(), Ordering::Relaxed))));
        }
    };

    let mut results = thread::scope(|scope| {
        // This thread works too, so the others need not start.
        let spawn = |_| thread::Builder::new().spawn_scoped(scope, take_items).ok();
        let others: Vec<_> = (1..max_threads.min(items.len())).filter_map(spawn).collect();

        let mut results = take_items();
        for other in others {
            results.extend(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
        results
    });
    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
