// The faults that can be planted. Each one replaces a pattern in the lines of some kernels.
#include "planted_faults.h"

#include <cstddef>
#include <regex>

#include "args.h"
#include "parser.h"
#include "violation.h"

namespace ptx {
namespace {

using std::string;

struct Fault {
    string kernels;  // prefix of the names of the kernels
    string pattern;
    string replacement;
};

// Returns the pattern of the load of an integer argument. $1 is its register.
string argument_load(size_t offset) {
    return R"(ld\.param\.u64\s+(%rd\d+), \[[%\w]+\+)" + std::to_string(offset) + R"(\];)";
}

const string WINDOW_LOAD = argument_load(offsetof(AttentionArgs, window));
// $2 and $3 are the second and the third register of the matrix A
const string MMA_REGISTERS = R"((mma\.[^}]*\}, \{%r\d+), (%r\d+), (%r\d+))";

const std::map<string, Fault> FAULTS{
    // === wrong numbers ===
    // the condition "not cap > 0" is always true
    {"no-soft-cap", {"attention", R"(setp\.leu\.f\d+\s+(%p\d+), %fd?\d+, 0[fd]0+;)", "mov.pred $1, 1;"}},
    // 0 stays 0, because it means no window
    {"window-too-long", {"attention", WINDOW_LOAD, "$& min.u64 %planted, $1, 1; add.s64 $1, $1, %planted;"}},
    {"no-window", {"attention", WINDOW_LOAD, "mov.u64 $1, 0;"}},
    {"silu-for-gelu", {"gated", argument_load(offsetof(GatedArgs, gelu)), "mov.u64 $1, 0;"}},
    {"no-transpose", {"attention", R"((ldmatrix\S*)\.trans)", "$1"}},
    {"registers-swapped", {"attention", MMA_REGISTERS, "$1, $3, $2"}},
    {"logits-swapped", {"label_logits", MMA_REGISTERS, "$1, $3, $2"}},
    {"halves-swapped", {"attention", R"((cvt\.rn\.b?f16x2\.f32\s+%r\d+), (%f\d+), (%f\d+))", "$1, $3, $2"}},

    // === races, which the interpreter itself must report ===
    {"no-wait", {"attention", R"(cp\.async\.wait_group\s+\d+;)", ""}},
    {"no-barrier", {"norm", R"(bar\.sync\s+0;)", ""}},
    {"no-logit-barrier", {"label_logits", R"(bar\.sync\s+0;)", ""}},
    {"no-warp-barrier", {"attention", R"(bar\.warp\.sync\s+\S+;)", ""}},
};

}  // namespace

void plant_fault(const string& name, std::vector<string>& lines) {
    if (!FAULTS.count(name)) throw Violation("no fault is named " + name + ": see planted_faults.cpp");
    const Fault& fault = FAULTS.at(name);
    const std::regex pattern(fault.pattern);

    bool is_selected = false;
    bool has_changed = false;
    for (string& line : lines) {
        const string kernel = entry_name(line);
        if (!kernel.empty()) is_selected = kernel.rfind(fault.kernels, 0) == 0;
        if (!is_selected || !std::regex_search(line, pattern)) continue;

        line = std::regex_replace(line, pattern, fault.replacement);
        has_changed = true;
    }
    if (!has_changed) throw Violation("the fault " + name + " changes no line: adapt it in planted_faults.cpp");
}

}  // namespace ptx
