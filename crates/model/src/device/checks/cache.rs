//! The prefix tree with which kernels are checked against themselves: one step writes pages and states, and a second
//! step that begins after them must compute the same bits.

use batch::{CacheAccess, CacheWrite, CachedPrefix, PackedBatch};
use protocol::PAGE_TOKENS;

use super::{TestDevice, batch_of_segments};
use crate::device::Memory;
use crate::device::plan::{DevicePlan, PlanAddresses, SplitLimits};
use crate::error::Result;

/// Number of slots for pages, and for states.
pub(super) const SLOTS: usize = 4;
/// The rows of the first step that the second one computes again.
pub(super) const RESUMED_ROWS: std::ops::Range<usize> = 158..198;

/// A plan in a device's memory.
pub(super) struct UploadedPlan {
    pub(super) plan: DevicePlan,
    pub(super) lists: PlanAddresses,
    _memory: Memory,
}

/// Returns the step that writes. Its second page ends two rows after a fork, and before the end of a segment.
pub(super) fn writing_step() -> PackedBatch {
    let mut batch = batch_of_segments(&[(126, None), (30, Some(0)), (22, Some(0)), (1, Some(2)), (19, Some(2))]);
    let write = |slot, last_row| CacheWrite { slot, last_row };
    let second_page_end = RESUMED_ROWS.start - 1;

    batch.cache.page_writes = vec![write(3, PAGE_TOKENS - 1), write(1, second_page_end)];
    batch.cache.state_writes = vec![write(1, PAGE_TOKENS - 1), write(0, second_page_end), write(3, second_page_end)];
    batch
}

/// Returns the step that computes [`RESUMED_ROWS`] after the two pages.
pub(super) fn reading_step() -> PackedBatch {
    let mut batch = batch_of_segments(&[(20, None), (1, Some(0)), (19, Some(0))]);
    batch.segments.iter_mut().for_each(|segment| segment.position += 2 * PAGE_TOKENS);

    let prefix = CachedPrefix { first_row: 0, pages: vec![3, 1], state: Some(3), digest: 0 };
    batch.cache = CacheAccess { prefixes: vec![prefix], ..CacheAccess::default() };
    batch
}

impl TestDevice<'_> {
    /// Plans a step in one part, and copies the plan to the device.
    pub(super) fn upload_plan(&self, batch: &PackedBatch, tile_rows: usize) -> Result<UploadedPlan> {
        let plan = DevicePlan::new(batch, SplitLimits { parts: 1, tile_rows }).with_walks();
        let memory = self.upload(&plan.to_bytes())?;
        Ok(UploadedPlan { lists: plan.addresses(memory.address()), plan, _memory: memory })
    }
}
