// Shuffles, and the instructions of the tensor cores in NVIDIA's layouts.
#include "cross_lane.h"

#include "layouts.h"

namespace ptx {
namespace {

// The shape of mma: c [M, N] += a [M, K] b [K, N].
constexpr int M = 16, N = 8, K = 16;
constexpr int RESULT_REGISTERS = 4;

// Collects a matrix of 16-bit numbers from the registers of an operand, which hold two each.
template <int VALUES>
void gather_halves(const Execution& execution, size_t operand, const int (&layout)[WARP_LANES][VALUES],
                   double* matrix) {
    const Type::Kind kind = execution.instruction.types[operand].kind;
    for (int i = 0; i < VALUES; i++) {
        const Lanes& pairs = execution.source(operand, i / 2);
        const int shift = i % 2 * 16;
        for (int lane = 0; lane < WARP_LANES; lane++) matrix[layout[lane][i]] = from_half(kind, pairs[lane] >> shift);
    }
}

}  // namespace

void shuffle(const Execution& execution) {
    const Lanes values = execution.source(1);  // a copy, because the destination may be the same register
    const Lanes& distances = execution.source(2);
    const Lanes& clamps = execution.source(3);
    const Lanes& members = execution.source(4);

    execution.write([&](int lane) {
        if (clamps[lane] != WARP_LANES - 1 || static_cast<LaneMask>(members[lane]) != ALL_LANES) unknown_form();
        const int other = lane ^ (distances[lane] % WARP_LANES);
        if (!(execution.lanes >> other & 1)) throw Violation("shfl reads a lane that has ended");
        return values[other];
    });

    // the optional predicate says that the other lane was in range
    if (execution.instruction.operands[0].size() == 2) execution.write([](int) { return 1; }, 1);
}

void load_matrices(const Execution& execution, BlockMemory& memory) {
    const Instruction& instruction = execution.instruction;
    const Lanes& addresses = execution.source(1);

    constexpr int ROW_VALUES = 8;
    constexpr size_t ROW_BYTES = ROW_VALUES * sizeof(u16);
    u16 rows[WARP_LANES * ROW_VALUES];
    execution.for_each_thread([&](int lane) {
        const Accessor accessor = memory.accessor(execution.warp, lane);
        const u32 address = addresses[lane] + instruction.address_offset;
        memcpy(&rows[lane * ROW_VALUES], memory.shared.read(accessor, address, ROW_BYTES), ROW_BYTES);
    });

    const auto& layout = instruction.has(TRANS) ? nvidia_layouts().transposed_load : nvidia_layouts().load;
    for (int i = 0; i < RESULT_REGISTERS; i++) {
        const auto pair = [&](int lane) {
            return rows[layout[lane][2 * i]] | u64{rows[layout[lane][2 * i + 1]]} << 16;
        };
        execution.write(pair, i);
    }
}

// Tensor cores add exact products and truncate the sum (Fasi et al. 2021, Numerical behavior of NVIDIA tensor cores).
void multiply_matrices(const Execution& execution) {
    const auto& types = execution.instruction.types;
    if (!types[0].is_f32() || !types[1].is_half() || !types[3].is_f32()) unknown_form();

    const Layouts& layouts = nvidia_layouts();
    double a[K * M], b[K * N], c[N * M];
    const int depth = execution.instruction.has(HALF_DEPTH) ? K / 2 : K;
    if (depth == K) {
        gather_halves(execution, 1, layouts.a, a);
        gather_halves(execution, 2, layouts.b, b);
    } else {
        gather_halves(execution, 1, layouts.half_a, a);
        gather_halves(execution, 2, layouts.half_b, b);
    }
    for (int i = 0; i < RESULT_REGISTERS; i++) {
        const Lanes& sums = execution.source(3, i);
        for (int lane = 0; lane < WARP_LANES; lane++) c[layouts.c[lane][i]] = as_f32(sums[lane]);
    }

    for (int n = 0; n < N; n++) {
        for (int k = 0; k < depth; k++) {
            for (int m = 0; m < M; m++) c[m + M * n] += a[m + M * k] * b[n + N * k];
        }
    }

    for (int i = 0; i < RESULT_REGISTERS; i++) {
        execution.write([&](int lane) { return f32_bits(round_towards_zero(c[layouts.c[lane][i]])); }, i);
    }
}

}  // namespace ptx
