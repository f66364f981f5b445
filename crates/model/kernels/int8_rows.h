// Reads and writes the rows around a matmul in int8. The scheme is that of crates/ops/src/int8, and the rounded rows have
// the CPU's bits. So each operation must stay as it is written: this code is compiled with -fmad=false, and has `fmaf`
// exactly where the CPU has `mul_add`.
//
// Numbers pass through bf16 before they are rounded and after they are scaled, also where they stay in registers. So a
// fused kernel gives the bits of the separate ones.
#pragma once

#include "int8_args.h"
#include "machine.h"

// A warp takes a row in spans of the longest rotated block. Each lane has four neighbors from each quarter of a span.
constexpr int SPAN = 512, QUARTER = 4 * WARP;
using Slice = Floats<SPAN / WARP>;

// As in crates/ops: the largest integer, the smallest magnitude that is scaled to it, and the offset that leaves a
// number's nearest integer in its last bits.
constexpr float MAX_INTEGER = 127, MIN_MAGNITUDE = 1e-30f, ROUNDING_OFFSET = 12582912;
// Shared memory begins with a float for each warp. The kept row follows.
constexpr int SCRATCH_FLOATS = 16;

#define EACH(k) UNROLL for (int k = 0; k < SPAN / WARP; k++)

// Returns the column of a lane's number k in the span that begins at `start`.
DEVICE int column_of(int start, int k) { return start + k / 4 * QUARTER + lane() * 4 + k % 4; }

// Calls `visit` with the start of each of this warp's spans. A thread always gets the same columns, so a row in shared
// memory needs no barriers.
template <class Visit>
DEVICE void for_each_span(int64_t width, Visit visit) {
    for (int start = warp() * SPAN; start < width; start += threads() / WARP * SPAN) visit(start);
}

DEVICE float to_float(int32_t x) { return static_cast<float>(x); }
DEVICE float through_bf16(float x) { return to_float(from_float<bf16>(x)); }

DEVICE uint32_t bits_of(float x) {
    uint32_t bits;
    memcpy(&bits, &x, sizeof bits);
    return bits;
}

// Loads a lane's numbers of a span. Those after the end of the row are zeros.
template <class T>
DEVICE Slice load_slice(const T* row, int start, int64_t width) {
    Four<T> fours[4] = {};
    UNROLL
    for (int quarter = 0; quarter < 4; quarter++) {
        const int column = column_of(start, 4 * quarter);
        if (column < width) fours[quarter] = *reinterpret_cast<const Four<T>*>(row + column);
    }
    Slice slice;
    EACH(k) slice.values[k] = to_float(fours[k / 4].values[k % 4]);
    return slice;
}

template <class T, class Convert>
DEVICE void store_slice(T* row, int start, int64_t width, const Slice& slice, Convert convert) {
    UNROLL
    for (int quarter = 0; quarter < 4; quarter++) {
        Four<T> four;
        UNROLL
        for (int k = 0; k < 4; k++) four.values[k] = convert(slice.values[4 * quarter + k]);
        const int column = column_of(start, 4 * quarter);
        if (column < width) *reinterpret_cast<Four<T>*>(row + column) = four;
    }
}

DEVICE void store_slice(float* row, int start, int64_t width, const Slice& slice) {
    store_slice(row, start, width, slice, [](float x) { return x; });
}

// === reading ===

// The input row of a block. It reads the scales at once, because the output may replace them.
struct RowReader {
    const Int8Args& args;
    bool has_second_term;
    float first_scale = 0, second_scale = 0;

    DEVICE explicit RowReader(const Int8Args& args) : args(args), has_second_term(block_x() >= args.one_term_rows) {
        if (!args.in.row_scales) return;
        first_scale = args.in.row_scales[block_x()];
        if (has_second_term) second_scale = args.in.row_scales[block_x() + args.two_term_rows];
    }

    // Reads a span of as many columns as the output has, after `offset` elements.
    DEVICE Slice read(int start, int64_t offset = 0) const {
        const InputRows& in = args.in;
        const int64_t first = block_x() * in.width + offset, width = args.out.width;
        if (!in.row_scales) return load_slice(static_cast<const bf16*>(in.values) + first, start, width);

        const int32_t* sums = static_cast<const int32_t*>(in.values) + first;
        Slice x = load_slice(sums, start, width);
        const Slice scales = load_slice(in.column_scales + offset, start, width);
        EACH(k) x.values[k] *= first_scale * scales.values[k];
        if (has_second_term) {
            const Slice second = load_slice(sums + args.two_term_rows * in.width, start, width);
            EACH(k) x.values[k] += second.values[k] * (second_scale * scales.values[k]);
        }
        EACH(k) x.values[k] = through_bf16(x.values[k]);
        return x;
    }
};

// === writing ===

// Applies the Walsh-Hadamard transform to the blocks of a span. The last span of a row may have several, each the longest
// power of two that fits. So a stage applies to a number if its whole group lies within the row.
DEVICE void rotate(Slice& x, int start, int width) {
    UNROLL
    for (int distance = 1; distance < SPAN; distance *= 2) {
        Slice partners;
        if (distance >= 4 && distance < QUARTER) {
            partners = shuffle_xor(x, distance / 4);
        } else {
            EACH(k) partners.values[k] = x.values[k ^ (distance < 4 ? distance : distance / QUARTER * 4)];
        }
        EACH(k) {
            const int column = column_of(0, k);
            const float rotated = fmaf(x.values[k], column & distance ? -1.0f : 1.0f, partners.values[k]);
            // a width is a multiple of 16, so the first stages always apply
            if (distance < 16 || start + (column_of(0, k / 4 * 4) | (2 * distance - 1)) < width) x.values[k] = rotated;
        }
    }
}

// Magnitudes have the order of their bits, in which NaN is the largest.
DEVICE float larger_magnitude(float a, float b) { return bits_of(a) > bits_of(b) ? a : b; }

// The rounding of one term of a row.
struct Rounding {
    float factor, scale;

    // Takes the largest magnitude that each thread of the block has found.
    DEVICE Rounding(float largest, float* scratch) {
        largest = combine_lanes(largest, [](float a, float b) { return larger_magnitude(a, b); });
        sync();  // all threads have read the scratch memory
        if (lane() == 0) scratch[warp()] = largest;
        sync();
        largest = MIN_MAGNITUDE;
        for (int other = 0; other < threads() / WARP; other++) largest = larger_magnitude(largest, scratch[other]);
        factor = MAX_INTEGER / largest;
        scale = largest < INFINITY ? largest / MAX_INTEGER : NAN;
    }

    DEVICE int8_t integer(float x) const { return static_cast<int8_t>(bits_of(fmaf(x, factor, ROUNDING_OFFSET))); }
    DEVICE float remainder(float x) const { return fmaf(static_cast<float>(integer(x)), -scale, x); }

    DEVICE void store(const OutputRows& out, int64_t term, int start, const Slice& x) const {
        store_slice(static_cast<int8_t*>(out.values) + term * out.width, start, out.width, x, [&](float value) { return integer(value); });
        if (start == 0 && lane() == 0) out.row_scales[term] = scale;
    }
};

// Balances, rotates and rounds a block's row. `compute(start)` returns a span of it.
//
// The scale depends on the whole row. A row that shared memory cannot keep until then is computed again.
template <class Compute>
DEVICE void write_rounded(const Int8Args& args, float* shared, Compute compute) {
    const OutputRows& out = args.out;
    float* kept = shared + SCRATCH_FLOATS;
    const auto compute_rotated = [&](int start) {
        const Slice factors = load_slice(out.factors, start, out.width);
        Slice x = compute(start);
        EACH(k) x.values[k] = through_bf16(x.values[k]) * factors.values[k];
        rotate(x, start, static_cast<int>(out.width));
        return x;
    };
    const auto rotated = [&](int start) { return args.keeps_row ? load_slice(kept, start, out.width) : compute_rotated(start); };

    float largest = 0;
    for_each_span(out.width, [&](int start) {
        const Slice x = compute_rotated(start);
        EACH(k) largest = larger_magnitude(largest, fabsf(x.values[k]));
        if (args.keeps_row) store_slice(kept, start, out.width, x);
    });

    const Rounding first(largest, shared);
    const bool has_second_term = block_x() >= args.one_term_rows;
    largest = 0;
    for_each_span(out.width, [&](int start) {
        const Slice x = rotated(start);
        first.store(out, block_x(), start, x);
        if (!has_second_term) return;
        EACH(k) largest = larger_magnitude(largest, fabsf(first.remainder(x.values[k])));
    });
    if (!has_second_term) return;

    const Rounding second(largest, shared);
    for_each_span(out.width, [&](int start) {
        Slice x = rotated(start);
        EACH(k) x.values[k] = first.remainder(x.values[k]);
        second.store(out, block_x() + args.two_term_rows, start, x);
    });
}

// Writes a block's row in the format of the output.
template <class Compute>
DEVICE void write_row(const Int8Args& args, float* shared, Compute compute) {
    const OutputRows& out = args.out;
    if (out.row_scales) return write_rounded(args, shared, compute);

    bf16* row = static_cast<bf16*>(out.values) + block_x() * out.width;
    for_each_span(out.width, [&](int start) {
        store_slice(row, start, out.width, compute(start), [](float x) { return from_float<bf16>(x); });
    });
}
