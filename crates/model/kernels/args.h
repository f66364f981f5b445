// The arguments of the kernels. Every field is 8 bytes wide, so that src/device/kernels.rs can pass them as a list of
// words in the same order. Pointers refer to the device's memory. Matrices are row-major. Strides are numbers of
// elements.
#pragma once

#include <stdint.h>

// Marks the number of a row or of a state as one in the pool of the prefix cache. See src/device/pool.rs.
constexpr uint32_t CACHED = 1u << 30;
// Number of tokens of a page of the prefix cache.
constexpr int PAGE_TOKENS = 64;

// Consecutive query rows of one segment. See src/device/plan.rs.
struct Tile {
    uint32_t row;       // first row in the query matrix
    uint32_t rows;      // limited by the number of threads of the block
    uint32_t position;  // position of the first row in its conversation
    uint32_t segment;
};

// A segment of the prefix tree. See src/device/plan.rs.
struct Segment {
    uint32_t row;       // first row in the key and value matrices
    uint32_t position;  // position of its first token
    uint32_t parent;    // or NO_PARENT
    uint32_t pages;     // of a root after a cached prefix: index of the prefix's first page in the list of pages
};

// A page or a state that a step writes to the pool. See src/device/plan.rs.
struct CacheWrite {
    uint32_t slot;
    uint32_t position;  // position of the page's last token
    uint32_t segment;   // the segment of that token
    uint32_t unused;
};

// Consecutive rows of a step that are computed with the same adapter. See src/device/plan.rs.
struct AdapterTile {
    uint32_t row;
    uint32_t rows;     // at most LORA_ROWS
    uint32_t adapter;  // from 0
    uint32_t unused;
};

// The update of a part of a projection by an adapter: out[:, first .. first + columns] += x a^T b^T. See
// src/device/adapters.rs.
struct Update {
    const void* a;  // [rank, inputs]
    const void* b;  // [columns, rank], times the scale of the adapter
    uint64_t rank;  // a multiple of RANK_STEP; 0 if the adapter leaves the part as it is
    uint64_t first;
    uint64_t columns;
};

// Consecutive rows of a segment, which a gated delta rule passes through. See src/device/walks.rs.
struct Visit {
    uint32_t row;
    uint32_t rows;
    uint32_t from;  // the state before them: START, CONTINUE, or the number of a slot, which may be CACHED
    uint32_t keep;  // number of the slot for the state after them, which may be CACHED, or NO_SLOT
};

struct EmbedArgs {
    const uint32_t* tokens;  // [rows]
    const void* weight;      // [vocab, hidden]
    void* out;               // [rows, hidden]
    int64_t hidden;
    double scale;
    uint64_t* checksums;  // [rows], or null: checksum of each token's id and embedding
};

// x = the sum of `parts` in order; b = branch_weight ? norm(x) * branch_weight : x; h = residual ? residual + b : b.
// Writes h to `residual_out` and norm(h) * weight to `out`, unless they are null.
struct NormArgs {
    const void* x;  // [parts][rows, hidden]
    int64_t parts;
    int64_t part_stride;
    const void* residual;       // [rows, hidden], or null
    void* residual_out;         // [rows, hidden], or null; may be `residual`
    const float* branch_weight;  // [hidden], or null
    const float* weight;         // [hidden], or null
    void* out;                   // [rows, hidden], only written with `weight`
    int64_t hidden;
    double eps;
};

struct RopeTableArgs {
    const uint32_t* positions;         // [rows]
    const float* inverse_frequencies;  // [pairs]
    float* table;                      // [rows, pairs, 2]: cosine, sine
    int64_t pairs;
};

// Adds the bias and applies the norm of the heads, if they are not null. Then applies the rotary embedding in place.
struct RopeArgs {
    void* x;  // [rows, heads x head_dim]
    int64_t stride;
    const float* table;  // [rows, rotated / 2, 2]
    int64_t heads;
    int64_t head_dim;
    int64_t rotated;  // number of elements of a head that are rotated, from its start
    const float* bias;    // [heads x head_dim], or null
    const float* weight;  // [head_dim], or null
    double eps;
};

struct GatedArgs {
    const void* gate_up;  // [rows, 2 x width]: gate, then up
    void* out;            // [rows, width]
    int64_t width;
    int64_t gelu;  // 1: gelu with tanh, 0: silu
};

// x = norm(x) * weight, if `weight` is not null. Then x = x * silu(gate) or x * sigmoid(gate), in place.
struct GateHeadsArgs {
    void* x;  // [rows, heads x head_dim]
    int64_t stride;
    const void* gate;  // [rows, heads x head_dim]
    int64_t gate_stride;
    const float* weight;  // [head_dim], or null
    int64_t heads;
    int64_t head_dim;
    double eps;
    int64_t silu;
};

// The inputs of a gated delta rule: a causal convolution of queries, keys and values, and the rates of the updates.
struct DeltaInputsArgs {
    const void* x;  // [rows, stride]: queries, keys, values, gates, strengths, decays
    int64_t stride;
    const uint32_t* previous;  // [rows]: row of the token before, NO_ROW, or the CACHED slot of the state before
    const void* history;       // [slots of the pool, taps - 1, queries, keys and values]: the last rows before a state
    const float* filters;      // [queries, keys and values, taps]
    int64_t taps;
    const float* decay_bias;  // [value_heads]
    const float* decay_rate;  // [value_heads], negative
    void* out;                // [rows, queries, keys and values]
    float* rates;             // [rows, value_heads, 2]: decay factor of the state, strength of the update
    int64_t first;            // row of the first block
    int64_t key_heads;
    int64_t key_dim;
    int64_t value_heads;
    int64_t value_dim;
};

// A gated delta rule over the rows of each walk, with the outputs of DeltaInputsArgs.
struct DeltaRuleArgs {
    const void* inputs;
    const float* rates;
    void* out;  // [rows, value_heads x value_dim]
    const Visit* visits;
    const uint32_t* walks;  // [walks + 1]: first visit of each walk, and the end of the last one
    float* states;          // [walks, slots, value_heads x value_dim, key_dim]
    int64_t slots;
    float* cached_states;  // [slots of the pool, value_heads x value_dim, key_dim]
    int64_t key_heads;
    int64_t key_dim;
    int64_t value_heads;
    int64_t value_dim;
};

struct AttentionArgs {
    const void* queries;  // [rows, heads x head_dim]
    int64_t query_stride;
    const void* keys;  // [rows, kv_heads x head_dim]
    const void* values;
    const float* value_bias;  // [kv_heads x head_dim], or null
    int64_t key_stride;
    void* out;  // [rows, heads x head_dim]
    int64_t out_stride;
    const Tile* tiles;
    const Segment* segments;
    int64_t head_dim;
    int64_t group;  // number of query heads per key head
    double scale;
    double soft_cap;  // 0: none
    int64_t window;   // sliding window: number of keys of a query, itself included; 0: all
    const uint32_t* pages;    // the slots of the pages of all cached prefixes
    const void* cached_keys;  // [slots of the pool, PAGE_TOKENS, kv_heads x head_dim]
    const void* cached_values;
    int64_t cached_stride;
};

// Copies the last `rows` rows of the path of each write to its slot.
struct CacheRowsArgs {
    const void* x;
    int64_t stride;
    void* out;  // [slots of the pool, rows, width]
    int64_t rows;
    int64_t width;  // a multiple of 4
    const CacheWrite* writes;
    const Segment* segments;
};

// out[i] = x[rows[i]] if first <= rows[i] < end. Other rows of `out` are set to zeros, or kept if `leave` is set.
struct GatherArgs {
    const void* x;
    const uint32_t* rows;
    void* out;  // [count, width]
    int64_t width;
    int64_t stride;  // stride of x
    int64_t first;
    int64_t end;
    int64_t leave;
};

// inner = x a^T for each part of the projection. All addresses are those of the first row of the step.
struct ShrinkArgs {
    const void* x;  // [rows, inputs]
    void* inner;    // [rows, parts, rank]
    const AdapterTile* tiles;
    const Update* updates;  // [adapters, parts]
    int64_t parts;
    int64_t rank;  // the highest of all updates
    int64_t inputs;
};

// out += inner b^T for each part of the projection.
struct ExpandArgs {
    const void* inner;  // [rows, parts, rank]
    void* out;          // [rows, stride]
    const AdapterTile* tiles;
    const Update* updates;  // [adapters, parts]
    int64_t parts;
    int64_t rank;
    int64_t stride;
};

// The logits x weight^T of some sections of the vocabulary. Section i begins at the token vocab * i / all_sections.
struct LabelLogitsArgs {
    const void* x;  // [rows, hidden]
    int64_t rows;
    int64_t hidden;
    const void* weight;  // [tokens of the sections, hidden]
    int64_t vocab;
    int64_t all_sections;
    int64_t first_section;
    int64_t sections;
    double soft_cap;               // 0: none
    const uint32_t* label_starts;  // [rows + 1]: index of each row's first label, and the end of the last row's
    const uint32_t* labels;        // token ids
    float* out;                    // the logit of each label; those outside of the sections are not written
    float* section_sums;           // [rows, sections]: log-sum-exp of the logits
};

// Combines the log-sum-exp of consecutive sections.
struct LabelPartsArgs {
    const float* section_sums;  // [count, sections]
    int64_t sections;
    float* out;  // [count]
};

// Fills a buffer with random numbers from a hash of a counter: out[i] = (uniform(seed, i) - 1/2) * scale + offset.
struct FillArgs {
    void* out;
    int64_t count;
    uint64_t seed;
    double scale;
    double offset;
};
