// The kernels compiled for the CPU, and a matmul that replaces cuBLAS.
#include "int8.h"
#include "kernels.h"

#include <algorithm>

namespace {

struct Entry {
    const char* name;
    size_t words;  // number of words of its arguments
    void (*kernel)(const void*, char*);
};

#define ENTRY(name, Args, function) \
    Entry{#name, sizeof(Args) / 8, [](const void* args, char* shared) { function(*static_cast<const Args*>(args), shared); }},

const Entry ENTRIES[] = {KERNELS(ENTRY) INT8_KERNELS(ENTRY)};

// The vectors of the processor, where the compiler can select a function at run time. Their width changes no result.
#if defined(__x86_64__) && defined(__GNUC__) && !defined(__clang__)
#define ANY_WIDTH __attribute__((target_clones("avx2", "default")))
#else
#define ANY_WIDTH
#endif

typedef float Eight __attribute__((vector_size(32)));

// Number of rows that are computed together.
constexpr size_t ROWS = 4;

// Numbers of sixteen columns.
struct alignas(32) Columns {  // as vectors of AVX2 need it, although the other instructions do not
    static constexpr size_t COUNT = 16;
    Eight halves[2];
};

// Multiplies ROWS rows `x` [depth, ROWS] with columns of the weight. Each sum is added up in order along the depth,
// independently of the others.
ANY_WIDTH void multiply(const float* x, const std::vector<Columns>& weight, Columns (&out)[ROWS]) {
    Columns sums[ROWS] = {};
    for (const Columns& columns : weight) {
        for (size_t row = 0; row < ROWS; row++)
            for (size_t half = 0; half < 2; half++) sums[row].halves[half] += x[row] * columns.halves[half];
        x += ROWS;
    }
    for (size_t row = 0; row < ROWS; row++) out[row] = sums[row];
}

// Converts rows of numbers to f32, and interleaves groups of `count` rows.
template <class T>
void interleave(const T* from, size_t rows, size_t depth, size_t count, float* to) {
    for (size_t row = 0; row < rows; row++)
        for (size_t i = 0; i < depth; i++)
            to[(row / count * depth + i) * count + row % count] = to_float(from[row * depth + i]);
}

template <class T>
void matmul(const T* weight, const T* x, T* out, size_t rows, size_t columns, size_t depth) {
    std::vector<float> wide_x((rows + ROWS - 1) / ROWS * ROWS * depth);
    std::vector<Columns> wide(depth);
    interleave(x, rows, depth, ROWS, wide_x.data());
    for (size_t first = 0; first < columns; first += Columns::COUNT) {
        const size_t width = std::min(Columns::COUNT, columns - first);
        interleave(weight + first * depth, width, depth, Columns::COUNT, reinterpret_cast<float*>(wide.data()));
        for (size_t row = 0; row < rows; row += ROWS) {
            Columns sums[ROWS];
            multiply(&wide_x[row * depth], wide, sums);
            for (size_t i = 0; i < std::min(ROWS, rows - row); i++)
                for (size_t column = 0; column < width; column++)
                    out[(row + i) * columns + first + column] = from_float<T>(sums[i].halves[column / 8][column % 8]);
        }
    }
}

template <class T>
void matmul(const void* weight, const void* x, void* out, const size_t* shape) {
    matmul(static_cast<const T*>(weight), static_cast<const T*>(x), static_cast<T*>(out), shape[0], shape[1], shape[2]);
}

ANY_WIDTH void matmul_int8(const int8_t* weight, const int8_t* x, int32_t* out, const size_t* shape) {
    const size_t rows = shape[0], columns = shape[1], depth = shape[2];
    for (size_t row = 0; row < rows; row++) {
        for (size_t column = 0; column < columns; column++) {
            int32_t sum = 0;
            for (size_t i = 0; i < depth; i++) sum += x[row * depth + i] * weight[column * depth + i];
            out[row * columns + column] = sum;
        }
    }
}

}  // namespace

// Runs the kernel `name` with its arguments. `shape` holds the two sizes of the grid, the number of threads, the bytes
// of shared memory and the number of argument words. Returns 1 if no kernel with this name takes as many words,
// otherwise 0.
extern "C" int assay_host_launch(const char* name, const uint64_t* args, const unsigned* shape) {
    for (const Entry& entry : ENTRIES) {
        if (strcmp(entry.name, name) != 0 || entry.words != shape[4]) continue;
        const unsigned sizes[4] = {shape[0], shape[1], shape[2], shape[3]};
        host::launch(entry.kernel, args, sizes);
        return 0;
    }
    return 1;
}

// Computes out [rows, columns] = x [rows, depth] times the transpose of weight [columns, depth]. `shape` holds rows,
// columns and depth. `dtype` is 0 for f32, 1 for bf16, 2 for f16, and 3 for int8 with sums in int32.
extern "C" void assay_host_matmul(int dtype, const void* weight, const void* x, void* out, const size_t* shape) {
    if (dtype == 0) matmul<float>(weight, x, out, shape);
    if (dtype == 1) matmul<bf16>(weight, x, out, shape);
    if (dtype == 2) matmul<f16>(weight, x, out, shape);
    if (dtype == 3) matmul_int8(static_cast<const int8_t*>(weight), static_cast<const int8_t*>(x), static_cast<int32_t*>(out), shape);
}

// Returns a hash of results of this machine's math library, because the results of the kernels depend on it.
extern "C" uint32_t assay_host_probe() {
    uint32_t hash = 0x811c9dc5u;
    for (int i = 0; i < 1000; i++) {
        const float x = static_cast<float>(i) * 0.037f - 18.5f;
        for (float y : {expf(x), exp2f(x), tanhf(x), cosf(50 * x), sinf(50 * x)}) {
            uint32_t bits;
            memcpy(&bits, &y, sizeof bits);
            hash = (hash ^ bits) * 0x01000193u;
        }
    }
    return hash;
}
