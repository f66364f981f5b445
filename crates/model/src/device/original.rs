//! Lets the GPUs of a process read each matrix from its file once. The first GPU reads it, and holds the original. The
//! others copy it from there, panel by panel, so they need not load at the same time.
//!
//! A copy passes through the host, because direct copies between GPUs silently fail on some machines with an IOMMU (CUDA
//! C++ Programming Guide, "IOMMU on Linux"). A panel that does not arrive with the file's checksum is read from the file.

use std::collections::HashMap;
use std::sync::Arc;

use rayon::prelude::*;

use super::{DeviceAddress, FillBuffer, Memory};
use crate::error::Result;

/// Copies from the memory of a device, on any thread, and without waiting for its steps.
pub(crate) type MemoryReader = Box<dyn Fn(DeviceAddress, &mut [u8]) -> Result<()> + Send + Sync>;

/// A matrix on the device that has read it from its file.
pub(super) struct Original {
    reader: MemoryReader,
    memory: Arc<Memory>,
    /// The checksums of each panel, by its offset in the matrix.
    checksums: HashMap<usize, Vec<u32>>,
}

/// The source of the panels of one matrix.
pub(super) enum PanelSource<'a> {
    File,
    /// The file, for a matrix that others may copy.
    FileFor(&'a mut Original),
    CopyOf(&'a Original),
}

/// Size of the parts of a panel whose checksums are computed in parallel.
const CHECKSUM_BYTES: usize = 1 << 20;

fn checksums(panel: &[u8]) -> Vec<u32> {
    panel.par_chunks(CHECKSUM_BYTES).map(crc32fast::hash).collect()
}

// === impl Original ===

impl Original {
    pub(super) fn new(reader: MemoryReader, memory: Arc<Memory>) -> Self {
        Self { reader, memory, checksums: HashMap::new() }
    }

    pub(super) fn is_in(&self, memory: &Arc<Memory>) -> bool {
        Arc::ptr_eq(&self.memory, memory)
    }

    /// Copies a panel to the host. Returns true if it is intact.
    fn copy(&self, offset: usize, panel: &mut [u8]) -> bool {
        let Some(expected) = self.checksums.get(&offset) else { return false };
        (self.reader)(self.memory.address() + offset, panel).is_ok() && checksums(panel) == *expected
    }
}

// === impl PanelSource ===

impl PanelSource<'_> {
    /// Fills the panel at an offset in the matrix. `read` reads it from the file.
    pub(super) fn fill(&mut self, offset: usize, panel: &mut [u8], read: FillBuffer<'_>) -> Result<()> {
        if let Self::CopyOf(original) = self
            && original.copy(offset, panel)
        {
            return Ok(());
        }

        read(panel)?;
        if let Self::FileFor(original) = self {
            original.checksums.insert(offset, checksums(panel));
        }
        Ok(())
    }
}
