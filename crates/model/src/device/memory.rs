//! Memory of a device: addresses for kernels, and owned allocations.

use std::ops::Add;

/// An address in a device's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct DeviceAddress(pub(crate) u64);

/// A range of a device's memory that is freed when dropped.
pub(crate) struct Memory {
    address: DeviceAddress,
    bytes: usize,
    /// Frees the memory when dropped.
    _owner: Box<dyn Send + Sync>,
}

/// A row-major matrix in a device's memory. It may be some columns of a wider matrix.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MatrixView {
    /// Address of the first element.
    pub(crate) address: DeviceAddress,
    /// Distance between two rows, in elements.
    pub(crate) stride: usize,
    pub(crate) element_bytes: usize,
}

// === impl DeviceAddress ===

impl DeviceAddress {
    /// Tells a kernel that an optional argument is absent.
    pub(crate) const NONE: Self = Self(0);
}

impl Add<usize> for DeviceAddress {
    type Output = Self;

    /// Returns the address that is `bytes` bytes further.
    fn add(self, bytes: usize) -> Self {
        Self(self.0 + bytes as u64)
    }
}

// === impl MatrixView ===

impl MatrixView {
    /// Returns the address of a row.
    pub(crate) fn row(self, row: usize) -> DeviceAddress {
        self.address + row * self.stride * self.element_bytes
    }

    /// Returns the matrix without its first `count` columns.
    pub(crate) fn skip_columns(self, count: usize) -> Self {
        Self { address: self.address + count * self.element_bytes, ..self }
    }
}

// === impl Memory ===

impl Memory {
    pub(crate) fn new(address: DeviceAddress, bytes: usize, owner: Box<dyn Send + Sync>) -> Self {
        Self { address, bytes, _owner: owner }
    }

    pub(crate) fn address(&self) -> DeviceAddress {
        self.address
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}
