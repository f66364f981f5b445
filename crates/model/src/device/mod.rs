//! The forward pass for devices with their own memory. Buffers are allocated at load, and the kernels of a step are
//! enqueued without waiting in between.
//!
//! - [`Device`] is the interface of a device. CUDA implements it for GPUs, and the CPU emulates it for tests.
//! - [`DeviceModel`] is a rank of a model on a device.
//! - [`kernels`] launches the kernels.
//! - [`labels`] computes the head of a language model.
//! - [`plan`] encodes a step for the kernels.
//! - [`pool`] holds the pages and states of the prefix cache.
//!
//! All rows of a step pass through a layer together, with one matmul for queries, keys and values. Attention reads the
//! keys and values where that matmul wrote them, or in cached pages (`pool.rs`): a tile of 64 or 128 query rows visits
//! key blocks at absolute multiples of 64 (32 for heads wider than 128), from its own position back through the parents
//! of its segment, and fetches the next block while it computes with one.
//!
//! The sum over the ranks, the norms and the residual add that follow are one kernel. Large steps overlap communication
//! and computation. Reward heads run on the host, and the head of a judge on the device (`labels.rs`). Two steps are in
//! flight: the host plans one while the GPU computes the other.

mod adapters;
#[cfg(feature = "trial")]
pub(crate) mod algorithm_trial;
mod buffers;
#[cfg(any(feature = "cuda", feature = "trial"))]
#[cfg_attr(not(feature = "trial"), expect(unreachable_pub, reason = "the trial exports some of it"))]
pub(crate) mod checks;
pub(crate) mod cost;
#[cfg(feature = "cuda")]
pub(crate) mod cuda;
#[cfg(any(feature = "cuda", feature = "trial"))]
#[cfg_attr(not(feature = "trial"), expect(unreachable_pub, reason = "the trial exports some of it"))]
pub(crate) mod hash;
#[cfg(feature = "host-kernels")]
pub(crate) mod host;
mod in_flight;
mod kernel_set;
pub(crate) mod kernels;
mod labels;
pub(crate) mod layers;
pub(crate) mod loader;
mod memory;
mod model;
mod original;
pub(crate) mod plan;
mod pool;
mod reduce;
pub(crate) mod shared;
pub(crate) mod source;
mod walks;

use std::sync::Arc;

use architecture::{Dtype, ModelShard};
use collective::RowSplit;

use self::cost::OperationCost;
pub(crate) use self::kernel_set::KernelSet;
pub(crate) use self::memory::{DeviceAddress, MatrixView, Memory};
pub(crate) use self::model::DeviceModel;
use self::original::MemoryReader;
pub(crate) use self::source::WeightSource;
use crate::compute::{Compute, Device as DeviceKind};
use crate::error::{Error, Result};
pub(crate) use crate::footprint::SlotSizes;
use crate::forward::Forward;
use crate::layers::Loader;
use crate::weights::MatrixFormat;
pub(crate) use crate::weights::device_layout::FillBuffer;

/// Returns the version of the device code for a replica of `world_size` ranks. Must grow with every change that may
/// change the bits of a score on a device.
pub(crate) fn kernel_version(world_size: usize) -> u32 {
    // two ranks round their sums in a way of their own (docs/design/gpu.md)
    if world_size == 2 { 3 } else { 2 }
}

/// Version of the device code that only int8 uses. It grows in the same way.
pub(crate) const INT8_KERNEL_VERSION: u32 = 1;

/// Loads a rank's shard of a checkpoint to the device that `compute` selects.
///
/// # Errors
/// If the device is missing, does not support the model or has too little memory, or if a tensor is missing or invalid.
pub(crate) fn load(loader: &Loader<'_>, compute: &Compute) -> Result<Box<dyn Forward>> {
    let collective = Arc::clone(&loader.collective);
    let source = WeightSource::Files { weights: loader.weights, adapted: loader.adapted };
    let device: Box<dyn Device> = match compute.device {
        #[cfg(feature = "cuda")]
        DeviceKind::Cuda(ordinal) => {
            let device = cuda::CudaDevice::open(ordinal, compute, collective)?;
            kernels::check_model(&loader.shard, compute)?;
            device.check_attention(loader.shard.config.head_dim, compute.gpu.attention)?;
            if compute.has_int8_on_device() {
                // the check needs about the memory of the step's buffers, and this error explains a lack of it
                buffers::check_memory(&loader.shard, source, &device, compute)?;
                device.prepare_matmuls(&WeightShape::all(&loader.shard))?;
                device.check_int8(&loader.shard, compute)?;
            }
            Box::new(device)
        }
        #[cfg(feature = "host-kernels")]
        DeviceKind::HostKernels => Box::new(host::HostDevice::new(compute.dtype, collective)),
        _ => return Err(Error::without_cuda()),
    };

    let model = DeviceModel::load(&loader.shard.config, source, device, compute)?;
    Ok(Box::new(Arc::new(model)))
}

/// A weight matrix, [out, in].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Matrix {
    pub(crate) weight: DeviceAddress,
    pub(crate) output: usize,
    pub(crate) input: usize,
    pub(crate) format: MatrixFormat,
    /// The scale of each output, f32. Only int8 has them.
    pub(crate) scales: DeviceAddress,
    /// The factor of each input before it is rounded, f32. Only int8 has them.
    pub(crate) input_factors: DeviceAddress,
}

/// The shape of a weight matrix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct WeightShape {
    pub(crate) output: usize,
    pub(crate) input: usize,
}

impl Matrix {
    /// Creates a matrix without scales and factors.
    pub(crate) fn new(weight: DeviceAddress, shape: WeightShape, format: MatrixFormat) -> Self {
        let WeightShape { output, input } = shape;
        Self { weight, output, input, format, scales: DeviceAddress::NONE, input_factors: DeviceAddress::NONE }
    }

    /// Splits the matrix into its first `outputs` rows and the others.
    pub(crate) fn split_at(self, outputs: usize) -> (Self, Self) {
        let weight = self.weight + outputs * self.input * self.format.operand_bytes();
        let scales =
            if self.format == MatrixFormat::Int8 { self.scales + outputs * size_of::<f32>() } else { self.scales };
        (Self { output: outputs, ..self }, Self { weight, scales, output: self.output - outputs, ..self })
    }
}

impl WeightShape {
    /// Returns the shapes of the matrices in the layers of a shard.
    pub(crate) fn all(shard: &ModelShard) -> Vec<Self> {
        shard.matrix_shapes().into_iter().map(|(output, input)| Self { output, input }).collect()
    }
}

/// A function that enqueues operations.
pub(crate) type Enqueue<'a> = &'a mut dyn FnMut() -> Result<()>;

/// A launch of a kernel.
pub(crate) struct Launch<'a> {
    pub(crate) kernel: &'a str,
    pub(crate) grid: [usize; 2],
    pub(crate) threads: usize,
    pub(crate) shared_bytes: usize,
    /// The fields of the kernel's arguments, in order.
    pub(crate) arguments: &'a [u64],
    #[cfg_attr(not(feature = "trial"), expect(dead_code, reason = "only the trial has profiles"))]
    pub(crate) cost: OperationCost,
}

/// A device with its own memory and a queue. All operations except `download` and `Slot::wait` are only enqueued. They
/// run in order, except for the communication between ranks ([`Self::enqueue_collective`]).
pub(crate) trait Device: Send + Sync {
    /// Returns the dtype of activations, and of weights that are not in int8.
    fn dtype(&self) -> Dtype;

    fn kernel_set(&self) -> KernelSet {
        KernelSet::Full
    }

    /// Returns the size of the shared memory that a block may have. Only the kernels for int8 ask.
    fn max_shared_bytes(&self) -> usize;

    fn allocate(&self, bytes: usize) -> Result<Memory>;

    /// Copies `bytes` to the device. The buffer may be reused immediately.
    fn upload(&self, to: DeviceAddress, bytes: &[u8]) -> Result<()>;

    /// Copies `len` bytes to the device. `read` writes them to a buffer of the device's choice. Used for weights from
    /// files.
    fn upload_read(&self, to: DeviceAddress, len: usize, read: FillBuffer<'_>) -> Result<()>;

    /// Waits until the copies of [`Self::upload_read`] are complete.
    fn wait_for_uploads(&self) -> Result<()> {
        Ok(())
    }

    /// Waits for all enqueued operations, then copies from the device.
    fn download(&self, from: DeviceAddress, bytes: &mut [u8]) -> Result<()>;

    /// Returns the reader through which other devices copy weights, if they can.
    fn memory_reader(&self) -> Option<MemoryReader> {
        None
    }

    /// Copies within the device's memory.
    fn copy(&self, from: DeviceAddress, to: DeviceAddress, bytes: usize) -> Result<()>;

    fn launch(&self, launch: &Launch<'_>) -> Result<()>;

    /// Sets `out` [rows, matrix.output] to `x` [rows, matrix.input] times the transposed matrix. The bits of a row do
    /// not depend on the number of rows. The format of the matrix decides those of `x` and `out`.
    ///
    /// Both buffers must be padded to whole tiles (`footprint::MATMUL_ROWS`). The padding of `x` may have any content.
    /// The padding of `out` is overwritten.
    fn matmul(&self, matrix: &Matrix, x: DeviceAddress, rows: usize, out: DeviceAddress) -> Result<()>;

    /// Selects the algorithms for matrices of these shapes. Must be called before most of the memory is allocated.
    fn prepare_matmuls(&self, shapes: &[WeightShape]) -> Result<()>;

    /// Returns the free memory in bytes, if it is known.
    fn free_memory(&self) -> Result<Option<usize>>;

    /// Allocates the buffers for the input and output of a step.
    fn allocate_slot(&self, sizes: SlotSizes) -> Result<Box<dyn Slot>>;

    fn rank(&self) -> usize;

    /// Returns the number of ranks.
    fn world_size(&self) -> usize;

    /// Enqueues the communication between ranks for a part of a step. `work` may enqueue kernels, exchanges and gathers
    /// only. They start after everything that was enqueued before, and run in parallel to what is enqueued next.
    fn enqueue_collective(&self, _part: usize, work: Enqueue<'_>) -> Result<()> {
        work()
    }

    /// Makes all operations that are enqueued next wait for the last communication between ranks for a part.
    fn wait_for_collective(&self, _part: usize) -> Result<()> {
        Ok(())
    }

    /// Sends the other ranks their rows of `partial` [split.rows(), width]. Receives the partial rows of this rank from
    /// all ranks, [world size][own rows, width], in rank order. May only be called within
    /// [`Self::enqueue_collective`].
    fn exchange(&self, partial: DeviceAddress, received: DeviceAddress, split: RowSplit, width: usize) -> Result<()>;

    /// Sends this rank's rows of `gathered` [split.rows(), width] to all ranks and receives theirs. May only be called
    /// within [`Self::enqueue_collective`].
    fn all_gather(&self, gathered: DeviceAddress, split: RowSplit, width: usize) -> Result<()>;
}

/// Buffers for the plan and the results of one step, on the host and on the device.
pub(crate) trait Slot: Send {
    /// Returns the address of the plan on the device.
    fn plan(&self) -> DeviceAddress;

    /// Returns the address of the results on the device.
    fn results(&self) -> DeviceAddress;

    /// Enqueues the copy of a plan to the device.
    fn send(&mut self, plan: &[u8]) -> Result<()>;

    /// Enqueues the copy of the first `bytes` bytes of the results from the device.
    fn receive(&mut self, bytes: usize) -> Result<()>;

    /// Waits for the results and returns them.
    fn wait(&mut self) -> Result<&[u8]>;
}

/// Timestamps on a device's queue.
#[cfg(feature = "trial")]
pub(crate) trait Timestamps: Send + Sync {
    /// Enqueues a timestamp.
    fn record(&self) -> Result<()>;

    /// Waits for the last timestamp. Returns the seconds from the first timestamp to each one, and removes all of them.
    fn take(&self) -> Result<Vec<f64>>;
}

#[cfg(test)]
#[cfg(feature = "host-kernels")]
mod tests;
