// The updates of a projection by LoRA adapters (Hu et al. 2021), for steps that mix adapters: y += (x A^T) B^T. As in
// Punica (Chen et al. 2023), two kernels compute the rows of all adapters at once: `lora_shrink` the products with A,
// `lora_expand` those with B.
//
// A block processes a tile of 16 rows with the same adapter. Each row is summed up in a fixed order that does not depend
// on the other rows.
//
// Tensor cores multiply fragments of 16 rows, 16 columns. The lanes load consecutive numbers, which fragments do not
// have side by side. This exchanges columns of the fragments: the same ones on both sides of a product, so that the
// result is the same.
#pragma once

#include "args.h"
#include "machine.h"

constexpr int LORA_ROWS = 16;     // rows of a tile, the same in src/device/kernels.rs
constexpr int LORA_COLUMNS = 32;  // columns of a warp in lora_expand, the same there
constexpr int RANK_STEP = 16;     // ranks are multiples of it, the same in src/footprint.rs

// The tile, the update and the section of a block.
struct LoraBlock {
    AdapterTile tile;
    Update update;
    int part;
    int section;

    // Block x is the tile. Block y is a section of a part of the projection, the parts side by side.
    DEVICE LoraBlock(const AdapterTile* tiles, const Update* updates, int64_t parts)
        : tile(tiles[block_x()]),
          part(static_cast<int>(block_y() % parts)),
          section(static_cast<int>(block_y() / parts)) {
        update = updates[tile.adapter * parts + part];
    }

    // Returns the number of a row in the step. Behind the end of the tile it is the last one, which is safe to read.
    DEVICE int64_t row(int number) const {
        return tile.row + (number < static_cast<int>(tile.rows) ? number : static_cast<int>(tile.rows) - 1);
    }
};

template <class T>
DEVICE float dot(const T* x, const T* y, int64_t count) {
    float sum = 0;
    for (int64_t i = 0; i < count; i++) sum += to_float(x[i]) * to_float(y[i]);
    return sum;
}

// Sets 16 columns of the inner rows to the product of x and 16 rows of A. The warps divide the depth among themselves.
template <class T>
DEVICE void shrink_on_tensor_cores(const ShrinkArgs& args, const LoraBlock& block, float* sums) {
    const int row = lane() / 4, first = lane() % 4 * 8;
    const T* x[2];
    const T* a[2];
    UNROLL
    for (int half = 0; half < 2; half++) {
        x[half] = static_cast<const T*>(args.x) + block.row(row + half * 8) * args.inputs;
        a[half] = static_cast<const T*>(block.update.a) + (block.section * RANK_STEP + row + half * 8) * args.inputs;
    }
    float out[2][4] = {};  // (16 rows, 8 columns) each
    // 32 numbers of each row at a time
    for (int64_t start = warp() * 32; start < args.inputs; start += threads()) {
        uint32_t left[2][4] = {}, right[2][4] = {};
        if (start + first < args.inputs) {
            UNROLL
            for (int half = 0; half < 2; half++) {
                load_words(left[half], x[half] + start + first);
                load_words(right[half], a[half] + start + first);
            }
        }
        UNROLL
        for (int i = 0; i < 4; i += 2) {
            const uint32_t fragment[4] = {left[0][i], left[1][i], left[0][i + 1], left[1][i + 1]};
            UNROLL
            for (int half = 0; half < 2; half++) mma<T>(out[half], fragment, right[half][i], right[half][i + 1]);
        }
    }
    // (warps, 16 rows, 16 columns)
    UNROLL
    for (int i = 0; i < 8; i++) {
        const int column = i / 4 * 8 + lane() % 4 * 2 + i % 2;
        sums[(warp() * LORA_ROWS + row + i / 2 % 2 * 8) * RANK_STEP + column] = out[i / 4][i % 4];
    }
    sync();
}

// inner[row, part] = x[row] A^T for 16 rows of A. The block has 256 threads, one for each sum.
template <class T>
DEVICE void lora_shrink(const ShrinkArgs& args, char* shared) {
    const LoraBlock block(args.tiles, args.updates, args.parts);
    if (block.section * RANK_STEP >= static_cast<int>(block.update.rank)) return;
    const int row = thread() / RANK_STEP, column = block.section * RANK_STEP + thread() % RANK_STEP;
    float sum = 0;
    if constexpr (sizeof(T) == sizeof(float)) {
        const T* a = static_cast<const T*>(block.update.a) + column * args.inputs;
        sum = dot(static_cast<const T*>(args.x) + block.row(row) * args.inputs, a, args.inputs);
    } else {
        float* sums = reinterpret_cast<float*>(shared);
        shrink_on_tensor_cores<T>(args, block, sums);
        for (int other = 0; other < threads() / WARP; other++) sum += sums[other * LORA_ROWS * RANK_STEP + thread()];
    }
    if (row >= static_cast<int>(block.tile.rows)) return;
    T* inner = static_cast<T*>(args.inner) + (block.tile.row + row) * args.parts * args.rank;
    inner[block.part * args.rank + column] = from_float<T>(sum);
}

// Computes the products of the inner rows with 32 rows of B, from `first`. `out` receives 8 consecutive columns of the
// rows lane / 4 and lane / 4 + 8, from column lane % 4 * 8.
template <class T>
DEVICE void expand_on_tensor_cores(const LoraBlock& block, const T* (&inner)[2], int first, float (&out)[2][8]) {
    const int rank = static_cast<int>(block.update.rank), last = static_cast<int>(block.update.columns) - 1;
    const T* weight = static_cast<const T*>(block.update.b);
    float sums[4][4] = {};  // (16 rows, 8 columns) each
    // not unrolled, because more registers would mean fewer warps that wait for memory at the same time
    UNROLL_BY(1)
    for (int start = lane() % 4 * 4; start < rank; start += RANK_STEP) {
        uint32_t upper[2], lower[2];
        load_words(upper, inner[0] + start);
        load_words(lower, inner[1] + start);
        const uint32_t fragment[4] = {upper[0], lower[0], upper[1], lower[1]};
        UNROLL
        for (int i = 0; i < 4; i++) {
            const int column = first + lane() / 8 * 8 + i * 2 + lane() / 4 % 2;
            uint32_t b[2];
            load_words(b, weight + static_cast<int64_t>(column < last ? column : last) * rank + start);
            mma<T>(sums[i], fragment, b[0], b[1]);
        }
    }
    UNROLL
    for (int i = 0; i < 16; i++) out[i / 8][i % 8] = sums[i % 8 / 2][i / 8 * 2 + i % 2];
}

// out[row, columns of the part] += inner[row, part] B^T. Each warp computes 32 columns.
template <class T>
DEVICE void lora_expand(const ExpandArgs& args, char*) {
    constexpr int SIZE = Pack<T>::SIZE;
    const LoraBlock block(args.tiles, args.updates, args.parts);
    const Update& update = block.update;
    const int first = (block.section * (threads() / WARP) + warp()) * LORA_COLUMNS;
    if (update.rank == 0 || first >= static_cast<int>(update.columns)) return;
    const T* inner = static_cast<const T*>(args.inner) + block.part * args.rank;
    const T* rows[2];
    UNROLL
    for (int half = 0; half < 2; half++) rows[half] = inner + block.row(lane() / 4 + half * 8) * args.parts * args.rank;
    float sums[2][8];
    const int column = first + lane() % 4 * 8;
    if constexpr (sizeof(T) == sizeof(float)) {
        for (int i = 0; i < 16; i++) {
            const T* b = static_cast<const T*>(update.b) + (column + i % 8) * update.rank;
            sums[i / 8][i % 8] = column < static_cast<int>(update.columns) ? dot(rows[i / 8], b, update.rank) : 0;
        }
    } else {
        expand_on_tensor_cores(block, rows, first, sums);
    }
    if (column >= static_cast<int>(update.columns)) return;
    UNROLL
    for (int half = 0; half < 2; half++) {
        const int row = lane() / 4 + half * 8;
        if (row >= static_cast<int>(block.tile.rows)) return;
        T* out = static_cast<T*>(args.out) + (block.tile.row + row) * args.stride + update.first + column;
        UNROLL
        for (int i = 0; i < 8; i += SIZE) {
            Pack<T> pack = load_pack(out + i);
            UNROLL
            for (int k = 0; k < SIZE; k++) pack.values[k] = from_float<T>(to_float(pack.values[k]) + sums[half][i + k]);
            store_pack(out + i, pack);
        }
    }
}
