//! The numbers of a weight matrix, in the format of the checkpoint.
//!
//! Numbers of 16 bits are widened to f32 where they are used, a block at a time. The conversion is exact, so the format
//! changes no bit of a result. Weights that a LoRA adapter was merged into are f32: most of them are not exact in 16
//! bits.

use std::ops::Range;

use architecture::Dtype;
use collective::LINE_BYTES;

use super::f16;
use super::prefetch::{CacheLines, Prefetcher};

/// The numbers of a weight matrix.
#[derive(Debug)]
pub enum WeightValues {
    /// Numbers in f32.
    F32(Vec<f32>),
    /// The bits of f16 numbers.
    F16(Vec<u16>),
    /// The bits of bf16 numbers.
    Bf16(Vec<u16>),
}

// === impl WeightValues ===

impl WeightValues {
    /// Creates zeros.
    pub fn zeros(dtype: Dtype, len: usize) -> Self {
        match dtype {
            Dtype::F32 => Self::F32(vec![0.0; len]),
            Dtype::F16 => Self::F16(vec![0; len]),
            Dtype::Bf16 => Self::Bf16(vec![0; len]),
        }
    }

    /// Returns the number of elements before the first one that begins a cache line.
    pub(super) fn align_offset(&self) -> usize {
        match self {
            Self::F32(values) => values.as_ptr().align_offset(LINE_BYTES),
            Self::F16(bits) | Self::Bf16(bits) => bits.as_ptr().align_offset(LINE_BYTES),
        }
    }

    /// Returns a range in f32. `buffer` must have room for it, and holds the result unless the numbers are f32 already.
    pub fn widened<'a>(&'a self, range: Range<usize>, buffer: &'a mut [f32]) -> &'a [f32] {
        if let Self::F32(values) = self {
            return &values[range];
        }
        let buffer = &mut buffer[..range.len()];
        self.widen_into(range.start, buffer);
        buffer
    }

    /// Fills `to` with the numbers from `first` on, in f32.
    #[inline(always)]
    pub(super) fn widen_into(&self, first: usize, to: &mut [f32]) {
        let range = first..first + to.len();
        match self {
            Self::F32(values) => to.copy_from_slice(&values[range]),
            Self::F16(bits) => f16::widen(&bits[range], to),
            Self::Bf16(bits) => widen_bf16(&bits[range], to),
        }
    }

    /// Returns the cache lines that hold a range.
    #[inline(always)]
    pub(super) fn cache_lines(&self, range: Range<usize>) -> CacheLines {
        let (start, element_bytes) = match self {
            Self::F32(values) => (Prefetcher::at(values, range.start), size_of::<f32>()),
            Self::F16(bits) | Self::Bf16(bits) => (Prefetcher::at(bits, range.start), size_of::<u16>()),
        };
        CacheLines { start, count: (range.len() * element_bytes).div_ceil(LINE_BYTES) }
    }
}

/// Converts the bits of bf16 numbers to f32.
#[inline(always)]
pub(super) fn widen_bf16(from: &[u16], to: &mut [f32]) {
    for (to, &bits) in to.iter_mut().zip(from) {
        *to = f32::from_bits(u32::from(bits) << 16);
    }
}
