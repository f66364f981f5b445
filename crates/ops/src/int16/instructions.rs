//! The instructions that multiply 16-bit integers and add them to sums of 32 bits. All give the same sums.
#![allow(unsafe_code, reason = "the instructions are not part of the vectors that pulp offers")]

use pulp::Simd;
use pulp::bytemuck::{cast_slice, cast_slice_mut};

use super::tile::{BlockProduct, Columns};

/// A way to multiply blocks that this processor has.
#[derive(Clone, Copy)]
pub(super) struct Instructions(Kind);

#[derive(Clone, Copy)]
#[expect(dead_code, reason = "each architecture creates only its own")]
enum Kind {
    Portable,
    Avx2,
    Avx2Vnni,
    Avx512,
    Avx512Vnni,
    Winograd,
    I8mm,
}

// === impl Instructions ===

impl Instructions {
    pub(super) const PORTABLE: Self = Self(Kind::Portable);

    /// Returns the special instructions for vectors with a number of lanes, the fastest first.
    pub(super) fn detect(lanes: usize) -> impl Iterator<Item = Self> {
        let present =
            Kind::candidates().into_iter().filter(move |&(_, own_lanes, is_present)| is_present && own_lanes == lanes);
        present.map(|(kind, ..)| Self(kind))
    }

    pub(super) fn name(self) -> &'static str {
        match self.0 {
            Kind::Portable => "portable",
            Kind::Avx2 => "avx2",
            Kind::Avx2Vnni => "avx-vnni",
            Kind::Avx512 => "avx512",
            Kind::Avx512Vnni => "avx512-vnni",
            Kind::Winograd => "avx512-vnni-winograd",
            Kind::I8mm => "i8mm",
        }
    }

    /// Returns true if int16 has been measured to be much faster than f32 with these instructions (docs/bench.md).
    pub(super) fn outruns_f32(self) -> bool {
        matches!(self.0, Kind::Avx2 | Kind::Avx512Vnni | Kind::Winograd)
    }

    pub(super) fn has_winograd(self) -> bool {
        matches!(self.0, Kind::Winograd)
    }

    /// Computes a product.
    #[inline(always)]
    pub(super) fn add<S: Simd>(self, simd: S, product: BlockProduct<'_>) {
        // SAFETY: only `detect` creates special kinds, if the processor has the features that their functions enable.
        match self.0 {
            #[cfg(target_arch = "x86_64")]
            Kind::Avx2 if const { S::F32_LANES == 8 } => unsafe { avx2(simd, product) },
            #[cfg(target_arch = "x86_64")]
            Kind::Avx2Vnni if const { S::F32_LANES == 8 } => unsafe { avx2_vnni(simd, product) },
            #[cfg(target_arch = "x86_64")]
            Kind::Avx512 if const { S::F32_LANES == 16 } => unsafe { avx512(simd, product) },
            #[cfg(target_arch = "x86_64")]
            Kind::Winograd if const { S::F32_LANES == 16 } && !product.x.terms.is_empty() => unsafe {
                avx512_winograd(simd, product);
            },
            #[cfg(target_arch = "x86_64")]
            Kind::Avx512Vnni | Kind::Winograd if const { S::F32_LANES == 16 } => unsafe { avx512_vnni(simd, product) },
            #[cfg(target_arch = "aarch64")]
            Kind::I8mm if const { S::F32_LANES == 4 } => unsafe { super::i8mm::add(simd, product) },
            _ => add_portably(simd, product),
        }
    }
}

// === impl Kind ===

impl Kind {
    /// Returns the kinds of this architecture, each with its number of lanes, and with true if the processor has it.
    fn candidates() -> Vec<(Self, usize, bool)> {
        #[cfg(target_arch = "x86_64")]
        {
            use std::arch::is_x86_feature_detected as has;
            vec![
                (Self::Winograd, 16, has!("avx512bw") && has!("avx512vnni") && is_zen5()),
                (Self::Avx512Vnni, 16, has!("avx512bw") && has!("avx512vnni")),
                (Self::Avx512, 16, has!("avx512bw")),
                (Self::Avx2Vnni, 8, has!("avx2") && has!("fma") && has!("avxvnni")),
                (Self::Avx2, 8, has!("avx2") && has!("fma")),
            ]
        }
        #[cfg(target_arch = "aarch64")]
        return vec![(Self::I8mm, 4, std::arch::is_aarch64_feature_detected!("i8mm"))];
        #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
        Vec::new()
    }
}

/// Returns true for AMD's family 26. It adds four vectors in a cycle and multiplies two, so Winograd's tile gains.
#[cfg(target_arch = "x86_64")]
fn is_zen5() -> bool {
    let vendor = std::arch::x86_64::__cpuid(0);
    let signature = std::arch::x86_64::__cpuid(1).eax;
    let family = ((signature >> 8) & 0xf) + ((signature >> 20) & 0xff);
    cast_slice::<_, u8>(&[vendor.ebx, vendor.edx, vendor.ecx]) == b"AuthenticAMD" && family == 26
}

/// A function of its own, because it is long and used in several places.
#[inline(never)]
fn add_portably<S: Simd>(simd: S, product: BlockProduct<'_>) {
    simd.vectorize(
        #[inline(always)]
        || product.add(simd, portable::<S>),
    );
}

/// The multiply-add for any processor. Only the sums of a block with NaN can wrap, and its scale makes them NaN.
#[inline(always)]
fn portable<S: Simd>(mut sums: Columns<S>, x: S::i32s, weights: Columns<S>) -> Columns<S> {
    let x: i32 = cast_slice(&[x])[0];
    for (sum, &weights) in cast_slice_mut::<_, i32>(&mut sums).iter_mut().zip(cast_slice::<_, i32>(&weights)) {
        let first = i32::from(x as i16) * i32::from(weights as i16);
        let second = (x >> 16) * (weights >> 16);
        *sum = sum.wrapping_add(first).wrapping_add(second);
    }
    sums
}

/// Defines a function that adds a product with a multiply-add in assembly. A tile needs all 16 registers of AVX2, and
/// the assembly keeps the compiler from reordering its products, which would need more.
macro_rules! with_assembly {
    ($name:ident, $features:literal, $vector:ident, $register:ident, $assembly:expr) => {
        #[cfg(target_arch = "x86_64")]
        #[target_feature(enable = $features)]
        #[inline(never)]
        fn $name<S: Simd>(simd: S, product: BlockProduct<'_>) {
            use std::arch::x86_64::$vector;

            use pulp::bytemuck::cast;

            product.add(simd, |sums: Columns<S>, x: S::i32s, weights: Columns<S>| {
                let mut left: $vector = cast(sums[0]);
                let mut right: $vector = cast(sums[1]);
                // SAFETY: the enabled features have the instructions, which use only these registers.
                unsafe {
                    std::arch::asm!(
                        $assembly,
                        left = inout($register) left,
                        right = inout($register) right,
                        x = inout($register) cast::<_, $vector>(x) => _,
                        left_weights = in($register) cast::<_, $vector>(weights[0]),
                        right_weights = in($register) cast::<_, $vector>(weights[1]),
                        scratch = out($register) _,
                        options(nomem, nostack, preserves_flags),
                    );
                }
                [cast(left), cast(right)]
            });
        }
    };
}

with_assembly! {
    avx2, "avx2,fma", __m256i, ymm_reg,
    "vpmaddwd {scratch}, {x}, {left_weights}
     vpmaddwd {x}, {x}, {right_weights}
     vpaddd {left}, {left}, {scratch}
     vpaddd {right}, {right}, {x}"
}

with_assembly! {
    avx2_vnni, "avx2,fma,avxvnni", __m256i, ymm_reg,
    "{{vex}} vpdpwssd {left}, {x}, {left_weights}
     {{vex}} vpdpwssd {right}, {x}, {right_weights} /* {scratch} is not needed */"
}

with_assembly! {
    avx512, "avx512bw", __m512i, zmm_reg,
    "vpmaddwd {scratch}, {x}, {left_weights}
     vpmaddwd {x}, {x}, {right_weights}
     vpaddd {left}, {left}, {scratch}
     vpaddd {right}, {right}, {x}"
}

with_assembly! {
    avx512_vnni, "avx512bw,avx512vnni", __m512i, zmm_reg,
    "vpdpwssd {left}, {x}, {left_weights}
     vpdpwssd {right}, {x}, {right_weights} /* {scratch} is not needed */"
}

/// Adds a product with Winograd's tile. Without the assembly, the compiler loads the weights several times.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512bw,avx512vnni")]
#[inline(never)]
fn avx512_winograd<S: Simd>(simd: S, mut product: BlockProduct<'_>) {
    use std::arch::asm;
    use std::arch::x86_64::{__m512i, _mm512_adds_epu8, _mm512_cmpeq_epu8_mask, _mm512_set1_epi8};

    use pulp::bytemuck::cast;

    let zmm = cast::<S::i32s, __m512i>;
    let add = |a, b| {
        let sums: __m512i;
        // SAFETY: the enabled features have the instruction, which uses only these registers.
        unsafe {
            asm!("vpaddw {}, {}, {}", lateout(zmm_reg) sums, in(zmm_reg) zmm(a), in(zmm_reg) zmm(b), options(nomem));
        }
        cast(sums)
    };
    let dot = |sums, a, b| {
        let mut sums = zmm(sums);
        // SAFETY: as above.
        unsafe {
            asm!("vpdpwssd {}, {}, {}", inout(zmm_reg) sums, in(zmm_reg) zmm(a), in(zmm_reg) zmm(b), options(nomem));
        }
        cast(sums)
    };

    super::winograd::Winograd { simd, add, dot }.add_whole(&mut product, |&rows, &columns| {
        let [rows, columns] = [rows, columns].map(cast::<_, [__m512i; 2]>);
        let saturated = |a, b| u128::from(_mm512_cmpeq_epu8_mask(_mm512_adds_epu8(a, b), _mm512_set1_epi8(-1)));
        saturated(rows[0], columns[0]) | (saturated(rows[1], columns[1]) << 64)
    });
    if product.x.rows > 0 {
        avx512_vnni(simd, product);
    }
}
