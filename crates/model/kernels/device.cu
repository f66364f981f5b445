// The kernels for GPUs, as one translation unit.
#include "kernels.h"

extern __shared__ __align__(16) char shared[];

// at most 256 threads and at least one block per multiprocessor, so that the compiler has enough registers to avoid
// spills
#define KERNEL(name, Args, function) \
    extern "C" __global__ void __launch_bounds__(256, 1) name(const __grid_constant__ Args args) { function(args, shared); }

#ifdef TURING
TURING_KERNELS(KERNEL)
#else
KERNELS(KERNEL)
#endif
