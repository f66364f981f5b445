//! Counters of a process on Linux.

/// Returns the number of bytes that a process has read, also from the page cache.
pub(crate) fn read_bytes(pid: u32) -> u64 {
    let counters = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
    counters.split_whitespace().nth(1).unwrap().parse().unwrap()
}
