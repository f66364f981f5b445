// The instructions that exchange data between the lanes of a warp.
#pragma once

#include "transfers.h"
#include "warp.h"

namespace ptx {

// Executes shfl.sync.bfly.
void shuffle(const Execution& execution);

// Executes ldmatrix.x4.
void load_matrices(const Execution& execution, BlockMemory& memory);

// Executes mma.m16n8k16 with sums in f32.
void multiply_matrices(const Execution& execution);

}  // namespace ptx
