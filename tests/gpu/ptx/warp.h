// The state of a warp, and the access of an instruction to its registers.
#pragma once

#include <deque>
#include <type_traits>

#include "program.h"
#include "violation.h"

namespace ptx {

// A set of lanes, one bit each.
using LaneMask = u32;
constexpr LaneMask ALL_LANES = 0xffffffff;

template <class Visit>
void for_each_lane(LaneMask lanes, Visit visit) {
    for (; lanes; lanes &= lanes - 1) visit(__builtin_ctz(lanes));
}

// A cp.async that has not been waited for.
struct PendingCopy {
    u32 to;
    const uint8_t* from;
    u32 source_bytes;  // the remaining bytes are zeros
    u32 group;
};

struct Thread {
    int next_instruction = 0;
    u32 committed_groups = 0;
    std::deque<PendingCopy> copies;
    std::array<uint8_t, 64> local_memory;
};

struct Warp {
    int first_thread = 0;  // in its block
    std::array<Thread, WARP_LANES> threads;
    std::vector<Lanes> registers;
    std::vector<LaneMask> written;  // for each register
    LaneMask live = 0;              // lanes that have not ended
    LaneMask waiting = 0;           // lanes that wait for the others at an instruction of the whole warp
    u32 clock = 0;                  // number of barriers of the warp so far
};

// An instruction with the lanes that execute it.
struct Execution {
    // The value of a register that was never written: NaN as f32, bf16 and f16, and no valid address.
    static constexpr u64 POISON = 0x7fff7fff7fff7fff;

    const Kernel& kernel;
    const Instruction& instruction;
    Warp& warp;
    LaneMask lanes;

    const Lanes& read(Value value) const {
        if (value.is_constant) return kernel.constants[value.index];

        Lanes& values = warp.registers[value.index];
        for_each_lane(lanes & ~warp.written[value.index], [&](int lane) { values[lane] = POISON; });
        return values;
    }

    const Lanes& source(size_t operand, size_t element = 0) const {
        return read(instruction.operands[operand][element]);
    }

    // Returns a register of the first operand. The caller must write all of `lanes`.
    Lanes& destination(size_t element = 0) const {
        const int index = instruction.operands[0][element].index;
        warp.written[index] |= lanes;
        return warp.registers[index];
    }

    // Sets a register of the first operand to `result(lane)`.
    template <class Result>
    void write(Result result, size_t element = 0) const {
        Lanes& values = destination(element);
        if (lanes != ALL_LANES) return for_each_lane(lanes, [&](int lane) { values[lane] = result(lane); });

        // a lane reads only its own values, so the loop can use vectors even if a source is the destination
#pragma GCC ivdep
        for (int lane = 0; lane < WARP_LANES; lane++) values[lane] = result(lane);
    }

    // Sets the first operand to `encode(function(decode(source)...))`, with as many sources as `function` takes.
    template <class Decode, class Function, class Encode>
    void apply(Decode decode, Function function, Encode encode) const {
        using X = decltype(decode(u64{}));
        const Lanes& a = source(1);
        if constexpr (std::is_invocable_v<Function, X>) {
            write([&](int lane) { return encode(function(decode(a[lane]))); });
        } else if constexpr (std::is_invocable_v<Function, X, X>) {
            const Lanes& b = source(2);
            write([&](int lane) { return encode(function(decode(a[lane]), decode(b[lane]))); });
        } else {
            const Lanes& b = source(2);
            const Lanes& c = source(3);
            write([&](int lane) { return encode(function(decode(a[lane]), decode(b[lane]), decode(c[lane]))); });
        }
    }

    // Applies a function to the bits of the sources.
    template <class Function>
    void apply(Function function) const {
        const auto unchanged = [](u64 bits) { return bits; };
        apply(unchanged, function, unchanged);
    }

    // Visits the lanes one by one, and adds the thread to the message of a violation.
    template <class Visit>
    void for_each_thread(Visit visit) const {
        for_each_lane(lanes, [&](int lane) {
            try {
                visit(lane);
            } catch (const Violation& violation) {
                throw Violation("thread " + std::to_string(warp.first_thread + lane) + ": " + violation.what());
            }
        });
    }
};

[[noreturn]] inline void unknown_form() { throw Violation("this form of the instruction is not implemented"); }

}  // namespace ptx
