// The arguments of the kernels for int8, with the same fields as in src/device/kernels/int8.rs. args.h has the rules.
#pragma once

#include <stdint.h>

// The rows that a kernel reads: numbers in bf16, or the sums of a matmul with their scales.
struct InputRows {
    const void* values;          // bf16 [rows, width], or int32 [terms, width]
    const float* row_scales;     // [terms]; null for bf16
    const float* column_scales;  // [width]
    int64_t width;
};

// The rows that a kernel writes: numbers in bf16, or the rounded input of a matmul.
struct OutputRows {
    void* values;          // bf16 [rows, width], or int8 [terms, width]
    float* row_scales;     // [terms]; null for bf16. May be those of the input
    const float* factors;  // [width], applied before the rotation
    int64_t width;
};

// The terms are the first terms of all rows, and then the second terms of the last rows.
struct Int8Args {
    InputRows in;
    OutputRows out;
    int64_t one_term_rows;
    int64_t two_term_rows;
    int64_t keeps_row;  // 1: shared memory has room for an output row in f32
};

// As NormArgs, with a residual stream in f32. It needs `keeps_row`.
struct NormInt8Args {
    Int8Args rows;
    int64_t parts;  // only rows in bf16 may have several
    int64_t part_stride;
    const float* residual;
    float* residual_out;
    const float* branch_weight;
    const float* weight;
    double eps;
};

// The input has gate, then up.
struct GatedInt8Args {
    Int8Args rows;
    int64_t gelu;
};
