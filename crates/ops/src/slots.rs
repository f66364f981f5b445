//! A layer's part of the prefix cache on the CPU: slots of equal size, which hold its pages or its states.

use batch::{CacheAccess, CacheWrite};

/// The slots of one layer. The operating system provides their memory when they are first written.
#[derive(Debug, Default)]
pub struct Slots {
    values: Vec<f32>,
    /// Number of values in a slot.
    slot_len: usize,
}

/// The slots of a layer, and a step's use of them.
pub struct LayerCache<'a> {
    /// The slots of this layer.
    pub slots: &'a mut Slots,
    /// The slots that the step reads and writes.
    pub access: &'a CacheAccess,
}

impl Slots {
    /// Creates a number of slots with `slot_len` values each.
    pub fn new(slots: usize, slot_len: usize) -> Self {
        Self { values: vec![0.0; slots * slot_len], slot_len }
    }

    pub(super) fn get(&self, slot: u32) -> &[f32] {
        &self.values[slot as usize * self.slot_len..][..self.slot_len]
    }

    pub(super) fn get_mut(&mut self, slot: u32) -> &mut [f32] {
        &mut self.values[slot as usize * self.slot_len..][..self.slot_len]
    }

    /// Returns the last row and the slot of each write, so that threads can fill them. The slots must be distinct.
    pub(super) fn for_writes(&mut self, writes: &[CacheWrite]) -> Vec<(usize, &mut [f32])> {
        let mut writes = writes.to_vec();
        writes.sort_unstable_by_key(|write| write.slot);

        let mut slots = self.values.chunks_exact_mut(self.slot_len.max(1));
        let mut next = 0;
        let take = |write: CacheWrite| {
            let slot = slots.nth((write.slot - next) as usize)?;
            next = write.slot + 1;
            Some((write.last_row, slot))
        };
        writes.into_iter().filter_map(take).collect()
    }
}
