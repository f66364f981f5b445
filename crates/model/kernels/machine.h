// The interface between the kernels and the machine that runs them. On a GPU these functions are instructions
// (machine_cuda.h). On a CPU, fibers emulate the threads of a block, including the layout of tensor core fragments
// (machine_host.h). So the index arithmetic of the kernels can be tested without a GPU.
//
//   thread(), threads(), block_x(), block_y()      thread index, block size and block index; blocks have one dimension
//   sync()                                         barrier for all threads of the block
//   sync_warp(), shuffle_xor(x, mask)              barrier and exchange for the 32 threads of a warp
//   combine_lanes(x, operation)                    the result of an operation on all lanes, the same on each, in a fixed order
//   load_matrices, load_matrices_transposed, mma   tensor cores: PTX ISA, ldmatrix and mma.m16n8k16
//   copy_async, copy_async_commit, copy_async_wait copy 16 bytes to shared memory; zeros if not valid
//   to_float, from_float<T>                        conversion of bf16 and f16, rounded to nearest even
//   larger(a, b)                                   the larger number, or the one that is a number
#pragma once

#include <stddef.h>
#include <stdint.h>

#if defined(__CUDACC__)
#include "machine_cuda.h"
#else
#include "machine_host.h"
#endif

constexpr int WARP = 32;
constexpr float LOG2_E = 1.4426950408889634f;

DEVICE int lane() { return thread() % WARP; }
DEVICE int warp() { return thread() / WARP; }

// 16 bytes of numbers, which a thread loads at once.
template <class T>
struct alignas(16) Pack {
    static constexpr int SIZE = 16 / sizeof(T);
    T values[SIZE];
};

template <class T>
DEVICE Pack<T> load_pack(const T* from) {
    return *reinterpret_cast<const Pack<T>*>(from);
}

// Loads consecutive 16-bit numbers as registers of the tensor cores: two in each, `WORDS` registers.
template <int WORDS, class T>
DEVICE void load_words(uint32_t (&words)[WORDS], const T* from) {
    struct alignas(4 * WORDS) Words {
        uint32_t words[WORDS];
    };
    const Words loaded = *reinterpret_cast<const Words*>(from);
    UNROLL
    for (int i = 0; i < WORDS; i++) words[i] = loaded.words[i];
}

// Four neighboring numbers, which a lane loads at once.
template <class T>
struct alignas(4 * sizeof(T)) Four {
    T values[4];
};

// The f32 numbers that belong to a pack, loaded 16 bytes at a time.
template <int SIZE>
struct Floats {
    float values[SIZE];
};

// The emulation exchanges all numbers at once, which is much faster there.
#if defined(__CUDACC__)
template <int SIZE>
DEVICE Floats<SIZE> shuffle_xor(Floats<SIZE> x, int mask) {
    UNROLL
    for (int i = 0; i < SIZE; i++) x.values[i] = shuffle_xor(x.values[i], mask);
    return x;
}
#endif

template <int SIZE>
DEVICE Floats<SIZE> load_floats(const float* from) {
    Floats<SIZE> floats;
    UNROLL
    for (int i = 0; i < SIZE; i += Pack<float>::SIZE) {
        const Pack<float> pack = load_pack(from + i);
        UNROLL
        for (int k = 0; k < Pack<float>::SIZE; k++) floats.values[i + k] = pack.values[k];
    }
    return floats;
}

template <class T>
DEVICE void store_pack(T* to, const Pack<T>& pack) {
    *reinterpret_cast<Pack<T>*>(to) = pack;
}

// Returns the sum over a warp on every lane, in a fixed order.
template <class X>
DEVICE X warp_sum(X x) {
    return combine_lanes(x, [](X a, X b) { return a + b; });
}

DEVICE float warp_max(float x) {
    return combine_lanes(x, [](float a, float b) { return larger(a, b); });
}

// Returns the sum over a block on every thread, in a fixed order. `scratch` holds one float per warp.
DEVICE float block_sum(float x, float* scratch) {
    x = warp_sum(x);
    sync();  // all threads have read the previous sum
    if (lane() == 0) scratch[warp()] = x;
    sync();
    float sum = 0;
    for (int other = 0; other < threads() / WARP; other++) sum += scratch[other];
    return sum;
}
