// Arithmetic, logic, comparisons, moves and conversions. Source: PTX ISA, "Instruction Set".
#include "arithmetic.h"

namespace ptx {
namespace {

// Lambdas instead of function pointers, so that they are inlined in the loops over lanes.
constexpr auto decode_f32 = [](u64 bits) { return as_f32(bits); };
constexpr auto decode_f64 = [](u64 bits) { return as_f64(bits); };
constexpr auto encode_f32 = [](float x) { return f32_bits(x); };
constexpr auto encode_f64 = [](double x) { return bit_cast<u64>(x); };
constexpr auto unchanged = [](u64 bits) { return bits; };

// === floating point ===

template <class Function>
void apply_f32(const Execution& execution, Function function) {
    execution.apply(decode_f32, function, encode_f32);
}

void compute_nearest_f32(const Execution& execution) {
    switch (execution.instruction.opcode) {
    case Opcode::ABS: return apply_f32(execution, [](float x) { return std::fabs(x); });
    case Opcode::NEG: return apply_f32(execution, [](float x) { return -x; });
    case Opcode::COPYSIGN: return apply_f32(execution, [](float sign, float x) { return std::copysign(x, sign); });
    case Opcode::MAX: return apply_f32(execution, [](float x, float y) { return std::fmax(x, y); });
    case Opcode::MIN: return apply_f32(execution, [](float x, float y) { return std::fmin(x, y); });
    case Opcode::ADD: return apply_f32(execution, [](float x, float y) { return x + y; });
    case Opcode::SUB: return apply_f32(execution, [](float x, float y) { return x - y; });
    case Opcode::MUL: return apply_f32(execution, [](float x, float y) { return x * y; });
    case Opcode::DIV: return apply_f32(execution, [](float x, float y) { return x / y; });
    case Opcode::FMA: return apply_f32(execution, [](float x, float y, float z) { return std::fma(x, y, z); });
    case Opcode::RCP: return apply_f32(execution, [](float x) { return 1 / x; });
    case Opcode::SQRT: return apply_f32(execution, [](float x) { return std::sqrt(x); });
    default: unknown_form();
    }
}

void compute_f32(const Execution& execution) {
    const Instruction& instruction = execution.instruction;
    const auto is = [&](Opcode opcode, u32 modifiers) {
        return instruction.opcode == opcode && instruction.modifiers == modifiers;
    };

    if (instruction.modifiers == 0 || instruction.modifiers == RN) {
        compute_nearest_f32(execution);
    } else if (is(Opcode::EX2, APPROX | FTZ)) {
        apply_f32(execution, [](float x) { return approximate(exp2f(flush_subnormal(x)), x, 2); });
    } else if (is(Opcode::RCP, APPROX | FTZ)) {
        apply_f32(execution, [](float x) { return approximate(1 / flush_subnormal(x), x, 1); });
    } else if (is(Opcode::ADD, RZ)) {
        apply_f32(execution, [](double x, double y) { return round_towards_zero(x + y); });
    } else if (is(Opcode::FMA, RM)) {
        apply_f32(execution, [](long double x, float y, float z) { return round_down(x * y + z); });
    } else {
        unknown_form();
    }
}

void compute_f64(const Execution& execution) {
    if (execution.instruction.opcode != Opcode::MUL || execution.instruction.modifiers & ~RN) unknown_form();
    execution.apply(decode_f64, [](double x, double y) { return x * y; }, encode_f64);
}

// === integers ===

// Calls `body` with the function that decodes a register of an integer type.
template <class Body>
void with_integer_decoder(Type type, Body body) {
    if (type.kind == Type::SIGNED) return body([type](u64 bits) { return type.sign_extend(bits); });
    body([type](u64 bits) { return type.truncate(bits); });
}

// Applies a function whose result is the same for signed and unsigned numbers.
template <class Function>
void apply_bits(const Execution& execution, Function function) {
    const Type type = execution.instruction.types[0];
    execution.apply(unchanged, function, [type](u64 bits) { return type.truncate(bits); });
}

// Applies a function to numbers with the sign of the instruction's type.
template <class Function>
void apply_integers(const Execution& execution, Function function) {
    const Type type = execution.instruction.types[0];
    const auto encode = [type](u64 bits) { return type.truncate(bits); };
    with_integer_decoder(type, [&](auto decode) { execution.apply(decode, function, encode); });
}

// Computes mul and mad: the low half of the product, or all of it.
void multiply(const Execution& execution) {
    const Instruction& instruction = execution.instruction;
    const Type type = instruction.types[0];
    const bool is_wide = instruction.modifiers == WIDE && type.bits <= 32;
    if (!is_wide && instruction.modifiers != LO) unknown_form();

    const Type result{type.kind, is_wide ? 2 * type.bits : type.bits};
    const auto product = [type](u64 x, u64 y) { return type.extend(x) * type.extend(y); };
    if (instruction.opcode == Opcode::MUL) {
        execution.apply([=](u64 x, u64 y) { return result.truncate(product(x, y)); });
    } else {
        execution.apply([=](u64 x, u64 y, u64 z) { return result.truncate(product(x, y) + z); });
    }
}

// The distance of a shift is a u32 for all types, and may exceed their width.
u64 shift_left(u64 x, u32 distance) { return distance < 64 ? x << distance : 0; }

u64 shift_right(Type type, u64 x, u32 distance) {
    if (type.kind == Type::SIGNED) return type.sign_extend(x) >> std::min(distance, 63u);
    return distance < 64 ? type.truncate(x) >> distance : 0;
}

template <class Integer>
Integer nonzero(Integer divisor) {
    if (divisor == 0) throw Violation("division by zero");
    return divisor;
}

void insert_bit_field(const Execution& execution) {
    const Lanes& field = execution.source(1);
    const Lanes& base = execution.source(2);
    const Lanes& start = execution.source(3);
    const Lanes& length = execution.source(4);
    execution.write([&](int lane) {
        const u64 mask = shift_left(shift_left(1, length[lane]) - 1, start[lane]);
        const u64 bits = (base[lane] & ~mask) | (shift_left(field[lane], start[lane]) & mask);
        return execution.instruction.types[0].truncate(bits);
    });
}

void compute_integer(const Execution& execution) {
    const Instruction& instruction = execution.instruction;
    const Type type = instruction.types[0];
    if (instruction.opcode == Opcode::MUL || instruction.opcode == Opcode::MAD) return multiply(execution);
    if (instruction.modifiers) unknown_form();

    switch (instruction.opcode) {
    case Opcode::ADD: return apply_bits(execution, [](u64 x, u64 y) { return x + y; });
    case Opcode::SUB: return apply_bits(execution, [](u64 x, u64 y) { return x - y; });
    case Opcode::NEG: return apply_bits(execution, [](u64 x) { return -x; });
    case Opcode::NOT: return apply_bits(execution, [](u64 x) { return ~x; });
    case Opcode::AND: return apply_bits(execution, [](u64 x, u64 y) { return x & y; });
    case Opcode::OR: return apply_bits(execution, [](u64 x, u64 y) { return x | y; });
    case Opcode::XOR: return apply_bits(execution, [](u64 x, u64 y) { return x ^ y; });
    case Opcode::SHL: return apply_bits(execution, [](u64 x, u64 y) { return shift_left(x, y); });
    case Opcode::SHR: return apply_bits(execution, [type](u64 x, u64 y) { return shift_right(type, x, y); });
    case Opcode::MIN: return apply_integers(execution, [](auto x, auto y) { return std::min(x, y); });
    case Opcode::MAX: return apply_integers(execution, [](auto x, auto y) { return std::max(x, y); });
    case Opcode::DIV: return apply_integers(execution, [](auto x, auto y) { return x / nonzero(y); });
    case Opcode::REM: return apply_integers(execution, [](auto x, auto y) { return x % nonzero(y); });
    case Opcode::BFI: return insert_bit_field(execution);
    default: unknown_form();
    }
}

// === all types ===

void compare(const Execution& execution) {
    const u32 accepted = execution.instruction.modifiers;
    if (accepted & ~(LESS | EQUAL | GREATER | UNORDERED)) unknown_form();
    const auto holds = [accepted](auto x, auto y) {
        const u32 outcome = x < y ? LESS : x > y ? GREATER : x == y ? EQUAL : UNORDERED;
        return (accepted & outcome) != 0;
    };

    const Type type = execution.instruction.types[0];
    if (type.is_f32()) return execution.apply(decode_f32, holds, unchanged);
    if (type.is_f64()) return execution.apply(decode_f64, holds, unchanged);
    if (!type.is_integer()) unknown_form();
    with_integer_decoder(type, [&](auto decode) { execution.apply(decode, holds, unchanged); });
}

// Copies a register, splits it into two halves, or joins two halves. The first half is the lower one.
void move(const Execution& execution) {
    const auto& operands = execution.instruction.operands;
    const size_t registers = operands[0].size() + operands[1].size();
    if (registers == 2) return apply_bits(execution, unchanged);
    if (registers != 3) unknown_form();

    const Type half{Type::UNSIGNED, execution.instruction.types[0].bits / 2};
    const Lanes& first = execution.source(1);
    if (operands[0].size() == 2) {
        execution.write([&](int lane) { return half.truncate(first[lane]); }, 0);
        execution.write([&](int lane) { return half.truncate(first[lane] >> half.bits); }, 1);
    } else {
        const Lanes& second = execution.source(1, 1);
        execution.write([&](int lane) {
            return half.truncate(first[lane]) | half.truncate(second[lane]) << half.bits;
        });
    }
}

// === conversions ===

void convert_integer(const Execution& execution, Type to, Type from) {
    const u32 modifiers = execution.instruction.modifiers;
    if (to.is_integer() && !modifiers) return apply_bits(execution, [from](u64 x) { return from.extend(x); });
    if (to.kind != Type::FLOAT || modifiers != RN) unknown_form();

    with_integer_decoder(from, [&](auto decode) {
        if (to.is_f32()) return execution.apply(decode, [](auto x) { return static_cast<float>(x); }, encode_f32);
        execution.apply(decode, [](auto x) { return static_cast<double>(x); }, encode_f64);
    });
}

u64 round_to_s32(float x) {
    const double rounded = std::isnan(x) ? 0 : std::clamp<double>(std::nearbyint(x), INT32_MIN, INT32_MAX);
    return static_cast<u32>(static_cast<int32_t>(rounded));
}

void convert_f32(const Execution& execution, Type to) {
    const u32 modifiers = execution.instruction.modifiers;
    const auto round = [to](u64 x) { return to_half(to.kind, as_f32(x)); };

    if (to.is_half() && to.bits == 16 && modifiers == RN) {
        execution.apply(round);
    } else if (to.is_half() && modifiers == RN) {
        execution.apply([=](u64 upper, u64 lower) { return round(upper) << 16 | round(lower); });
    } else if (to.is_f32() && modifiers == SAT) {
        apply_f32(execution, [](float x) { return x > 0 ? std::min(x, 1.0f) : 0.0f; });
    } else if (to.kind == Type::SIGNED && to.bits == 32 && modifiers == RNI) {
        execution.apply(decode_f32, round_to_s32, unchanged);
    } else {
        unknown_form();
    }
}

void convert(const Execution& execution) {
    const u32 modifiers = execution.instruction.modifiers;
    const Type to = execution.instruction.types[0];
    const Type from = execution.instruction.types[1];

    if (from.is_integer()) {
        convert_integer(execution, to, from);
    } else if (from.is_f32()) {
        convert_f32(execution, to);
    } else if (to.is_f32() && from.is_half() && !modifiers) {
        execution.apply([from](u64 x) { return f32_bits(from_half(from.kind, x)); });
    } else if (to.is_f32() && from.is_f64() && modifiers == RN) {
        execution.apply(decode_f64, [](double x) { return static_cast<float>(x); }, encode_f32);
    } else {
        unknown_form();
    }
}

}  // namespace

void compute(const Execution& execution) {
    switch (execution.instruction.opcode) {
    case Opcode::MOV: return move(execution);
    case Opcode::CVT: return convert(execution);
    case Opcode::SETP: return compare(execution);
    case Opcode::SELP: return apply_bits(execution, [](u64 x, u64 y, u64 condition) { return condition & 1 ? x : y; });
    // a generic access counts as global, so one to another address space fails as an invalid address
    case Opcode::CVTA: return execution.apply(unchanged);
    default: break;
    }

    const Type type = execution.instruction.types[0];
    if (type.is_integer()) return compute_integer(execution);
    if (type.is_f32()) return compute_f32(execution);
    if (type.is_f64()) return compute_f64(execution);
    unknown_form();
}

}  // namespace ptx
