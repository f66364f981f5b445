//! The instructions that multiply pairs of 16-bit integers and add them to sums of 32 bits. All give the same sums.
#![allow(unsafe_code, reason = "the instructions are not part of the vectors that pulp offers")]

use pulp::Simd;
use pulp::bytemuck::{cast_slice, cast_slice_mut};

use super::tile::{BlockProduct, Columns};

/// Adds a product to its sums, with the fastest instructions that this processor has for the vectors of `simd`.
#[inline(always)]
pub(in crate::ops) fn add_product<S: Simd>(simd: S, product: BlockProduct<'_>) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::is_x86_feature_detected as has;

        // SAFETY: each function is called only if the processor has the features that it enables.
        unsafe {
            if const { S::F32_LANES == 16 } && has!("avx512bw") {
                return if has!("avx512vnni") { avx512_vnni(simd, product) } else { avx512(simd, product) };
            }
            if const { S::F32_LANES == 8 } && has!("avx2") {
                return if has!("avxvnni") { avx2_vnni(simd, product) } else { avx2(simd, product) };
            }
        }
    }
    product.add(simd, portable::<S>);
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
    avx2, "avx2", __m256i, ymm_reg,
    "vpmaddwd {scratch}, {x}, {left_weights}
     vpmaddwd {x}, {x}, {right_weights}
     vpaddd {left}, {left}, {scratch}
     vpaddd {right}, {right}, {x}"
}

with_assembly! {
    avx2_vnni, "avx2,avxvnni", __m256i, ymm_reg,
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
