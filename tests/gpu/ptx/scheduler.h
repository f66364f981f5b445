// Runs a launch of a kernel on the calling thread.
#pragma once

#include <vector>

#include "program.h"

namespace ptx {

struct LaunchShape {
    unsigned grid_x;
    unsigned grid_y;
    unsigned threads;  // of a block; whole warps
    unsigned shared_bytes;
};

// Returns for each instruction whether it was executed. Throws a Violation with the block and the line.
std::vector<bool> run_launch(const Kernel& kernel, const LaunchShape& shape, const uint8_t* arguments);

}  // namespace ptx
