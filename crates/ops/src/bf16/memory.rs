//! The memory of blocks.

use std::alloc::{Layout, handle_alloc_error};
use std::ops::{Deref, DerefMut};

use memmap2::MmapMut;
use pulp::bytemuck::{cast_slice, cast_slice_mut};

use super::blocks::{Block, Sums};

pub(super) const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Blocks in huge pages, if the system has them. Small pages make a large matmul a fifth slower.
#[derive(Debug, Default)]
pub(crate) struct Blocks {
    memory: Option<MmapMut>,
    bytes: usize,
}

// === impl Blocks ===

impl Blocks {
    /// Changes the number of blocks. They are zeros after the first call, and undefined after later ones.
    pub(crate) fn resize(&mut self, len: usize) -> &mut [Block] {
        self.bytes = len * size_of::<Block>();
        if self.memory.as_ref().map_or(0, |memory| memory.len()) < self.bytes {
            let layout = Layout::array::<Block>(len).unwrap_or(Layout::new::<Block>());
            self.memory = Some(map_zeros(self.bytes).unwrap_or_else(|_| handle_alloc_error(layout)));
        }
        self
    }

    /// Makes room for sums in place of blocks.
    pub(crate) fn resize_for_sums(&mut self, len: usize) -> &mut [Sums] {
        cast_slice_mut(self.resize(len * size_of::<Sums>() / size_of::<Block>()))
    }
}

impl Deref for Blocks {
    type Target = [Block];

    #[inline(always)]
    fn deref(&self) -> &[Block] {
        self.memory.as_ref().map_or(&[], |memory| cast_slice(&memory[..self.bytes]))
    }
}

impl DerefMut for Blocks {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [Block] {
        self.memory.as_mut().map_or(&mut [], |memory| cast_slice_mut(&mut memory[..self.bytes]))
    }
}

fn map_zeros(bytes: usize) -> std::io::Result<MmapMut> {
    // the last page is huge only if it is nearly full
    let huge_bytes = (bytes + HUGE_PAGE_BYTES / 8) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
    // Linux aligns a length of whole huge pages, and provides only the pages that are written
    let memory = MmapMut::map_anon(if huge_bytes == 0 { bytes } else { bytes.next_multiple_of(HUGE_PAGE_BYTES) })?;
    #[cfg(target_os = "linux")]
    if huge_bytes > 0 {
        // a kernel without huge pages refuses the advice, which only costs speed
        let _ = memory.advise(memmap2::Advice::NoHugePage);
        let _ = memory.advise_range(memmap2::Advice::HugePage, 0, huge_bytes);
    }
    Ok(memory)
}
