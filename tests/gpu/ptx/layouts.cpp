// Evaluates NVIDIA's own description of the layouts: the traits in CuTe, from the package nvidia-cutlass. Nothing here
// comes from the kernels' machine_host.h, so that a misreading of the manual cannot be in both.
#include "layouts.h"

// the other headers of CuTe need this one first
#include <cute/tensor.hpp>

#include <cute/atom/copy_traits_sm75.hpp>
#include <cute/atom/mma_traits_sm75.hpp>
#include <cute/atom/mma_traits_sm80.hpp>

namespace ptx {
namespace {

using Bf16Mma = cute::MMA_Traits<cute::SM80_16x8x16_F32BF16BF16F32_TN>;
using F16Mma = cute::MMA_Traits<cute::SM80_16x8x16_F32F16F16F32_TN>;
using TuringMma = cute::MMA_Traits<cute::SM75_16x8x8_F32F16F16F32_TN>;
static_assert(std::is_same_v<TuringMma::CLayout, F16Mma::CLayout>);
static_assert(std::is_same_v<Bf16Mma::ALayout, F16Mma::ALayout>);
static_assert(std::is_same_v<Bf16Mma::BLayout, F16Mma::BLayout>);
static_assert(std::is_same_v<Bf16Mma::CLayout, F16Mma::CLayout>);

template <class Layout, int VALUES>
void evaluate_fragment(int (&places)[32][VALUES]) {
    for (int lane = 0; lane < 32; lane++) {
        for (int i = 0; i < VALUES; i++) places[lane][i] = Layout{}(lane, i);
    }
}

// CuTe maps the bits of the source and of the destination to the same numbering. This inverts the first map.
template <class Instruction>
void evaluate_load(int (&places)[32][8]) {
    using Traits = cute::Copy_Traits<Instruction>;
    constexpr int BITS = 16;

    int sources[32 * 8];
    for (int lane = 0; lane < 32; lane++) {
        for (int i = 0; i < 8; i++) sources[typename Traits::SrcLayout{}(lane, BITS * i) / BITS] = lane * 8 + i;
    }
    for (int lane = 0; lane < 32; lane++) {
        for (int i = 0; i < 8; i++) places[lane][i] = sources[typename Traits::DstLayout{}(lane, BITS * i) / BITS];
    }
}

Layouts evaluate_layouts() {
    Layouts layouts;
    evaluate_fragment<Bf16Mma::ALayout>(layouts.a);
    evaluate_fragment<Bf16Mma::BLayout>(layouts.b);
    evaluate_fragment<Bf16Mma::CLayout>(layouts.c);
    evaluate_fragment<TuringMma::ALayout>(layouts.half_a);
    evaluate_fragment<TuringMma::BLayout>(layouts.half_b);
    evaluate_load<cute::SM75_U32x4_LDSM_N>(layouts.load);
    evaluate_load<cute::SM75_U16x8_LDSM_T>(layouts.transposed_load);
    return layouts;
}

}  // namespace

const Layouts& nvidia_layouts() {
    static const Layouts LAYOUTS = evaluate_layouts();
    return LAYOUTS;
}

}  // namespace ptx
