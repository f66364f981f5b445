//! Gives freed memory back to the system.

/// Returns the free pages of the heap to the system. glibc keeps those of matrices below 32 MiB, so that a process would
/// hold the memory of a small model through each sleep, and take more at each wake.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "the standard library has no malloc_trim")]
pub fn release_freed_memory() {
    // SAFETY: the function takes no pointer, and any thread may call it
    unsafe { libc::malloc_trim(0) };
}

/// Does nothing, because only glibc needs it.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn release_freed_memory() {}
