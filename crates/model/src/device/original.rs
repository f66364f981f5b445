//! Lets the GPUs of a process read each matrix from its file once. The first GPU reads it, and holds the original. The
//! others copy it from there, panel by panel, so they need not load at the same time.
//!
//! A copy passes through the host, because direct copies between GPUs silently fail on some machines with an IOMMU (CUDA
//! C++ Programming Guide, "IOMMU on Linux"). A panel that does not arrive with the file's checksum is read from the file.

use std::collections::HashMap;
use std::sync::Arc;

use super::{DeviceAddress, Memory};
use crate::error::Result;
use crate::weights::device_layout::{PanelChecksum, ReadPanel};

/// Copies from the memory of a device, on any thread, and without waiting for its steps.
pub(crate) type MemoryReader = Box<dyn Fn(DeviceAddress, &mut [u8]) -> Result<()> + Send + Sync>;

/// A matrix on the device that has read it from its file.
pub(super) struct Original {
    reader: MemoryReader,
    memory: Arc<Memory>,
    /// The checksum of each panel, by its offset in the matrix.
    checksums: HashMap<usize, PanelChecksum>,
}

/// The source of the panels of one matrix.
pub(super) enum PanelSource<'a> {
    File,
    /// The file, for a matrix that others may copy.
    FileFor(&'a mut Original),
    CopyOf(&'a Original),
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
        (self.reader)(self.memory.address() + offset, panel).is_ok() && expected.matches(panel)
    }
}

// === impl PanelSource ===

impl PanelSource<'_> {
    /// Fills the panel at an offset in the matrix. `read` reads it from the file.
    pub(super) fn fill(&mut self, offset: usize, panel: &mut [u8], read: ReadPanel<'_>) -> Result<()> {
        if let Self::CopyOf(original) = self
            && original.copy(offset, panel)
        {
            return Ok(());
        }

        let checksum = read(panel)?;
        if let Self::FileFor(original) = self {
            original.checksums.insert(offset, checksum);
        }
        Ok(())
    }
}
