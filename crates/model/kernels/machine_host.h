// The implementation of machine.h for CPUs. It runs the blocks of a kernel one after another. The threads of a block
// are fibers on one thread of the operating system, and switch when they wait for each other. It is slow, but has the
// same arithmetic.
#pragma once

#include <math.h>
#include <setjmp.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <ucontext.h>

#include <deque>
#include <memory>
#include <vector>

#define DEVICE inline
#define UNROLL
#define UNROLL_BY(times)

// === numbers ===

struct bf16 {
    uint16_t bits;
};
struct f16 {
    _Float16 value;
};

inline float to_float(float x) { return x; }
inline float to_float(bf16 x) {
    const uint32_t bits = static_cast<uint32_t>(x.bits) << 16;
    float value;
    memcpy(&value, &bits, sizeof value);
    return value;
}
inline float to_float(f16 x) { return static_cast<float>(x.value); }

template <class T>
T from_float(float x);
template <>
inline float from_float<float>(float x) { return x; }
template <>
inline bf16 from_float<bf16>(float x) {
    uint32_t bits;
    memcpy(&bits, &x, sizeof bits);
    if (x != x) return bf16{0x7fff};
    return bf16{static_cast<uint16_t>((bits + 0x7fff + ((bits >> 16) & 1)) >> 16)};
}
template <>
inline f16 from_float<f16>(float x) { return f16{static_cast<_Float16>(x)}; }

template <class T>
uint32_t pack_two(float first, float second) {
    const T two[2] = {from_float<T>(first), from_float<T>(second)};
    uint32_t word;
    memcpy(&word, two, sizeof word);
    return word;
}

template <class T>
void unpack_two(uint32_t word, float (&numbers)[2]) {
    T two[2];
    memcpy(two, &word, sizeof word);
    for (int i = 0; i < 2; i++) numbers[i] = to_float(two[i]);
}

inline float larger(float a, float b) { return a > b || b != b ? a : b; }  // fmaxf is a call
inline float exp2_quick(float x) { return exp2f(x); }
inline float reciprocal_quick(float x) { return 1.0f / x; }

// === the block ===

namespace host {

constexpr int LANES = 32;
constexpr size_t STACK = 64 << 10;

// A place to return to. The C library's jumps also look for cleanup handlers, which takes most of their time.
#if defined(__x86_64__)
typedef void* Place[5];
#define MARK(place) __builtin_setjmp(place)
#define RETURN_TO(place) __builtin_longjmp(place, 1)
#else
typedef jmp_buf Place;
#define MARK(place) _setjmp(place)
#define RETURN_TO(place) _longjmp(place, 1)
#endif

// A thread of a block. Fibers are reused for all blocks that run on a thread of the operating system: creating a
// context takes two system calls, switching none.
struct Fiber {
    std::unique_ptr<char[]> stack{new char[STACK]};
    Place place;
    bool started = false;
    unsigned exchanges = 0;  // number of exchanges in the warp so far, whose parity selects the slots
};

// Returns a fiber of this thread of the operating system. Creates it if necessary.
inline Fiber& fiber(size_t number) {
    static thread_local std::deque<Fiber> fibers;
    while (fibers.size() <= number) fibers.emplace_back();
    return fibers[number];
}

// A range of a block's threads.
struct Range {
    int first = 0, end = 0;
};

// A barrier for the threads of a warp or of a block.
struct Barrier {
    Range threads;
    int arrived = 0;
};

// The words of each lane of a warp.
typedef uint64_t Words[LANES][8];

// The words that lanes pass to each other. There are two sets, so that the next exchange can begin while this one is
// being read.
struct Slots {
    Words words[2];
};

struct Block {
    int threads = 0, x = 0, y = 0, current = 0, running = 0;
    void (*kernel)(const void*, char*) = nullptr;
    const void* args = nullptr;
    char* shared = nullptr;
    std::vector<Fiber*> fibers;
    std::vector<Range> ready;  // threads that can go on, the next ones last; no range is empty
    std::vector<Barrier> warps;
    std::vector<Slots> slots;
    Barrier all;
    Place launcher;
};

inline Block*& block() {
    static thread_local Block* current = nullptr;
    return current;
}

void fiber_main();

// Switches to the next thread of the block that can go on, or to the launcher if there is none.
// It is not inlined, because a function that marks a place must not return to one.
[[noreturn, gnu::noinline]] inline void go_on(Block& b) {
    if (b.ready.empty()) {
        if (b.running > 0) {
            fprintf(stderr, "%d threads of a kernel wait for threads that have ended\n", b.running);
            abort();
        }
        RETURN_TO(b.launcher);
    }
    Range& range = b.ready.back();
    b.current = range.first++;
    if (range.first == range.end) b.ready.pop_back();
    Fiber& next = *b.fibers[b.current];
    if (next.started) RETURN_TO(next.place);
    next.started = true;
    ucontext_t start;
    getcontext(&start);
    start.uc_stack.ss_sp = next.stack.get();
    start.uc_stack.ss_size = STACK;
    start.uc_link = nullptr;
    makecontext(&start, fiber_main, 0);
    setcontext(&start);
    abort();
}

// Waits until all threads of the barrier have arrived. The last one runs `last` before it lets the others go on.
template <class Last>
void wait(Barrier& barrier, Last last) {
    Block& b = *block();
    const int number = b.current;
    const auto [first, end] = barrier.threads;
    if (++barrier.arrived < end - first) {
        if (MARK(b.fibers[number]->place) == 0) go_on(b);
        return;
    }
    last();
    barrier.arrived = 0;
    if (number + 1 < end) b.ready.push_back({number + 1, end});
    if (first < number) b.ready.push_back({first, number});
}
inline void wait(Barrier& barrier) {
    wait(barrier, [] {});
}

inline void fiber_main() {
    for (;;) {
        Block& b = *block();
        b.kernel(b.args, b.shared);
        b.running--;
        if (MARK(b.fibers[b.current]->place) == 0) go_on(b);
    }
}

inline void run(Block& b) {
    for (Fiber* fiber : b.fibers) fiber->exchanges = 0;
    b.running = b.threads;
    b.ready.push_back({0, b.threads});
    if (MARK(b.launcher) == 0) go_on(b);
}

// Runs a kernel on a grid of blocks.
inline void launch(void (*kernel)(const void*, char*), const void* args, const unsigned (&shape)[4]) {
    const unsigned grid_x = shape[0], grid_y = shape[1], threads = shape[2], shared = shape[3];
    Block b;
    b.threads = static_cast<int>(threads);
    b.kernel = kernel;
    b.args = args;
    std::vector<uint64_t> memory(shared / 8 + 2);
    b.shared = reinterpret_cast<char*>((reinterpret_cast<uintptr_t>(memory.data()) + 15) / 16 * 16);
    for (size_t number = 0; number < threads; number++) b.fibers.push_back(&fiber(number));
    for (int first = 0; first < b.threads; first += LANES) b.warps.push_back({{first, first + LANES}});
    b.slots.resize(threads / LANES);
    b.all.threads = {0, b.threads};
    block() = &b;
    for (unsigned y = 0; y < grid_y; y++) {
        for (unsigned x = 0; x < grid_x; x++) {
            b.x = static_cast<int>(x);
            b.y = static_cast<int>(y);
            run(b);
        }
    }
    block() = nullptr;
}

// Waits until every lane has passed its value, and returns the words of all lanes. The last lane runs `change` on them.
template <class Value, class Change>
const Words& exchange(const Value& own, Change change) {
    static_assert(sizeof(Value) <= sizeof(Words) / LANES, "more than a slot holds");
    Block& b = *block();
    const int number = b.current, warp = number / LANES;
    const unsigned set = b.fibers[number]->exchanges++ % 2;
    Words& words = b.slots[warp].words[set];
    memcpy(words[number % LANES], &own, sizeof own);
    wait(b.warps[warp], [&] { change(words); });
    return words;
}
template <class Value>
const Words& exchange(const Value& own) {
    return exchange(own, [](Words&) {});
}

template <class Value>
Value of_lane(const Words& words, int lane) {
    Value value;
    memcpy(&value, words[lane], sizeof value);
    return value;
}

}  // namespace host

inline int thread() { return host::block()->current; }
inline int threads() { return host::block()->threads; }
inline int block_x() { return host::block()->x; }
inline int block_y() { return host::block()->y; }
inline void sync() { host::wait(host::block()->all); }
inline void sync_warp() { host::wait(host::block()->warps[static_cast<size_t>(thread() / host::LANES)]); }

template <class X>
X shuffle_xor(X x, int mask) {
    return host::of_lane<X>(host::exchange(x), (thread() % host::LANES) ^ mask);
}

// Combines the lanes in the same pairs as shuffles with the masks 16, 8, 4, 2 and 1 do, but waits only once.
template <class X, class Operation>
X combine_lanes(X x, Operation operation) {
    const host::Words& all = host::exchange(x);
    X values[host::LANES];
    for (int lane = 0; lane < host::LANES; lane++) values[lane] = host::of_lane<X>(all, lane);
    for (int half = host::LANES / 2; half > 0; half /= 2) {
        for (int lane = 0; lane < half; lane++) values[lane] = operation(values[lane], values[lane + half]);
    }
    return values[0];
}

// === tensor cores: the fragments of PTX ISA 9.7.14.5.8 (mma.m16n8k16) and 9.7.14.5.15 (ldmatrix) ===

inline void load_matrices(uint32_t (&r)[4], const void* row) {
    const host::Words& rows = host::exchange(row);
    const int lane = thread() % host::LANES;
    for (int matrix = 0; matrix < 4; matrix++) {
        const auto* from = static_cast<const char*>(host::of_lane<const void*>(rows, matrix * 8 + lane / 4));
        memcpy(&r[matrix], from + lane % 4 * 4, 4);
    }
}

inline void load_matrices_transposed(uint32_t (&r)[4], const void* row) {
    const host::Words& rows = host::exchange(row);
    const int lane = thread() % host::LANES;
    for (int matrix = 0; matrix < 4; matrix++) {
        uint16_t two[2];
        for (int k = 0; k < 2; k++) {
            const auto* from = static_cast<const char*>(host::of_lane<const void*>(rows, matrix * 8 + lane % 4 * 2 + k));
            memcpy(&two[k], from + lane / 4 * 2, 2);
        }
        memcpy(&r[matrix], two, 4);
    }
}

namespace host {

// The registers of a lane for a product of matrices.
struct Fragments {
    float c[4];
    uint32_t a[4], b[2];
};

typedef float Four __attribute__((vector_size(16)));

// Computes the products of a warp, and replaces c. Element (row, column) of c is in lane row % 8 * 4 + column / 2,
// register row / 8 * 2 + column % 2. Element (row, k) of a is in lane row % 8 * 4 + k % 8 / 2, register
// row / 8 + k / 8 * 2, half k % 2. Element (k, column) of b is in lane column * 4 + k % 8 / 2, register k / 8, half k % 2.
template <class T>
void multiply_fragments(Words& words) {
    float a[16][16], b[16][8], c[16][8];
    for (int lane = 0; lane < LANES; lane++) {
        const auto own = of_lane<Fragments>(words, lane);
        const int group = lane / 4, member = lane % 4;
        for (int i = 0; i < 4; i++) {
            float two[2];
            unpack_two<T>(own.a[i], two);
            memcpy(&a[group + i % 2 * 8][i / 2 * 8 + member * 2], two, sizeof two);
        }
        for (int i = 0; i < 2; i++) {
            float two[2];
            unpack_two<T>(own.b[i], two);
            for (int half = 0; half < 2; half++) b[i * 8 + member * 2 + half][group] = two[half];
            memcpy(&c[group + i * 8][member * 2], &own.c[i * 2], sizeof two);
        }
    }
    for (int row = 0; row < 16; row++) {
        Four sums[2], columns[2];
        memcpy(sums, c[row], sizeof sums);
        for (int k = 0; k < 16; k++) {
            memcpy(columns, b[k], sizeof columns);
            for (int i = 0; i < 2; i++) sums[i] += a[row][k] * columns[i];
        }
        memcpy(c[row], sums, sizeof sums);
    }
    for (int lane = 0; lane < LANES; lane++) {
        auto* own = reinterpret_cast<char*>(words[lane]) + offsetof(Fragments, c);
        for (int i = 0; i < 2; i++) memcpy(own + i * 8, &c[lane / 4 + i * 8][lane % 4 * 2], 8);
    }
}

}  // namespace host

template <class T>
void mma(float (&c)[4], const uint32_t (&a)[4], uint32_t b0, uint32_t b1) {
    const host::Fragments own = {{c[0], c[1], c[2], c[3]}, {a[0], a[1], a[2], a[3]}, {b0, b1}};
    const host::Words& all = host::exchange(own, host::multiply_fragments<T>);
    memcpy(c, host::of_lane<host::Fragments>(all, thread() % host::LANES).c, sizeof c);
}

inline void copy_async(void* to_shared, const void* from, bool valid) {
    if (valid) {
        memcpy(to_shared, from, 16);
    } else {
        memset(to_shared, 0, 16);
    }
}
inline void copy_async_commit() {}
template <int PENDING>
void copy_async_wait() {}
