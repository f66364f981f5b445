// The kernels between the matmuls of a model in int8, one block per row. They are a module of their own, which the other
// dtypes do not load. Each reads bf16 or a matmul's sums, and writes bf16 or the next matmul's input (int8_rows.h).
#pragma once

#include "gated.h"
#include "int8_rows.h"

// Rounds rows, or scales sums.
DEVICE void convert_rows(const Int8Args& args, char* shared) {
    const RowReader input(args);
    write_row(args, reinterpret_cast<float*>(shared), [&](int start) { return input.read(start); });
}

// The gated activation of gated.h.
DEVICE void gated_rows(const GatedInt8Args& args, char* shared) {
    const RowReader input(args.rows);
    write_row(args.rows, reinterpret_cast<float*>(shared), [&](int start) {
        Slice x = input.read(start);
        const Slice up = input.read(start, args.rows.out.width);
        EACH(k) {
            const float gate = x.values[k];
            const float y = args.gelu ? 1.5957691216057308f * fmaf(0.044715f * gate * gate, gate, gate) : gate;
            x.values[k] = gate * sigmoid<bf16>(y) * up.values[k];
        }
        return x;
    });
}

// The sum over the ranks, the norms and the residual add of norm.h, with a residual stream in f32.
DEVICE void norm_rows(const NormInt8Args& args, char* shared) {
    const RowReader input(args.rows);
    const int64_t hidden = args.rows.out.width, first = block_x() * hidden;
    float* scratch = reinterpret_cast<float*>(shared);
    float* kept = scratch + SCRATCH_FLOATS;

    // replaces the kept row, and returns the factor of its norm
    const auto keep = [&](auto compute) {
        float squares = 0;
        for_each_span(hidden, [&](int start) {
            const Slice x = compute(start);
            EACH(k) squares = fmaf(x.values[k], x.values[k], squares);
            store_slice(kept, start, hidden, x);
        });
        return 1.0f / sqrtf(block_sum(squares, scratch) / static_cast<float>(hidden) + static_cast<float>(args.eps));
    };
    const auto normed = [&](int start, float scale, const float* weight) {
        Slice x = load_slice(kept, start, hidden);
        if (!weight) return x;
        const Slice weights = load_slice(weight, start, hidden);
        EACH(k) x.values[k] = x.values[k] * scale * weights.values[k];
        return x;
    };

    const float branch_scale = keep([&](int start) {
        Slice x = input.read(start);
        for (int64_t part = 1; part < args.parts; part++) {
            const Slice other = input.read(start, part * args.part_stride);
            EACH(k) x.values[k] += other.values[k];
        }
        return x;
    });
    const float scale = keep([&](int start) {
        Slice x = normed(start, branch_scale, args.branch_weight);
        if (args.residual) {
            const Slice residual = load_slice(args.residual + first, start, hidden);
            EACH(k) x.values[k] += residual.values[k];
        }
        if (args.residual_out) store_slice(args.residual_out + first, start, hidden, x);
        return x;
    });
    write_row(args.rows, scratch, [&](int start) { return normed(start, scale, args.weight); });
}

// As `gather` in rows.h, from f32 to bf16.
DEVICE void gather_residual(const GatherArgs& args, char*) {
    const int64_t row = args.rows[block_x()];
    const bool in_range = args.first <= row && row < args.end;
    if (!in_range && args.leave) return;
    const float* from = static_cast<const float*>(args.x) + row * args.stride;
    bf16* to = static_cast<bf16*>(args.out) + block_x() * args.width;
    for (int64_t i = thread(); i < args.width; i += threads()) to[i] = from_float<bf16>(in_range ? from[i] : 0.0f);
}

// Expands to X(name, arguments, function) for each kernel.
#define INT8_KERNELS(X)                      \
    X(convert_int8, Int8Args, convert_rows)  \
    X(gated_int8, GatedInt8Args, gated_rows) \
    X(norm_int8, NormInt8Args, norm_rows)    \
    X(gather_int8, GatherArgs, gather_residual)
