//! Converts f16 to f32 with the processor's instruction for it. Other instructions take ten times as many.
//!
//! [`half`] has the instruction in a function that is not inlined. That is sufficient outside of the matmul.
#![allow(unsafe_code, reason = "the instruction is not part of the vectors that pulp offers")]

use half::f16;
use half::slice::{HalfBitsSliceExt, HalfFloatSliceExt};
use pulp::{Simd, WithSimd};

/// Converts the bits of f16 numbers to f32. `to` must have the same length.
pub(super) fn widen(from: &[u16], to: &mut [f32]) {
    from.reinterpret_cast::<f16>().convert_to_f32_slice(to);
}

/// The processor's instruction. A value proves that the processor has it, and AVX2 with fused multiply-adds too.
#[derive(Clone, Copy)]
pub(super) struct F16Instruction(());

// === impl F16Instruction ===

#[cfg(target_arch = "x86_64")]
impl F16Instruction {
    #[inline(always)]
    pub(super) fn detect() -> Option<Self> {
        use std::arch::is_x86_feature_detected as has;
        (has!("f16c") && has!("fma") && has!("avx2")).then_some(Self(()))
    }

    /// Runs `work`, whose calls of [`widen`](Self::widen) are inlined.
    #[inline(always)]
    pub(super) fn vectorize<S: Simd, W: WithSimd>(self, simd: S, work: W) -> W::Output {
        #[target_feature(enable = "avx2,fma,f16c")]
        fn with_avx2<S: Simd, W: WithSimd>(simd: S, work: W) -> W::Output {
            work.with_simd(simd)
        }

        // AVX-512 includes the instruction
        if const { S::F32_LANES > 8 } {
            return simd.vectorize(work);
        }
        // SAFETY: the processor has these instructions.
        unsafe { with_avx2(simd, work) }
    }

    /// Converts the bits of f16 numbers to f32. Their number must be a multiple of eight.
    #[inline(always)]
    pub(super) fn widen(self, from: &[u16], to: &mut [f32]) {
        for (to, &bits) in to.as_chunks_mut().0.iter_mut().zip(from.as_chunks().0) {
            // SAFETY: the processor has the instruction.
            *to = unsafe { widen_eight(bits) };
        }
    }
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx,f16c")]
#[inline]
fn widen_eight(bits: [u16; 8]) -> [f32; 8] {
    use std::arch::x86_64::{__m128i, __m256, _mm256_cvtph_ps};
    use std::mem::transmute;

    // SAFETY: vectors have the layout of arrays. Checked loads and stores would take longer than the conversion in
    // builds with assertions.
    unsafe { transmute::<__m256, [f32; 8]>(_mm256_cvtph_ps(transmute::<[u16; 8], __m128i>(bits))) }
}

#[cfg(not(target_arch = "x86_64"))]
impl F16Instruction {
    pub(super) fn detect() -> Option<Self> {
        None
    }

    pub(super) fn vectorize<S: Simd, W: WithSimd>(self, simd: S, work: W) -> W::Output {
        simd.vectorize(work)
    }

    pub(super) fn widen(self, from: &[u16], to: &mut [f32]) {
        widen(from, to);
    }
}
