// The kernels for int8 on GPUs, as one translation unit.
#include "int8.h"

extern __shared__ __align__(16) char shared[];

// a wide row leaves shared memory for only one block on a multiprocessor, so a block has up to 16 warps
#define KERNEL(name, Args, function) \
    extern "C" __global__ void __launch_bounds__(512, 1) name(const __grid_constant__ Args args) { function(args, shared); }

INT8_KERNELS(KERNEL)
