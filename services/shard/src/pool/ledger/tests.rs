//! Tests the division of a memory between pools and loads, with a gauge that the test sets.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::FutureExt as _;
use model::{CacheWrite, PageBytes};

use super::*;

const GIB: usize = 1 << 30;
/// A page takes 1 GiB, and 1,024 of them are useful.
const SIZER: PoolSizer = PoolSizer { bytes: PageBytes { page: GIB, state: 0 }, max_positions: 8192, is_causal: true };
const GPU: MemoryPlace = MemoryPlace::Gpu(0);

/// A memory of which some GiB are used.
#[derive(Clone)]
struct FakeMemory {
    total: usize,
    used: Arc<AtomicUsize>,
}

/// The workers of a process in one memory. All sizes are in GiB.
struct Process {
    place: MemoryPlace,
    memory: FakeMemory,
    options: PrefixCacheOptions,
}

impl MemoryGauge for FakeMemory {
    fn measure(&self, _: MemoryPlace) -> Option<FreeMemory> {
        let used = self.used.load(Ordering::SeqCst);
        Some(FreeMemory { bytes: (self.total - used) * GIB, is_in_use: used > 0 })
    }
}

impl Process {
    fn new(place: MemoryPlace, total: usize, size: PrefixCacheSize) -> Self {
        let memory = FakeMemory { total, used: Arc::default() };
        let ledger = Arc::new(PoolLedger::new(memory.clone()));
        Self {
            place,
            memory,
            options: PrefixCacheOptions { size, shares_pages: false, expects_neighbor: false, ledger },
        }
    }

    fn open(&self, replica: &str, weights: usize) -> PoolAccount {
        let demand = MemoryDemand { place: self.place, ranks: 1, load_bytes: weights * GIB, headroom_bytes: 0 };
        self.options.open_account(replica.to_owned(), vec![demand], SIZER)
    }

    fn allocate(&self, size: usize) {
        assert!(self.memory.used.fetch_add(size, Ordering::SeqCst) + size <= self.memory.total, "out of memory");
    }

    fn free(&self, size: usize) {
        self.memory.used.fetch_sub(size, Ordering::SeqCst);
    }

    /// Replaces a pool of which `resident` pages take memory, and returns the new number of pages.
    fn replan(&self, account: &PoolAccount, resident: usize) -> usize {
        let pages = account.reserve().pages;
        self.free(resident);
        if self.place == GPU {
            self.allocate(pages);
        }
        account.confirm();
        pages
    }

    /// Loads weights that need not wait, and returns their account with the pages of their pool.
    fn load(&self, replica: &str, weights: usize) -> (PoolAccount, usize) {
        let account = self.open(replica, weights);
        assert!(is_ready(account.make_room()));
        self.allocate(weights);
        assert!(is_ready(account.finish_load()));
        let pages = self.replan(&account, 0);
        (account, pages)
    }
}

fn is_ready(future: impl Future<Output = ()>) -> bool {
    future.now_or_never().is_some()
}

#[tokio::test]
async fn an_automatic_pool_takes_a_part_of_what_the_weights_leave() {
    let pages = |place, total| Process::new(place, total, PrefixCacheSize::Auto).load("a", 20).1;
    assert_eq!([pages(GPU, 80), pages(MemoryPlace::Machine, 80), pages(GPU, 21), pages(GPU, 9000)], [20, 15, 0, 1024]);

    let beside_trainer = Process::new(GPU, 90, PrefixCacheSize::Auto);
    beside_trainer.allocate(10);
    assert_eq!(beside_trainer.load("a", 20).1, 3);

    let mut before_trainer = Process::new(GPU, 80, PrefixCacheSize::Auto);
    before_trainer.options.expects_neighbor = true;
    assert_eq!(before_trainer.load("a", 20).1, 3);
}

#[tokio::test]
async fn models_that_load_together_divide_what_all_of_them_leave() {
    let process = Process::new(GPU, 80, PrefixCacheSize::Auto);
    let small = process.open("small", 2);
    let large = process.open("large", 54);

    process.allocate(2);
    let mut waiting = pin!(small.finish_load());
    assert!(!is_ready(&mut waiting));

    process.allocate(54);
    assert!(is_ready(large.finish_load()) && is_ready(waiting));
    assert_eq!([process.replan(&small, 0), process.replan(&large, 0)], [4, 4]);
    assert!(!is_ready(small.outdated()) && !is_ready(large.outdated()));
}

#[tokio::test]
async fn a_pool_is_recalled_only_for_a_load_that_needs_it_and_returns_afterwards() {
    let process = Process::new(GPU, 80, PrefixCacheSize::Auto);
    let (old, pages) = process.load("a", 35);
    assert_eq!(pages, 15);

    // one fits beside the pool, and the other does not fit without it either
    for weights in [29, 46] {
        assert!(is_ready(process.open("a", weights).make_room()) && !is_ready(old.outdated()));
    }

    let new = process.open("a", 35);
    {
        let mut waiting = pin!(new.make_room());
        assert!(!is_ready(&mut waiting) && is_ready(old.outdated()));
        assert_eq!(process.replan(&old, pages), 0);
        assert!(is_ready(waiting) && !is_ready(old.outdated()));
    }

    process.allocate(35);
    assert!(is_ready(new.finish_load()) && is_ready(old.outdated()));
    assert_eq!([process.replan(&new, 0), process.replan(&old, 0)], [3, 3]);
    assert!(!is_ready(new.outdated()));

    process.free(35 + 3);
    drop(old);
    assert!(is_ready(new.outdated()));
    assert_eq!(process.replan(&new, 3), 15);
}

#[tokio::test]
async fn pages_of_a_cpu_that_were_never_written_are_not_given_to_others() {
    let process = Process::new(MemoryPlace::Machine, 100, PrefixCacheSize::Bytes(50 * GIB));
    let (first, _) = process.load("a", 20);

    let writes = [0, 1, 1, 2].map(|slot| CacheWrite { slot, last_row: 63 });
    first.record_writes(&CacheAccess::new(Vec::new(), writes.into(), Vec::new()));
    process.allocate(3);
    assert_eq!(process.options.ledger.free_without_pools(MemoryPlace::Machine), Some(80 * GIB));

    assert_eq!(process.load("b", 20).1, 10);
    assert!(!is_ready(process.open("b", 31).make_room()));
}

#[tokio::test]
async fn a_new_version_does_not_take_all_of_a_pool_that_it_has_recalled() {
    let process = Process::new(GPU, 80, PrefixCacheSize::Bytes(50 * GIB));
    let (served, pages) = process.load("a", 20);
    assert_eq!(pages, 50);

    let new = process.open("a", 20);
    assert!(!is_ready(new.make_room()));
    assert_eq!(process.replan(&served, pages), 0);
    process.allocate(20);
    assert!(is_ready(new.finish_load()));

    assert_eq!(process.replan(&new, 0), 20);
    assert!(is_ready(served.outdated()));
    assert_eq!(process.replan(&served, 0), 20);
}

#[tokio::test]
async fn ranks_that_cannot_have_a_pool_do_not_try_again() {
    let process = Process::new(GPU, 80, PrefixCacheSize::Auto);
    let (account, pages) = process.load("a", 20);
    process.free(pages);
    account.renounce();
    assert!(!is_ready(account.outdated()));
}
