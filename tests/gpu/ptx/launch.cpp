// The entry of the interpreter. It takes the place of the host kernels in the fake driver.
//
// Environment variables:
//   FAKE_CUDA_PTX           the file with the PTX
//   FAKE_CUDA_PTX_FAULT     the name of a fault to plant in it: see planted_faults.cpp
//   FAKE_CUDA_PTX_COVERAGE  a file that gets "KERNEL 0110...", a digit for each instruction, when a launch has executed
//                           instructions that none had before
#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <mutex>

#include "parser.h"
#include "planted_faults.h"
#include "scheduler.h"
#include "violation.h"

namespace ptx {
namespace {

// The exit status after a violation: EX_SOFTWARE.
constexpr int VIOLATION_STATUS = 70;

Program load_program() {
    const char* path = getenv("FAKE_CUDA_PTX");
    std::ifstream file(path ? path : "");
    if (!file) throw Violation("FAKE_CUDA_PTX does not name a file");

    std::vector<std::string> lines;
    for (std::string line; getline(file, line);) lines.push_back(line);
    if (const char* fault = getenv("FAKE_CUDA_PTX_FAULT")) plant_fault(fault, lines);
    return parse(lines);
}

void record_coverage(const std::string& kernel, const std::vector<bool>& executed) {
    static const char* path = getenv("FAKE_CUDA_PTX_COVERAGE");
    if (!path) return;

    static std::mutex lock;
    static auto* recorded = new std::map<std::string, std::string>;
    std::lock_guard guard(lock);
    std::string& known = recorded->try_emplace(kernel, executed.size(), '0').first->second;

    std::string digits = known;
    for (size_t i = 0; i < executed.size(); i++) {
        if (executed[i]) digits[i] = '1';
    }
    if (digits != known) std::ofstream(path, std::ios::app) << kernel << ' ' << digits << '\n';
    known = digits;
}

void launch(const std::string& name, const LaunchShape& shape, const u64* arguments, size_t argument_words) {
    // never destroyed, because the threads of streams may run until the process ends
    static const Program* program = new Program(load_program());
    if (!program->kernels.count(name)) throw Violation("the PTX has no such kernel");

    const Kernel& kernel = program->kernels.at(name);
    if (kernel.argument_bytes != argument_words * sizeof(u64)) throw Violation("the arguments have another size");
    if (shape.threads > kernel.max_threads) throw Violation("more threads than the launch bounds allow");
    record_coverage(name, run_launch(kernel, shape, reinterpret_cast<const uint8_t*>(arguments)));
}

}  // namespace
}  // namespace ptx

// Has the same interface as in crates/model/kernels/host.cpp. A violation ends the process, so that no test can take it
// for an error that the product has handled.
extern "C" int assay_host_launch(const char* name, const uint64_t* arguments, const unsigned* shape) {
    try {
        ptx::launch(name, {shape[0], shape[1], shape[2], shape[3]}, arguments, shape[4]);
        return 0;
    } catch (const std::exception& error) {
        fprintf(stderr, "ptx: %s: %s\n", name, error.what());
        _Exit(ptx::VIOLATION_STATUS);
    }
}
