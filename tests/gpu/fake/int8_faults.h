// Plants faults in the kernels that round rows to int8. FAKE_CUDA_INT8_FAULT is "KERNEL FAULT":
//   balance, rotation, second-term   that step is left out
//   six-bits, truncation             the integers are coarser, or rounded towards zero
//   zero-row                         one row in 128 is zero
//   neighbor-scale                   each row has the scale of its neighbor
//   none                             the rounding of this file, which shares no code with the kernels
#pragma once

#include <algorithm>
#include <cmath>
#include <sstream>
#include <string>
#include <vector>

#include "int8_args.h"
#include "machine.h"

namespace int8_faults {

inline std::vector<float> rotated(const bf16* row, const OutputRows& out, const std::string& fault) {
    std::vector<float> x(out.width);
    for (int64_t start = 0, length = 512; start < out.width; start += length) {
        while (start + length > out.width) length /= 2;
        const float growth = sqrtf(static_cast<float>(length));
        for (int64_t i = start; i < start + length; i++) {
            x[i] = to_float(row[i]) * (fault == "balance" ? 1 / growth : out.factors[i]) * (fault == "rotation" ? growth : 1);
        }
        for (int64_t distance = 1; distance < length && fault != "rotation"; distance *= 2) {
            for (int64_t i = start; i < start + length; i++) {
                if (i & distance) continue;
                const float low = x[i], high = x[i + distance];
                x[i] = low + high, x[i + distance] = low - high;
            }
        }
    }
    return x;
}

// Writes one term of a row, and leaves its remainder in `x`.
inline void round_term(std::vector<float>& x, const OutputRows& out, int64_t term, const std::string& fault) {
    float largest = 1e-30f;
    for (float value : x) largest = std::max(largest, fabsf(value));
    const float limit = fault == "six-bits" ? 31 : 127, scale = largest / limit;

    out.row_scales[term] = scale;
    for (int64_t i = 0; i < out.width; i++) {
        const double exact = static_cast<double>(x[i]) * (limit / largest);
        const float integer = static_cast<float>(fault == "truncation" ? trunc(exact) : nearbyint(exact));
        static_cast<int8_t*>(out.values)[term * out.width + i] = static_cast<int8_t>(integer);
        x[i] = fmaf(integer, -scale, x[i]);
    }
}

// Runs a kernel by calling `launch` with its arguments. One that has a fault writes bf16, which is then rounded here.
template <class Launch>
int run(const std::string& kernel, std::vector<uint64_t> words, Launch launch) {
    static const char* setting = getenv("FAKE_CUDA_INT8_FAULT");
    std::string faulty_kernel, fault;
    std::istringstream(setting ? setting : "") >> faulty_kernel >> fault;
    Int8Args args = {};
    if (kernel == faulty_kernel) memcpy(&args, words.data(), sizeof args);
    const OutputRows out = args.out;
    if (!out.row_scales) return launch(words.data());

    const int64_t rows = args.one_term_rows + args.two_term_rows;
    std::vector<bf16> numbers(rows * out.width);
    args.out = {numbers.data(), nullptr, nullptr, out.width};
    memcpy(words.data(), &args, sizeof args);
    const int status = launch(words.data());

    for (int64_t row = 0; row < rows; row++) {
        std::vector<float> x = rotated(&numbers[row * out.width], out, fault);
        if (fault == "zero-row" && row % 128 == 127) x.assign(x.size(), 0);
        round_term(x, out, row, fault);
        if (fault == "second-term") x.assign(x.size(), 0);
        if (row >= args.one_term_rows) round_term(x, out, row + args.two_term_rows, fault);
    }
    for (int64_t row = 1; row < rows && fault == "neighbor-scale"; row += 2) std::swap(out.row_scales[row - 1], out.row_scales[row]);
    return status;
}

}  // namespace int8_faults
