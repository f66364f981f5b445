// The gated delta rule (Yang, Kautz and Hatamizadeh 2024) over the prefix tree of a step. Each value head has a state S,
// which every token changes. With a decay factor a, a strength b, a query q, a key k and a value v:
//
//     S = a S;   u = b (v - S^T k);   S = S + k u^T;   output = S^T q
//
// The state stays in registers while a block walks through the rows of a tree. The tokens are added one after another,
// so the bits of a row depend on nothing but the tokens before it. Source of the inputs: transformers,
// Qwen3_5GatedDeltaNet.
//
// The pool of the prefix cache holds states in f32, as the registers do, and the rows that the convolution still needs.
#pragma once

#include "args.h"
#include "gated.h"
#include "machine.h"

constexpr uint32_t NO_ROW = 0xffffffffu;
// Values of Visit. Other numbers are slots for states.
constexpr uint32_t NO_SLOT = 0xffffffffu;
constexpr uint32_t START = 0xffffffffu;
constexpr uint32_t CONTINUE = 0xfffffffeu;

// Number of value columns of a block, and of lanes that share a column.
constexpr int DELTA_COLUMNS = 32;
constexpr int COLUMN_LANES = 4;
// Number of rows that a block loads at a time.
constexpr int DELTA_ROWS = 16;

// Writes the decay factor of the state and the strength of the update for each value head of a row.
template <class T>
DEVICE void delta_rates(const DeltaInputsArgs& args, int64_t row, const T* strengths) {
    const T* decays = strengths + args.value_heads;
    for (int64_t head = lane(); head < args.value_heads; head += WARP) {
        const float x = to_float(decays[head]) + args.decay_bias[head];
        const float softplus = larger(x, 0.0f) + log1pf(expf(-fabsf(x)));
        float* to = args.rates + (row * args.value_heads + head) * 2;
        to[0] = expf(args.decay_rate[head] * softplus);
        to[1] = sigmoid<float>(to_float(strengths[head]));
    }
}

// Convolves each column of queries, keys and values with those of the tokens before, and applies silu. Divides queries
// and keys by their lengths, and queries by the root of key_dim as well. One warp per head of a row, and one for the
// rates. Block x is the row, block y a group of heads.
template <class T>
DEVICE void delta_inputs(const DeltaInputsArgs& args, char*) {
    constexpr int MOST = 8;  // maximum number of columns per lane, for heads of up to 256
    const int64_t keys = 2 * args.key_heads, columns = keys * args.key_dim + args.value_heads * args.value_dim;
    const int64_t head = static_cast<int64_t>(block_y()) * (threads() / WARP) + warp();
    const int64_t own = args.first + block_x();
    const T* x = static_cast<const T*>(args.x);
    if (head == keys + args.value_heads) {
        delta_rates(args, own, x + own * args.stride + columns + args.value_heads * args.value_dim);
    }
    if (head >= keys + args.value_heads) return;
    const bool is_value = head >= keys;
    const int64_t width = is_value ? args.value_dim : args.key_dim;
    const int64_t first = is_value ? keys * args.key_dim + (head - keys) * args.value_dim : head * args.key_dim;
    float values[MOST] = {};
    uint32_t row = static_cast<uint32_t>(own);
    int64_t cached_rows = 0;  // number of rows that came from the history of a cached state
    // from the last tap, which is that of the row itself, to the first
    for (int64_t tap = args.taps - 1; tap >= 0 && row != NO_ROW; tap--) {
        const T* from = x + row * args.stride + first;
        if (row >= CACHED) {
            const int64_t end = (row - CACHED + 1) * (args.taps - 1);
            from = static_cast<const T*>(args.history) + (end - ++cached_rows) * columns + first;
        }
        const float* filters = args.filters + first * args.taps + tap;
        UNROLL
        for (int k = 0; k < MOST; k++) {
            const int64_t i = k * WARP + lane();
            if (i < width) values[k] += filters[i * args.taps] * to_float(from[i]);
        }
        if (row < CACHED) row = args.previous[row];
    }
    float squares = 0;
    UNROLL
    for (int k = 0; k < MOST; k++) {
        values[k] *= sigmoid<T>(values[k]);
        squares += values[k] * values[k];
    }
    float scale = is_value ? 1.0f : 1.0f / sqrtf(warp_sum(squares) + 1e-6f);
    if (head < args.key_heads) scale /= sqrtf(static_cast<float>(args.key_dim));
    T* out = static_cast<T*>(args.out) + own * columns + first;
    UNROLL
    for (int k = 0; k < MOST; k++) {
        const int64_t i = k * WARP + lane();
        if (i < width) out[i] = from_float<T>(values[k] * scale);
    }
}

// The part of a state that belongs to a column of values and a lane: the keys 4 (COLUMN_LANES j + lane) + c.
struct ColumnState {
    static constexpr int FOURS = 8;  // for key_dim up to 128
    float values[FOURS][4];
};

// Two buffers in shared memory, each for some rows of queries, keys and 32 columns of values, and for their rates.
template <class T>
struct DeltaBuffers {
    const DeltaRuleArgs& args;
    char* shared;
    int64_t head;
    int64_t column;  // first of the columns within the head

    DEVICE int width() const { return static_cast<int>(2 * args.key_dim) + DELTA_COLUMNS; }

    // Returns the rates of a row: the decay factor of the state and the strength of the update.
    DEVICE float* rates(int buffer, int row) const {
        return reinterpret_cast<float*>(shared) + (buffer * DELTA_ROWS + row) * 2;
    }

    // Returns a row: query, key, values.
    DEVICE T* row(int buffer, int row) const {
        return reinterpret_cast<T*>(shared + 4 * DELTA_ROWS * sizeof(float)) + (buffer * DELTA_ROWS + row) * width();
    }

    // Starts to load `count` rows, from row `first` of the step on.
    DEVICE void load(int buffer, int64_t first, int count) const {
        const int key_dim = static_cast<int>(args.key_dim), packs = width() / Pack<T>::SIZE;
        const int64_t keys = args.key_heads * args.key_dim, key = head * args.key_heads / args.value_heads * args.key_dim;
        const int64_t values = 2 * keys + head * args.value_dim + column;
        for (int i = thread(); i < count * packs; i += threads()) {
            const int place = i % packs * Pack<T>::SIZE;
            const int64_t from = place < key_dim       ? key + place
                                 : place < 2 * key_dim ? keys + key + place - key_dim
                                                       : values + place - 2 * key_dim;
            const int64_t start = (first + i / packs) * (2 * keys + args.value_heads * args.value_dim);
            copy_async(row(buffer, i / packs) + place, static_cast<const T*>(args.inputs) + start + from, true);
        }
        copy_async_commit();
        if (thread() < 2 * count) {
            const int64_t at = (first + thread() / 2) * args.value_heads + head;
            rates(buffer, 0)[thread()] = args.rates[at * 2 + thread() % 2];
        }
    }
};

// Adds the values of the lanes that share a column.
DEVICE float column_sum(const float (&sums)[4]) {
    float sum = (sums[0] + sums[1]) + (sums[2] + sums[3]);
    for (int mask = 1; mask < COLUMN_LANES; mask *= 2) sum += shuffle_xor(sum, mask);
    return sum;
}

// Passes a token through a column of the state. Returns its output on all lanes of the column.
template <class T>
DEVICE float delta_step(ColumnState& state, const T* row, const float* rates, int key_dim) {
    const int place = lane() % COLUMN_LANES * 4, column = thread() / COLUMN_LANES;
    float key[ColumnState::FOURS][4], seen[4] = {}, out[4] = {};
    UNROLL
    for (int j = 0; j < ColumnState::FOURS; j++) {
        const int i = j * 4 * COLUMN_LANES + place;
        if (i >= key_dim) break;
        const Four<T> four = *reinterpret_cast<const Four<T>*>(row + key_dim + i);
        UNROLL
        for (int c = 0; c < 4; c++) {
            key[j][c] = to_float(four.values[c]);
            state.values[j][c] *= rates[0];
            seen[c] += state.values[j][c] * key[j][c];
        }
    }
    const float update = rates[1] * (to_float(row[2 * key_dim + column]) - column_sum(seen));
    UNROLL
    for (int j = 0; j < ColumnState::FOURS; j++) {
        const int i = j * 4 * COLUMN_LANES + place;
        if (i >= key_dim) break;
        const Four<T> query = *reinterpret_cast<const Four<T>*>(row + i);
        UNROLL
        for (int c = 0; c < 4; c++) {
            state.values[j][c] += key[j][c] * update;
            out[c] += state.values[j][c] * to_float(query.values[c]);
        }
    }
    return column_sum(out);
}

// Loads the state before a visit.
DEVICE void load_state(ColumnState& state, const Visit& visit, const float* slot, int key_dim) {
    UNROLL
    for (int i = 0; i < ColumnState::FOURS * 4; i++) {
        if (i * COLUMN_LANES >= key_dim || visit.from == CONTINUE) break;
        state.values[i / 4][i % 4] = visit.from == START ? 0.0f : slot[i * threads()];
    }
}

DEVICE void keep_state(const ColumnState& state, float* slot, int key_dim) {
    UNROLL
    for (int i = 0; i < ColumnState::FOURS * 4; i++) {
        if (i * COLUMN_LANES >= key_dim) break;
        slot[i * threads()] = state.values[i / 4][i % 4];
    }
}

// Block x is a walk, block y 32 columns of the values. The block has COLUMN_LANES threads for each of them.
template <class T>
DEVICE void delta_rule(const DeltaRuleArgs& args, char* shared) {
    const int key_dim = static_cast<int>(args.key_dim);
    const int64_t width = args.value_heads * args.value_dim, column = static_cast<int64_t>(block_y()) * DELTA_COLUMNS;
    const DeltaBuffers<T> buffers = {args, shared, column / args.value_dim, column % args.value_dim};
    T* out = static_cast<T*>(args.out) + column + thread() / COLUMN_LANES;
    // a block keeps its columns together, and neighboring threads have neighboring numbers
    const auto slot = [&](uint32_t number) {
        float* states = number >= CACHED ? args.cached_states : args.states + block_x() * args.slots * width * key_dim;
        return states + (number % CACHED * width + column) * key_dim + thread();
    };
    ColumnState state = {};
    for (uint32_t number = args.walks[block_x()]; number < args.walks[block_x() + 1]; number++) {
        const Visit visit = args.visits[number];
        load_state(state, visit, visit.from < CONTINUE ? slot(visit.from) : nullptr, key_dim);
        const int64_t end = static_cast<int64_t>(visit.row) + visit.rows;
        const auto count = [end](int64_t row) { return static_cast<int>(end - row < DELTA_ROWS ? end - row : DELTA_ROWS); };
        buffers.load(0, visit.row, count(visit.row));
        int buffer = 0;
        for (int64_t row = visit.row; row < end; row += DELTA_ROWS) {
            const int64_t next = row + DELTA_ROWS < end ? row + DELTA_ROWS : end;
            buffers.load(buffer ^ 1, next, count(next));
            copy_async_wait<1>();
            sync();
            for (int i = 0; i < count(row); i++) {
                const float value = delta_step(state, buffers.row(buffer, i), buffers.rates(buffer, i), key_dim);
                if (lane() % COLUMN_LANES == 0) out[(row + i) * width] = from_float<T>(value);
            }
            sync();  // the next rows overwrite these
            buffer ^= 1;
        }
        if (visit.keep != NO_SLOT) keep_state(state, slot(visit.keep), key_dim);
    }
}
