// Parsed PTX: kernels, their instructions and their operands.
#pragma once

#include <array>
#include <map>
#include <string>
#include <vector>

#include "numbers.h"

namespace ptx {

constexpr int WARP_LANES = 32;
// The address of dynamic shared memory. The first KiB is reserved on sm_80 and later.
constexpr u32 SHARED_BASE = 1024;

// A value for each lane of a warp.
struct alignas(64) Lanes : std::array<u64, WARP_LANES> {};

enum class Opcode {
    ABS, ADD, AND, BAR, BFI, BRA, COPYSIGN, CP, CVT, CVTA, DIV, EX2, FMA, LD, LDMATRIX, MAD, MAX, MIN, MMA, MOV, MUL,
    NEG, NOT, OR, RCP, REM, RET, SELP, SETP, SHFL, SHL, SHR, SQRT, ST, SUB, XOR,
};

// The parts of an instruction's name that change what it does, as flags.
enum Modifier : u32 {
    RN = 1 << 0, RZ = 1 << 1, RM = 1 << 2, RNI = 1 << 3, SAT = 1 << 4, APPROX = 1 << 5, FTZ = 1 << 6,
    LO = 1 << 7, WIDE = 1 << 8,
    // the outcomes for which a comparison is true
    LESS = 1 << 9, EQUAL = 1 << 10, GREATER = 1 << 11, UNORDERED = 1 << 12,
    PARAM = 1 << 13, SHARED = 1 << 14, LOCAL = 1 << 15,
    COMMIT_GROUP = 1 << 16, WAIT_GROUP = 1 << 17,
    TRANS = 1 << 18, WARP = 1 << 19, ALIGNED = 1 << 20, HALF_DEPTH = 1 << 21,
};

// The registers that a launch sets. They are the first ones of each kernel.
enum SpecialRegister { THREAD_X, THREADS_X, BLOCK_X, BLOCK_Y, SPECIAL_REGISTERS };

// A register or a constant of the kernel.
struct Value {
    bool is_constant;
    int index;
};

// One value, or several in braces or around "|".
using Operand = std::vector<Value>;

struct Instruction {
    Opcode opcode;
    u32 modifiers = 0;
    std::vector<Type> types;
    std::vector<Operand> operands;
    int64_t address_offset = 0;
    Operand guard;  // the predicate after "@", or empty
    bool is_guard_negated = false;
    int target = 0;  // index of the instruction that a branch goes to
    int line = 0;

    bool has(Modifier modifier) const { return modifiers & modifier; }
};

struct Kernel {
    size_t argument_bytes = 0;
    unsigned max_threads = 1024;
    size_t registers = SPECIAL_REGISTERS;
    std::vector<Lanes> constants;
    std::vector<Instruction> instructions;
};

struct Program {
    std::map<std::string, Kernel> kernels;
    // Constant tables in global memory. Operands hold their addresses.
    std::map<std::string, std::vector<uint8_t>> tables;
};

}  // namespace ptx
