// The head of a language model, read at labels: the logits of a few tokens, and the log-sum-exp of each part of the
// vocabulary. See src/device/labels.rs.
//
// The vocabulary is split evenly into sections. A block of `label_logits` computes the logits of a tile of rows for one
// section, in f32, and keeps them in shared memory only. It writes their log-sum-exp and the logits of labels. Then
// `label_parts` combines the sections of each part. Every sum has a fixed order that does not depend on other rows.
#pragma once

#include "args.h"
#include "machine.h"

constexpr int LOGIT_ROWS = 64;       // rows of a tile, the same in src/device/kernels.rs
constexpr int SECTION_TOKENS = 128;  // most tokens of a section and threads of a block, the same in src/footprint.rs
constexpr int LOGIT_GROUP = 16;      // rows that a thread or the tensor cores multiply at once

// The rows and the tokens of a block. Block x is the tile, block y the section.
template <class T>
struct LogitBlock {
    int64_t hidden;
    int first_row, rows;
    int64_t first_token;
    int tokens;
    const T *x, *weight;

    DEVICE LogitBlock(const LabelLogitsArgs& args) : hidden(args.hidden), first_row(block_x() * LOGIT_ROWS) {
        const int rows_left = static_cast<int>(args.rows) - first_row;
        rows = rows_left < LOGIT_ROWS ? rows_left : LOGIT_ROWS;
        x = static_cast<const T*>(args.x) + first_row * hidden;

        const auto start_of = [&](int64_t section) { return args.vocab * (args.first_section + section) / args.all_sections; };
        first_token = start_of(block_y());
        tokens = static_cast<int>(start_of(block_y() + 1) - first_token);
        weight = static_cast<const T*>(args.weight) + (first_token - start_of(0)) * hidden;
    }

    // Return a row of the tile and the weights of a token. Behind the end it is the last one, which is safe to read.
    DEVICE const T* row(int number) const { return x + (number < rows ? number : rows - 1) * hidden; }
    DEVICE const T* token(int number) const { return weight + (number < tokens ? number : tokens - 1) * hidden; }
};

// Sets `logits` [LOGIT_ROWS, SECTION_TOKENS]. Each warp computes 32 tokens for all rows, so each weight is read once.
// The lanes load consecutive numbers, which exchanges the same columns on both sides of the product, as in lora.h.
template <class T>
DEVICE void logits_on_tensor_cores(const LogitBlock<T>& block, float* logits) {
    constexpr int GROUPS = LOGIT_ROWS / LOGIT_GROUP;
    const int first_token = warp() * WARP;
    if (first_token >= block.tokens) return;

    float sums[GROUPS][4][4] = {};  // (16 rows, 8 tokens) each
    // 32 numbers of each row at a time
    for (int64_t start = 0; start < block.hidden; start += 32) {
        const int64_t column = start + lane() % 4 * 8;
        const bool valid = column < block.hidden;
        uint32_t right[4][4] = {};
        UNROLL
        for (int n = 0; n < 4; n++) {
            if (valid) load_words(right[n], block.token(first_token + n * 8 + lane() / 4) + column);
        }
        UNROLL
        for (int group = 0; group < GROUPS; group++) {
            if (group * LOGIT_GROUP >= block.rows) continue;
            uint32_t left[2][4] = {};
            UNROLL
            for (int half = 0; half < 2; half++) {
                if (valid) load_words(left[half], block.row(group * LOGIT_GROUP + half * 8 + lane() / 4) + column);
            }
            UNROLL
            for (int i = 0; i < 4; i += 2) {
                const uint32_t fragment[4] = {left[0][i], left[1][i], left[0][i + 1], left[1][i + 1]};
                UNROLL
                for (int n = 0; n < 4; n++) mma<T>(sums[group][n], fragment, right[n][i], right[n][i + 1]);
            }
        }
    }

    UNROLL
    for (int group = 0; group < GROUPS; group++) {
        UNROLL
        for (int i = 0; i < 16; i++) {
            const int row = group * LOGIT_GROUP + i / 2 % 2 * 8 + lane() / 4;
            const int token = first_token + i / 4 * 8 + lane() % 4 * 2 + i % 2;
            logits[row * SECTION_TOKENS + token] = sums[group][i / 4][i % 4];
        }
    }
}

// Sets `logits` for f32. Each thread computes one token. Sums of short runs are added up, which rounds less than one
// long sum.
DEVICE void logits_plain(const LogitBlock<float>& block, float* logits) {
    constexpr int RUN = 64;
    if (thread() >= block.tokens) return;

    for (int first = 0; first < block.rows; first += LOGIT_GROUP) {
        float sums[LOGIT_GROUP] = {};
        for (int64_t start = 0; start < block.hidden; start += RUN) {
            float run[LOGIT_GROUP] = {};
            UNROLL_BY(1)
            for (int64_t i = start; i < start + RUN && i < block.hidden; i += Pack<float>::SIZE) {
                const Pack<float> weight = load_pack(block.token(thread()) + i);
                UNROLL
                for (int row = 0; row < LOGIT_GROUP; row++) {
                    const Pack<float> x = load_pack(block.row(first + row) + i);
                    UNROLL
                    for (int k = 0; k < Pack<float>::SIZE; k++) run[row] += x.values[k] * weight.values[k];
                }
            }
            UNROLL
            for (int row = 0; row < LOGIT_GROUP; row++) sums[row] += run[row];
        }
        UNROLL
        for (int row = 0; row < LOGIT_GROUP; row++) logits[(first + row) * SECTION_TOKENS + thread()] = sums[row];
    }
}

// Returns log(sum(exp(values))) on every lane of a warp. It is NaN if a value is.
DEVICE float log_sum_exp(const float* values, int count) {
    float highest = -INFINITY, sum = 0;
    for (int i = lane(); i < count; i += WARP) highest = larger(highest, values[i]);
    highest = warp_max(highest);
    for (int i = lane(); i < count; i += WARP) sum += expf(values[i] - highest);
    return highest + logf(warp_sum(sum));
}

template <class T>
DEVICE void label_logits(const LabelLogitsArgs& args, char* shared) {
    const LogitBlock<T> block(args);
    float* tile = reinterpret_cast<float*>(shared);
    if constexpr (sizeof(T) == sizeof(float)) {
        logits_plain(block, tile);
    } else {
        logits_on_tensor_cores(block, tile);
    }
    sync();

    // each warp finishes one row at a time
    const float cap = static_cast<float>(args.soft_cap);
    for (int number = warp(); number < block.rows; number += threads() / WARP) {
        const int64_t row = block.first_row + number;
        float* logits = tile + number * SECTION_TOKENS;
        if (cap > 0) {
            for (int i = lane(); i < block.tokens; i += WARP) logits[i] = cap * tanhf(logits[i] / cap);
            sync_warp();
        }

        const float sum = log_sum_exp(logits, block.tokens);
        if (lane() == 0) args.section_sums[row * args.sections + block_y()] = sum;

        for (uint32_t i = args.label_starts[row] + lane(); i < args.label_starts[row + 1]; i += WARP) {
            const int64_t token = args.labels[i] - block.first_token;
            if (token >= 0 && token < block.tokens) args.out[i] = logits[token];
        }
    }
}

// A block is one warp. Block x is a part of a row.
DEVICE void label_parts(const LabelPartsArgs& args, char*) {
    const float sum = log_sum_exp(args.section_sums + block_x() * args.sections, static_cast<int>(args.sections));
    if (lane() == 0) args.out[block_x()] = sum;
}
