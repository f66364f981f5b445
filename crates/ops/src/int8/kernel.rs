//! Selects the tile that multiplies 8-bit integers. Weights and rows are prepared for that tile when they are rounded.

#[cfg(target_arch = "x86_64")]
use super::vnni::Vnni;
#[cfg(target_arch = "x86_64")]
use crate::dispatch::Vectors;

/// A tile that this processor has. All give the same sums.
#[derive(Clone, Copy)]
pub(super) enum Kernel {
    #[cfg(target_arch = "x86_64")]
    Vnni(Vnni),
    #[cfg(target_arch = "x86_64")]
    Winograd(pulp::x86::V3),
    /// The tile of int16, with widened weights.
    Int16,
}

#[cfg(all(test, target_arch = "x86_64"))]
thread_local! {
    /// True to test the tiles of older processors.
    pub(super) static IGNORES_VNNI: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

impl Kernel {
    /// Returns the fastest tile for the current vectors.
    #[inline(always)]
    pub(super) fn current() -> Self {
        #[cfg(target_arch = "x86_64")]
        {
            let vectors = Vectors::current();
            let vnni = Vnni::detect(vectors);
            #[cfg(test)]
            let vnni = vnni.filter(|_| !IGNORES_VNNI.get());
            if let Some(vnni) = vnni {
                return Self::Vnni(vnni);
            }
            if let Vectors::Avx2(simd) = vectors {
                return Self::Winograd(simd);
            }
        }
        Self::Int16
    }

    /// Returns true if it multiplies bytes, and false if it multiplies numbers of 16 bits.
    #[inline(always)]
    pub(super) fn reads_bytes(self) -> bool {
        #[cfg(target_arch = "x86_64")]
        return matches!(self, Self::Vnni(_));
        #[cfg(not(target_arch = "x86_64"))]
        false
    }
}

/// Returns the name of the instructions with which this processor multiplies in int8.
pub fn int8_instructions() -> &'static str {
    match Kernel::current() {
        #[cfg(target_arch = "x86_64")]
        Kernel::Vnni(vnni) => vnni.name(),
        _ => crate::int16_instructions(),
    }
}
