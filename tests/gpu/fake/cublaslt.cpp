// A fake libcublasLt.so.13 for machines without a GPU. On request, its heuristics suggest algorithms of all kinds with
// the suitable ones last. A program that takes the first one gets scores that depend on the number of rows.
//
// Environment variables for tests:
//   FAKE_CUBLASLT_ALGORITHMS  number of algorithms, from the first (by default only the suitable ones)
//   FAKE_CUBLASLT_VERSION     the reported version (130000)
//   FAKE_CUBLASLT_TARGET_FLIPS  if set, the last bit of the results flips with a target number of multiprocessors
//   FAKE_CUBLASLT_FLIPS_AT    a number of rows for which the last bit of some results flips, with every algorithm
//   FAKE_CUBLASLT_ONE_SIZE    if set, an algorithm supports only the number of rows for which it was suggested
//
// The first matmul of each size counts as a call of "cublasLtLoadKernel", for which tests can inject a fault.
#include "fake.h"

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <set>
#include <string_view>
#include <thread>
#include <vector>

extern "C" void assay_host_matmul(int dtype, const void* weight, const void* x, void* out, const size_t* shape);

namespace {

// cublas_api.h: cublasStatus_t
enum Status { SUCCESS = 0, NOT_INITIALIZED = 1, INVALID_VALUE = 7, EXECUTION_FAILED = 13, NOT_SUPPORTED = 15 };

// library_types.h: cudaDataType
enum Type { R_32F = 0, R_16F = 2, R_8I = 3, R_32I = 10, R_16BF = 14 };

size_t size_of(int type) { return type == R_8I ? 1 : type == R_32F || type == R_32I ? 4 : 2; }

struct Handle {
    int device = fake::device();
};

struct Operation {
    int sums, scale;
    int32_t transpose_a = 0, multiprocessors = 0;
};

struct Layout {
    int type;
    uint64_t rows, columns;
    int64_t leading;
};

struct Preference {
    uint64_t workspace = 0;
    uint32_t alignments[4] = {256, 256, 256, 256};
};

// The behaviour of an algorithm. Its number is its index in the list.
struct Kind {
    uint32_t split, reduction;
    size_t workspace;
    bool usable;          // according to the heuristics
    size_t flips_from;    // number of rows from which the last bit of the results flips; 0: never
    size_t refuses_from;  // number of rows from which it is not supported; 0: never
    size_t flips_below = SIZE_MAX;  // number of rows from which the last bit no longer flips
    size_t kept = 0;                // number of rows at each end whose bits do not flip
    bool tiles = false;             // supports only whole tiles of rows
    bool large = false;             // slow for few rows
};
constexpr size_t TILE = 64, FEW = 2049;
constexpr auto SLOW = std::chrono::milliseconds(1);

const Kind KINDS[] = {
    {4, 1, 1 << 20, true, 0, 0},   // split along the depth, reduced in the workspace
    {1, 1, 1 << 20, true, 0, 0},   // reduced from parts
    {1, 0, 0, false, 0, 0},        // refused by the heuristics themselves
    {1, 0, 0, true, 129, 0},       // another kernel for more than 128 rows
    {1, 0, 0, true, 8192, 0},      // another kernel for a full step
    {1, 0, 0, true, 0, 257},       // only for few rows
    {1, 0, 0, true, 6000, 0, 8000, 512},  // another kernel for the rows in the middle, for some numbers of rows
    {1, 0, 64 << 10, true, 0, 0, SIZE_MAX, 0, true, true},  // suitable
    {1, 0, 0, true, 1, 0},         // suitable as well, with other bits
};

constexpr uint32_t ALL = sizeof KINDS / sizeof KINDS[0], FIRST_GOOD = ALL - 2;

// Returns the range of available algorithms, without its end.
std::pair<uint32_t, uint32_t> algorithms() {
    const char* text = getenv("FAKE_CUBLASLT_ALGORITHMS");
    return text ? std::pair{0u, static_cast<uint32_t>(atoi(text))} : std::pair{FIRST_GOOD, ALL};
}

// cublasLt.h: cublasLtMatmulAlgo_t, with the library's own contents.
struct Algorithm {
    uint64_t magic, number, type;
    uint64_t only_rows;  // 0: any number of rows
    uint64_t unused[4];
};
constexpr uint64_t MAGIC = 0xa1907217;

struct HeuristicResult {
    Algorithm algorithm;
    size_t workspace;
    int state;
    float waves;
    int reserved[4];
};

auto& handles() { static auto& live = *new fake::Handles<Handle>("cublasLt handles"); return live; }
auto& operations() { static auto& live = *new fake::Handles<Operation>("matmul descriptors"); return live; }
auto& layouts() { static auto& live = *new fake::Handles<Layout>("matrix layouts"); return live; }
auto& preferences() { static auto& live = *new fake::Handles<Preference>("matmul preferences"); return live; }

int refuse(const char* function, int status, const std::string& why) {
    fake::complain(std::string(function) + ": status " + std::to_string(status) + ": " + why);
    return status;
}
#define REFUSE(status, why) return refuse(__func__, status, why)

// D [n, m] = B [n, k] times the transpose of A [m, k], all without gaps. The library uses column-major order.
struct Problem {
    uint64_t m, n, k;
    int type, out_type;
};

// int8 has the rules of the manual of cuBLAS 13 for cublasLtMatmul, "IMMA kernels" with the regular order of data: only A
// is transposed, the sums and their scales are int32, and m, k and the leading dimensions are multiples of 4.
bool understand(const void* of, const void* a_layout, const void* b_layout, const void* d_layout, Problem& problem) {
    const auto operation = operations().find(of);
    const auto a = layouts().find(a_layout), b = layouts().find(b_layout), d = layouts().find(d_layout);
    if (!operation || !a || !b || !d) return false;
    constexpr int TRANSPOSED = 1, COMPUTE_32F = 68, COMPUTE_32I = 72;
    const bool is_int8 = a->type == R_8I;
    if (operation->sums != (is_int8 ? COMPUTE_32I : COMPUTE_32F) || operation->scale != (is_int8 ? R_32I : R_32F)) return false;
    if (operation->transpose_a != TRANSPOSED) return false;
    problem = {d->rows, d->columns, a->rows, a->type, d->type};
    if (is_int8 && (problem.m % 4 != 0 || problem.k % 4 != 0)) return false;
    const bool types = a->type == b->type && d->type == (is_int8 ? R_32I : a->type);
    const bool sizes = a->columns == problem.m && b->rows == problem.k && b->columns == problem.n;
    const auto whole = [](const Layout& layout) { return layout.leading == static_cast<int64_t>(layout.rows); };
    return types && sizes && whole(*a) && whole(*b) && whole(*d);
}

bool aligned(const void* address, size_t to) { return reinterpret_cast<uintptr_t>(address) % to == 0; }

// Returns true if this is the first matmul with these properties on the current GPU.
bool is_new(std::vector<uint64_t> properties) {
    static auto& lock = *new std::mutex;
    static auto& seen = *new std::set<std::vector<uint64_t>>;
    properties.push_back(fake::device());
    std::lock_guard guard(lock);
    return seen.insert(properties).second;
}

// Returns true if memory has never been written. The fake driver fills it with bytes that are NaN in every type.
bool is_unset(const void* address, size_t bytes) {
    const auto* start = static_cast<const unsigned char*>(address);
    return std::all_of(start, start + bytes, [](unsigned char byte) { return byte == 0xff; });
}

void flip_last_bits(void* out, size_t first, size_t end, size_t size) {
    for (size_t i = first; i < end; i++) static_cast<unsigned char*>(out)[i * size] ^= 1;
}

// The last large product of a stream. A trial of algorithms computes parts of it hundreds of times.
class LastProduct {
  public:
    void multiply(int dtype, const Problem& problem, const char* weight, const char* x, char* out) {
        const size_t x_row = problem.k * size_of(problem.type), out_row = problem.m * size_of(problem.out_type);
        const std::string_view weights(weight, problem.m * x_row), rows(x, problem.n * x_row);

        const size_t offset = reinterpret_cast<uintptr_t>(x) - x_address_;
        const bool is_inside = offset < x_.size() && offset % x_row == 0;
        const bool has_same_weights = dtype == dtype_ && x_row == x_row_ && weights == weight_;
        if (is_inside && has_same_weights && x_.compare(offset, rows.size(), rows) == 0) {
            out_.copy(out, problem.n * out_row, offset / x_row * out_row);
            return;
        }

        const size_t shape[3] = {problem.n, problem.m, problem.k};
        assay_host_matmul(dtype, weight, x, out, shape);
        if (problem.n < MIN_ROWS || (is_inside && has_same_weights && offset > 0)) return;
        dtype_ = dtype, x_row_ = x_row, x_address_ = reinterpret_cast<uintptr_t>(x);
        weight_ = weights, x_ = rows;
        out_.assign(out, problem.n * out_row);
    }

  private:
    static constexpr size_t MIN_ROWS = 8192;
    int dtype_ = 0;
    size_t x_row_ = 0;
    uintptr_t x_address_ = 0;
    std::string weight_, x_, out_;
};

}  // namespace

extern "C" {

size_t cublasLtGetVersion() {
    if (fake::is_old_copy(KINDS)) return 120405;
    const char* text = getenv("FAKE_CUBLASLT_VERSION");
    return text ? strtoull(text, nullptr, 10) : 130000;
}

int cublasLtCreate(void** handle) {
    if (const int status = fake::strike(__func__)) return status;
    if (fake::device() < 0) REFUSE(NOT_INITIALIZED, "the thread has no context");
    fake::check_turn(__func__);
    *handle = handles().add(std::make_shared<Handle>());
    return SUCCESS;
}

int cublasLtDestroy(void* handle) {
    const auto removed = handles().remove(handle);
    if (!removed) REFUSE(NOT_INITIALIZED, "no such handle");
    fake::check_turn(__func__, removed->device);
    return SUCCESS;
}

int cublasLtMatmulDescCreate(void** handle, int sums, int scale) {
    *handle = operations().add(std::make_shared<Operation>(Operation{sums, scale}));
    return SUCCESS;
}

int cublasLtMatmulDescSetAttribute(void* handle, int attribute, const void* value, size_t bytes) {
    constexpr int TRANSA = 3, SM_COUNT_TARGET = 15;
    const auto operation = operations().find(handle);
    const bool known = attribute == TRANSA || attribute == SM_COUNT_TARGET;
    if (!operation || !known || bytes != sizeof(int32_t)) REFUSE(INVALID_VALUE, "an attribute");
    memcpy(attribute == TRANSA ? &operation->transpose_a : &operation->multiprocessors, value, bytes);
    return SUCCESS;
}

int cublasLtMatmulDescDestroy(void* handle) {
    if (!operations().remove(handle)) REFUSE(INVALID_VALUE, "no such descriptor");
    return SUCCESS;
}

int cublasLtMatrixLayoutCreate(void** handle, int type, uint64_t rows, uint64_t columns, int64_t leading) {
    if (rows == 0 || columns == 0 || leading < static_cast<int64_t>(rows)) REFUSE(INVALID_VALUE, "no such matrix");
    *handle = layouts().add(std::make_shared<Layout>(Layout{type, rows, columns, leading}));
    return SUCCESS;
}

int cublasLtMatrixLayoutDestroy(void* handle) {
    if (!layouts().remove(handle)) REFUSE(INVALID_VALUE, "no such layout");
    return SUCCESS;
}

int cublasLtMatmulPreferenceCreate(void** handle) {
    *handle = preferences().add(std::make_shared<Preference>());
    return SUCCESS;
}

int cublasLtMatmulPreferenceSetAttribute(void* handle, int attribute, const void* value, size_t bytes) {
    constexpr int WORKSPACE = 1, REDUCTION_MASK = 3, ALIGNMENT_A = 5, ALIGNMENT_D = 8;
    const auto preference = preferences().find(handle);
    if (!preference) REFUSE(INVALID_VALUE, "no such preference");
    if (bytes != (attribute == WORKSPACE ? sizeof(uint64_t) : sizeof(uint32_t))) REFUSE(INVALID_VALUE, "its size");
    if (attribute == WORKSPACE) {
        memcpy(&preference->workspace, value, bytes);
    } else if (attribute >= ALIGNMENT_A && attribute <= ALIGNMENT_D) {
        memcpy(&preference->alignments[attribute - ALIGNMENT_A], value, bytes);
    } else if (attribute != REDUCTION_MASK) {
        REFUSE(INVALID_VALUE, "an attribute unknown here");
    }
    return SUCCESS;
}

int cublasLtMatmulPreferenceDestroy(void* handle) {
    if (!preferences().remove(handle)) REFUSE(INVALID_VALUE, "no such preference");
    return SUCCESS;
}

int cublasLtMatmulAlgoGetHeuristic(void* handle, void* operation, void* a, void* b, void* c, void* d, void* preference,
                                   int wanted, HeuristicResult* results, int* found) {
    if (const int status = fake::strike(__func__)) return status;
    Problem problem;
    const auto preferred = preferences().find(preference);
    if (!handles().find(handle) || !preferred || c != d || wanted < 1) REFUSE(INVALID_VALUE, "an argument");
    if (!understand(operation, a, b, d, problem)) REFUSE(INVALID_VALUE, "a matmul unknown here");
    *found = 0;
    const auto [first, end] = algorithms();
    for (uint32_t number = first; number < end && *found < wanted; number++) {
        const Kind& kind = KINDS[number];
        if (kind.workspace > preferred->workspace) continue;
        auto& result = results[(*found)++];
        memset(&result, 0, sizeof result);
        const uint64_t only_rows = getenv("FAKE_CUBLASLT_ONE_SIZE") ? problem.n : 0;
        result.algorithm = {MAGIC, number, static_cast<uint64_t>(problem.type), only_rows, {}};
        result.workspace = kind.workspace;
        result.state = kind.usable ? SUCCESS : NOT_SUPPORTED;
    }
    return SUCCESS;
}

int cublasLtMatmulAlgoConfigGetAttribute(const Algorithm* algorithm, int attribute, void* value, size_t bytes,
                                         size_t* written) {
    constexpr int ID = 0, SPLIT = 2, REDUCTION = 3, STAGES = 6, CLUSTER = 8;
    if (algorithm->magic != MAGIC) REFUSE(INVALID_VALUE, "no algorithm");
    if (bytes != (attribute == CLUSTER ? sizeof(uint16_t) : sizeof(uint32_t))) REFUSE(INVALID_VALUE, "its size");
    const Kind& kind = KINDS[algorithm->number];
    const uint32_t number = static_cast<uint32_t>(algorithm->number);
    if (attribute < ID || attribute > CLUSTER) REFUSE(INVALID_VALUE, "an attribute unknown here");
    if (attribute == STAGES) return NOT_SUPPORTED;  // not supported by this library
    memcpy(value, attribute == SPLIT ? &kind.split : attribute == REDUCTION ? &kind.reduction : &number, bytes);
    *written = bytes;
    return SUCCESS;
}

int cublasLtMatmul(void* handle, void* operation, const void* alpha, const void* a, void* a_layout, const void* b,
                   void* b_layout, const void* beta, const void* c, void* c_layout, void* d, void* d_layout,
                   const Algorithm* algorithm, void* workspace, size_t workspace_bytes, void* stream) {
    if (const int status = fake::strike(__func__)) return status;
    if (fake::device() < 0) REFUSE(NOT_INITIALIZED, "the thread has no context");
    Problem problem;
    if (!handles().find(handle) || c != d || c_layout != d_layout) REFUSE(INVALID_VALUE, "an argument");
    if (!understand(operation, a_layout, b_layout, d_layout, problem)) REFUSE(INVALID_VALUE, "a matmul unknown here");
    const auto value = [&](const void* scale) {
        return problem.type == R_8I ? static_cast<float>(*static_cast<const int32_t*>(scale)) : *static_cast<const float*>(scale);
    };
    if (value(alpha) != 1 || value(beta) != 0) REFUSE(INVALID_VALUE, "a scale unknown here");
    if (algorithm->magic != MAGIC || algorithm->type != static_cast<uint64_t>(problem.type)) {
        REFUSE(INVALID_VALUE, "an algorithm for other numbers");
    }
    const auto [m, n, k, type, out_type] = problem;
    const Kind& kind = KINDS[algorithm->number];
    const size_t in_size = size_of(type), size = size_of(out_type);
    if (!aligned(a, 16) || !aligned(b, 16) || !aligned(d, 16)) REFUSE(INVALID_VALUE, "a matrix begins at an odd place");
    if (!fake::holds(a, m * k * in_size) || !fake::holds(b, n * k * in_size) || !fake::holds(d, m * n * size)) {
        REFUSE(INVALID_VALUE, "a matrix is not within one allocation of this GPU");
    }
    if (workspace_bytes < kind.workspace || !fake::holds(workspace, workspace_bytes) || !aligned(workspace, 256)) {
        REFUSE(INVALID_VALUE, "too little workspace");
    }
    if ((kind.refuses_from != 0 && n >= kind.refuses_from) || (kind.tiles && n % TILE != 0)) return NOT_SUPPORTED;
    if (algorithm->only_rows != 0 && algorithm->only_rows != n) return NOT_SUPPORTED;
    const int dtype = type == R_32F ? 0 : type == R_16BF ? 1 : type == R_16F ? 2 : 3;
    // the program under test promises this, not cuBLASLt
    if (kind.split > 1 || kind.reduction != 0) fake::complain("a matmul is split along the depth");
    const bool flips = kind.flips_from != 0 && n >= kind.flips_from && n < kind.flips_below;
    const int target = operations().find(operation)->multiprocessors;
    const bool target_flips = target != 0 && getenv("FAKE_CUBLASLT_TARGET_FLIPS");
    if (is_new({m, n, k, algorithm->type, algorithm->number, static_cast<uint64_t>(target)})) {
        fake::check_turn("cublasLtLoadKernel");
        if (const int status = fake::strike("cublasLtLoadKernel")) return status;
    }
    const size_t first = kind.kept, end = n - std::min<size_t>(n, kind.kept);
    const auto work = [=, m = m, n = n, k = k] {
        // a product with NaN needs no computation
        if (is_unset(a, m * k * in_size)) return memset(d, 0xff, m * n * size), 0;
        if (kind.large && n < FEW) std::this_thread::sleep_for(SLOW);
        memset(workspace, 0xff, kind.workspace);
        thread_local LastProduct last;
        last.multiply(dtype, problem, static_cast<const char*>(a), static_cast<const char*>(b), static_cast<char*>(d));
        if (const char* rows = getenv("FAKE_CUBLASLT_FLIPS_AT"); rows && n == strtoull(rows, nullptr, 10)) {
            for (size_t row = 0; row < n; row++) flip_last_bits(d, row * m, row * m + 8, size);
        }
        if (flips) flip_last_bits(d, m * first, m * end, size);
        if (target_flips) flip_last_bits(d, 0, m * n, size);
        return 0;
    };
    const std::string name = target == 0 ? "matmul" : "matmul-on-" + std::to_string(target);
    return fake::enqueue(stream, name, work) == 0 ? SUCCESS : EXECUTION_FAILED;
}

}  // extern "C"
