//! Tests of occupancy: the blocks per multiprocessor of each kernel on each supported GPU, as listed in blocks.txt.
//! One more KiB of shared memory or one more register can halve them, and no score would show it.
//!
//! Threads and shared memory come from the launches of `Kernels`. Registers come from the machine code, through a file
//! that `make test-ptx` writes after each change of the kernels. So these tests need neither a GPU nor nvcc.

mod gpu;
mod recorder;
mod tests;
