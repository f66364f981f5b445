// The instructions that move data between registers and memory, or from global to shared memory.
#pragma once

#include "global_memory.h"
#include "shared_memory.h"
#include "warp.h"

namespace ptx {

// The address spaces of the block that is running.
struct BlockMemory {
    const uint8_t* arguments = nullptr;
    GlobalMemory global;
    SharedMemory shared;
    u32 first_thread = 0;  // in the launch
    u32 clock = 0;         // number of barriers of the block so far

    Accessor accessor(const Warp& warp, int lane) const { return {warp.first_thread + lane, clock, warp.clock}; }
    u32 launch_thread(const Warp& warp, int lane) const { return first_thread + warp.first_thread + lane; }
};

void load(const Execution& execution, BlockMemory& memory);
void store(const Execution& execution, BlockMemory& memory);

// Executes cp.async and its commit_group and wait_group.
void copy_async(const Execution& execution, BlockMemory& memory);

}  // namespace ptx
