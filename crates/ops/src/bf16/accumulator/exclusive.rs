//! Gives the tile registers of a thread to one owner at a time.
//!
//! A thread that waits inside rayon runs other tasks meanwhile. Such a task must neither overwrite nor release the tiles
//! of the task that waits.

use std::cell::Cell;
use std::marker::PhantomData;

/// Registers of which their thread has no second owner.
pub(super) struct Exclusive<T> {
    pub(super) registers: T,
    same_thread: PhantomData<*const ()>,
}

thread_local! {
    static HAS_OWNER: Cell<bool> = const { Cell::new(false) };
}

impl<T> Exclusive<T> {
    /// Configures the registers. Returns None and leaves them as they are, if they have an owner.
    pub(super) fn take(configure: impl FnOnce() -> T) -> Option<Self> {
        if HAS_OWNER.replace(true) {
            return None;
        }
        Some(Self { registers: configure(), same_thread: PhantomData })
    }
}

impl<T> Drop for Exclusive<T> {
    fn drop(&mut self) {
        HAS_OWNER.set(false);
    }
}
