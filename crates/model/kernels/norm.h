// RMS norm, fused with the operations between two matmuls: the sum of the ranks' partial results, the norm of the
// attention or MLP output, and the residual add. One block per row, computed in f32. Sources: transformers,
// Gemma2RMSNorm, LlamaRMSNorm.
#pragma once

#include "args.h"
#include "machine.h"

// A row in registers. The packs of the row are distributed over the threads round-robin. Shared memory holds one float
// per warp, for sums.
template <class T>
struct NormRow {
    static constexpr int SIZE = Pack<T>::SIZE;
    static constexpr int CHUNKS = 48 / SIZE;  // maximum number of packs per thread: MAX_HIDDEN in kernels.rs

    const NormArgs& args;
    int64_t row;
    int hidden;
    float* scratch;
    float values[CHUNKS][SIZE];

    DEVICE NormRow(const NormArgs& args, char* shared)
        : args(args), row(block_x()), hidden(static_cast<int>(args.hidden)), scratch(reinterpret_cast<float*>(shared)) {}

    // Returns the position of one of the thread's packs. It may be behind the end of the row.
    DEVICE int place(int chunk) const { return (chunk * threads() + thread()) * SIZE; }

    // Loads the row as the sum of the parts, in rank order. Returns the sum of squares on this thread.
    DEVICE float add_parts() {
        const T* x = static_cast<const T*>(args.x) + row * hidden;
        float squares = 0;
        UNROLL
        for (int chunk = 0; chunk < CHUNKS; chunk++) {
            if (place(chunk) >= hidden) break;
            const Pack<T> first = load_pack(x + place(chunk));
            UNROLL
            for (int k = 0; k < SIZE; k++) values[chunk][k] = to_float(first.values[k]);
            for (int64_t part = 1; part < args.parts; part++) {
                const Pack<T> pack = load_pack(x + part * args.part_stride + place(chunk));
                UNROLL
                for (int k = 0; k < SIZE; k++) values[chunk][k] += to_float(pack.values[k]);
            }
            UNROLL
            for (int k = 0; k < SIZE; k++) squares += values[chunk][k] * values[chunk][k];
        }
        return squares;
    }

    DEVICE float scale_of(float squares) {
        const float mean = block_sum(squares, scratch) / static_cast<float>(hidden);
        return 1.0f / sqrtf(mean + static_cast<float>(args.eps));
    }

    // Adds the row to the residual stream, rounded to the stored dtype. Returns the sum of squares on this thread.
    DEVICE float add_residual(float branch_scale) {
        const T* residual = static_cast<const T*>(args.residual) + row * hidden;
        T* residual_out = static_cast<T*>(args.residual_out) + row * hidden;
        float squares = 0;
        UNROLL
        for (int chunk = 0; chunk < CHUNKS; chunk++) {
            const int i = place(chunk);
            if (i >= hidden) break;
            float(&h)[SIZE] = values[chunk];
            if (args.branch_weight) {
                const Floats<SIZE> weight = load_floats<SIZE>(args.branch_weight + i);
                UNROLL
                for (int k = 0; k < SIZE; k++) h[k] = h[k] * branch_scale * weight.values[k];
            }
            if (args.residual) {
                const Pack<T> pack = load_pack(residual + i);
                UNROLL
                for (int k = 0; k < SIZE; k++) h[k] += to_float(pack.values[k]);
            }
            Pack<T> pack;
            UNROLL
            for (int k = 0; k < SIZE; k++) {
                pack.values[k] = from_float<T>(h[k]);
                h[k] = to_float(pack.values[k]);
                squares += h[k] * h[k];
            }
            if (args.residual_out) store_pack(residual_out + i, pack);
        }
        return squares;
    }

    // Runs all steps before the final norm. Returns the factor of that norm.
    DEVICE float prepare() {
        const float squares = add_parts();
        const float branch_scale = args.branch_weight ? scale_of(squares) : 1.0f;
        const float h_squares = add_residual(branch_scale);
        return args.weight ? scale_of(h_squares) : 1.0f;
    }

    // Passes the packs of the normed row to `use`, each with its position in the row.
    template <class Use>
    DEVICE void normed(float scale, Use use) const {
        UNROLL
        for (int chunk = 0; chunk < CHUNKS; chunk++) {
            const int i = place(chunk);
            if (i >= hidden) break;
            const Floats<SIZE> weight = load_floats<SIZE>(args.weight + i);
            Pack<T> pack;
            UNROLL
            for (int k = 0; k < SIZE; k++) pack.values[k] = from_float<T>(values[chunk][k] * scale * weight.values[k]);
            use(i, pack);
        }
    }
};

template <class T>
DEVICE void norm(const NormArgs& args, char* shared) {
    NormRow<T> row(args, shared);
    const float scale = row.prepare();
    if (!args.weight) return;
    T* out = static_cast<T*>(args.out) + row.row * row.hidden;
    row.normed(scale, [&](int i, const Pack<T>& pack) { store_pack(out + i, pack); });
}
