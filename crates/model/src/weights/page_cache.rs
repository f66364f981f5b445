//! Tells whether the reads of a file come from the page cache: such a read never makes its thread wait.
//!
//! The system's own answers are of no use here. Overlays, tmpfs and NFS refuse `RWF_NOWAIT`, and `mincore` reports every
//! page of a file as cached if the user may not write to it.

use std::ffi::c_long;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The number of bytes that were read from a file since a read last had to wait.
#[derive(Default)]
pub(super) struct CacheHits(AtomicUsize);

/// Number of bytes without a wait after which a file counts as cached. Fewer may just have been read ahead.
const MIN_HIT_BYTES: usize = 16 << 20;

impl CacheHits {
    /// Returns true if the latest reads came from the page cache.
    pub(super) fn is_cached(&self) -> bool {
        self.0.load(Relaxed) >= MIN_HIT_BYTES
    }

    /// Runs a read of this many bytes, and counts it.
    pub(super) fn count<T>(&self, bytes: usize, read: impl FnOnce() -> T) -> T {
        let before = thread_waits();
        let result = read();

        if before.is_some() && thread_waits() == before {
            self.0.fetch_add(bytes, Relaxed);
        } else {
            self.0.store(0, Relaxed);
        }
        result
    }
}

/// Returns how often this thread has waited. Losing the core to another thread does not count.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "the standard library has no getrusage")]
fn thread_waits() -> Option<c_long> {
    let mut usage = std::mem::MaybeUninit::uninit();
    // SAFETY: the pointer is valid for writing the whole struct, which is read only after a success
    unsafe { (libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr()) == 0).then(|| usage.assume_init().ru_nvcsw) }
}

#[cfg(not(target_os = "linux"))]
fn thread_waits() -> Option<c_long> {
    None
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_file_counts_as_cached_from_a_long_run_of_reads_without_a_wait_until_the_next_wait() {
        let hits = CacheHits::default();
        hits.count(MIN_HIT_BYTES / 2, || ());
        assert!(!hits.is_cached());

        hits.count(MIN_HIT_BYTES / 2, || ());
        assert!(hits.is_cached());

        hits.count(1, || std::thread::sleep(Duration::from_millis(5)));
        assert!(!hits.is_cached());
    }
}
