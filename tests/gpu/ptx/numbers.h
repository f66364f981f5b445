// The number formats and the rounding modes of PTX. Registers hold every value as 64 bits.
#pragma once

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <cstring>

namespace ptx {

using u16 = uint16_t;
using u32 = uint32_t;
using u64 = uint64_t;

// The type of an instruction. A predicate is an unsigned number of 1 bit. F16 and BF16 of 32 bits are pairs.
struct Type {
    enum Kind { UNSIGNED, SIGNED, FLOAT, F16, BF16 };
    Kind kind;
    int bits;

    bool is_integer() const { return kind == UNSIGNED || kind == SIGNED; }
    bool is_half() const { return kind == F16 || kind == BF16; }
    bool is_f32() const { return kind == FLOAT && bits == 32; }
    bool is_f64() const { return kind == FLOAT && bits == 64; }

    u64 truncate(u64 value) const { return value & (~u64{0} >> (64 - bits)); }
    int64_t sign_extend(u64 value) const { return static_cast<int64_t>(value << (64 - bits)) >> (64 - bits); }
    u64 extend(u64 value) const { return kind == SIGNED ? sign_extend(value) : truncate(value); }
};

template <class To, class From>
To bit_cast(From from) {
    static_assert(sizeof(To) == sizeof(From));
    To to;
    memcpy(&to, &from, sizeof to);
    return to;
}

inline float as_f32(u64 bits) { return bit_cast<float>(static_cast<u32>(bits)); }
inline double as_f64(u64 bits) { return bit_cast<double>(bits); }

// Returns the bits of a result. GPUs have one canonical NaN.
inline u64 f32_bits(float x) { return std::isnan(x) ? 0x7fffffff : bit_cast<u32>(x); }

// Converts the lowest 16 bits from F16 or BF16.
inline float from_half(Type::Kind kind, u64 bits) {
    return kind == Type::BF16 ? as_f32(bits << 16) : static_cast<float>(bit_cast<_Float16>(static_cast<u16>(bits)));
}

// Rounds to the nearest F16 or BF16, ties to even.
inline u64 to_half(Type::Kind kind, float x) {
    if (std::isnan(x)) return 0x7fff;
    if (kind == Type::F16) return bit_cast<u16>(static_cast<_Float16>(x));

    const u32 bits = bit_cast<u32>(x);
    return (bits + 0x7fff + (bits >> 16 & 1)) >> 16;
}

inline float round_towards_zero(double x) {
    const float nearest = static_cast<float>(x);
    return std::fabs(nearest) > std::fabs(x) ? as_f32(bit_cast<u32>(nearest) - 1) : nearest;
}

inline float round_down(long double x) {
    const float nearest = static_cast<float>(x);
    return nearest > x ? std::nextafterf(nearest, -INFINITY) : nearest;
}

inline float flush_subnormal(float x) { return std::fabs(x) < 0x1p-126f ? std::copysign(0.0f, x) : x; }

// Returns the result of an approximate instruction: off by up to `max_ulps`, by a hash of the input. Zeros, powers of
// two and infinities are exact.
inline float approximate(float exact, float input, u32 max_ulps) {
    constexpr u32 MANTISSA = 0x7fffff;
    const u32 bits = bit_cast<u32>(flush_subnormal(exact));
    if (!(bits & MANTISSA) || std::isnan(exact)) return as_f32(bits);

    const u32 hash = bit_cast<u32>(input) * 0x9e3779b1u >> 16;
    return as_f32(bits + hash % (2 * max_ulps + 1) - max_ulps);
}

}  // namespace ptx
