//! Trials on a device (tests/gpu):
//! - kernels compared with float64
//! - models with random weights
//! - the profile of a step
//! - the speed of the matmuls alone
//! - tests that the bits of a row do not depend on the number of rows
//!
//! This is the only public interface to the code for devices. Servers use [`Model`](crate::Model).

mod matmuls;
mod roofline;
mod timed_device;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use architecture::{Config, Dtype, Layer, LayerKind, ModelShard};
use batch::PackedBatch;
use collective::{Collective, Solo};
use protocol::Partials;

pub use self::matmuls::{MatmulRate, RowTrial, check_products, check_row_counts, try_algorithms};
use self::timed_device::{HostTimestamps, OperationKind, TimedDevice, TimedOperation, TimedSpan};
use crate::compute::{Arithmetic, Compute, Device};
#[cfg(feature = "cuda")]
use crate::device::KernelSet;
pub use crate::device::algorithm_trial::AlgorithmTrial;
use crate::device::checks;
pub use crate::device::checks::Check;
pub use crate::device::cost::OperationCost;
#[cfg(feature = "cuda")]
use crate::device::cuda::{CudaDevice, Gpu, nccl_check, timestamps::CudaTimestamps};
pub use crate::device::hash::random_bits;
use crate::device::host::HostDevice;
use crate::device::kernels::{Fill, Kernels};
use crate::device::source::RANDOM_WEIGHT_RANGE;
use crate::device::{Device as _, DeviceModel, WeightShape, WeightSource, hash};
use crate::error::{Error, Result};
use crate::forward::{Forward, Pending};
use crate::numbers::from_bytes;
use crate::weights::Weights;

/// One rank of a model on a device, with operations for tests and measurements.
pub struct Trial {
    model: Arc<DeviceModel>,
    device: Arc<TimedDevice>,
    config: Config,
    step_tokens: usize,
}

/// A device with selected matmul algorithms and no weights yet.
pub struct PreparedDevice {
    device: Arc<TimedDevice>,
    config: Config,
    compute: Compute,
}

/// The time of one step, by operation.
#[derive(Debug, Clone, serde::Serialize)]
pub struct Profile {
    /// Time from the start of the first operation to the end of the last one, in seconds.
    pub seconds: f64,
    /// Idle time between operations, in seconds.
    pub idle: f64,
    /// Time by kind of operation: matmul, attention, pointwise, copy, collective.
    pub kinds: Vec<OperationTotal>,
    /// Time by kernel. Matmuls are listed by the shape of their weights.
    pub kernels: Vec<OperationTotal>,
}

/// The total of some operations in a step.
#[derive(Debug, Clone, serde::Serialize)]
pub struct OperationTotal {
    /// Name of the kind or the kernel.
    pub name: String,
    /// Number of operations.
    pub count: usize,
    /// Total time in seconds.
    pub seconds: f64,
    /// Total work. Zero if it is not known.
    pub work: OperationCost,
}

/// The properties of a device.
#[derive(Debug, Clone, serde::Serialize)]
pub struct DeviceDescription {
    /// Name and architecture, such as "NVIDIA H200, sm_90".
    pub name: String,
    /// Number of GPUs of the machine.
    pub gpus: usize,
    /// Free memory in bytes.
    pub free: usize,
    /// Total memory in bytes.
    pub total: usize,
    /// Version of NCCL, or the reason why it is not available.
    pub nccl: String,
    /// Paths of NVIDIA's loaded libraries.
    pub libraries: Vec<String>,
}

// === opening a device ===

fn open(compute: &Compute, collective: Arc<dyn Collective>) -> Result<TimedDevice> {
    match compute.device {
        Device::HostKernels => {
            let device = Box::new(HostDevice::new(compute.dtype, collective));
            Ok(TimedDevice::new(device, Box::new(HostTimestamps::default())))
        }
        #[cfg(feature = "cuda")]
        Device::Cuda(ordinal) => {
            let device = CudaDevice::open(ordinal, compute, collective)?;
            let timestamps = CudaTimestamps::new(device.gpu());
            Ok(TimedDevice::new(Box::new(device), Box::new(timestamps)))
        }
        device => Err(unsupported(device)),
    }
}

/// Opens a device that does not run steps.
fn open_without_steps(device: Device, dtype: Dtype) -> Result<Arc<TimedDevice>> {
    Ok(Arc::new(open(&Compute { device, dtype, step_tokens: 0, ..Compute::default() }, Arc::new(Solo))?))
}

fn int8_without_steps(device: Device) -> Result<Compute> {
    Compute::new(device, None, 0)?.with_arithmetic(Arithmetic::Int8)
}

fn unsupported(device: Device) -> Error {
    match device {
        Device::Cuda(_) => Error::without_cuda(),
        _ => Error::Device(format!("{device} does not support trials: use host-kernels or cuda:N")),
    }
}

/// Returns the properties of a device.
///
/// # Errors
/// If the device cannot be used.
pub fn describe(device: Device) -> Result<DeviceDescription> {
    match device {
        #[cfg(feature = "cuda")]
        Device::Cuda(ordinal) => {
            let gpu = Gpu::open(ordinal)?;
            let memory = gpu.context.memory();
            let (free, total) =
                memory.map_err(|error| Error::Device(format!("cannot query the GPU's memory: {error}")))?;
            let nccl = collective::Nccl::available().unwrap_or_else(|error| error.to_string());
            let gpus = cuda::driver::CudaDriver::get().map_or(0, |driver| driver.start().unwrap_or(0));
            Ok(DeviceDescription {
                name: gpu.name()?,
                gpus,
                free,
                total,
                nccl,
                libraries: crate::cuda_machine::loaded_libraries(),
            })
        }
        Device::HostKernels => Ok(DeviceDescription {
            name: "the CPU as a device".to_owned(),
            gpus: 0,
            free: 0,
            total: 0,
            nccl: "the CPU has none".to_owned(),
            libraries: Vec::new(),
        }),
        _ => Err(unsupported(device)),
    }
}

/// Returns the dtypes of a device: f32, and then those of 16 bits, the preferred one first.
///
/// # Errors
/// If the device cannot be opened.
pub fn dtypes(device: Device) -> Result<&'static [Dtype]> {
    Ok(open_without_steps(device, Dtype::F32)?.kernel_set().dtypes())
}

/// Returns true if a device computes in int8.
///
/// # Errors
/// If the device cannot be opened.
pub fn has_int8(device: Device) -> Result<bool> {
    match device {
        #[cfg(feature = "cuda")]
        Device::Cuda(ordinal) => Ok(Gpu::open(ordinal)?.check_has_int8().is_ok()),
        Device::HostKernels => Ok(true),
        _ => Err(unsupported(device)),
    }
}

/// Compares every kernel with float64 on random numbers, in all its dtypes. `only` limits this to the kernels whose
/// names start with one of its entries.
///
/// # Errors
/// If the device fails.
pub fn check_kernels(device: Device, only: &[&str]) -> Result<Vec<Check>> {
    let mut results = Vec::new();
    for &dtype in dtypes(device)? {
        results.extend(checks::run(&open_without_steps(device, dtype)?, only)?);
    }
    if (only.is_empty() || only.contains(&"int8")) && has_int8(device)? {
        results.extend(checks::int8::check_kernels(&Arc::new(open(&int8_without_steps(device)?, Arc::new(Solo))?))?);
    }
    Ok(results)
}

/// Does the same with the PTX that drivers for CUDA 12 get: that for Ampere and later GPUs, and that for Turing.
///
/// # Errors
/// If the device is no GPU with bf16, or fails.
pub fn check_portable_ptx(device: Device) -> Result<Vec<Check>> {
    match device {
        #[cfg(feature = "cuda")]
        Device::Cuda(ordinal) => {
            let mut results = Vec::new();
            for kernel_set in [KernelSet::Full, KernelSet::Turing] {
                for &dtype in kernel_set.dtypes() {
                    let compute = Compute { device, dtype, step_tokens: 0, ..Compute::default() };
                    let gpu = CudaDevice::open(ordinal, &compute, Arc::new(Solo))?.with_portable_ptx(kernel_set)?;
                    results.extend(checks::run(&gpu, &[])?);
                }
            }
            if has_int8(device)? {
                let gpu = CudaDevice::open(ordinal, &int8_without_steps(device)?, Arc::new(Solo))?;
                results.extend(checks::int8::check_kernels(&gpu.with_portable_ptx(KernelSet::Full)?)?);
            }
            Ok(results)
        }
        _ => Err(unsupported(device)),
    }
}

/// Returns the first `count` random weights of the tensor `name`, generated on the device.
///
/// # Errors
/// If the device fails.
pub fn random_weights(device: Device, dtype: Dtype, name: &str, count: usize) -> Result<Vec<f32>> {
    let device = open_without_steps(device, dtype)?;
    let memory = device.allocate(count * dtype.size())?;
    let seed = hash::tensor_seed(name) as usize;
    Kernels { device: &device }.fill(&Fill {
        out: memory.address(),
        count,
        seed,
        scale: RANDOM_WEIGHT_RANGE,
        offset: 0.0,
    })?;

    let mut bytes = vec![0; count * dtype.size()];
    device.download(memory.address(), &mut bytes)?;
    Ok(from_bytes(dtype, &bytes))
}

/// Runs all NCCL operations with a communicator of one rank on a GPU and checks their results. Returns the names of the
/// operations.
///
/// # Errors
/// If there is no NCCL or no GPU, or if an operation returns a wrong result.
pub fn check_nccl(device: Device) -> Result<Vec<&'static str>> {
    match device {
        #[cfg(feature = "cuda")]
        Device::Cuda(ordinal) => nccl_check::check_operations(&[ordinal]),
        _ => Err(unsupported(device)),
    }
}

// === impl Trial ===

impl Trial {
    /// Opens a rank's device and selects the algorithms for the model's matmuls.
    ///
    /// # Errors
    /// If the model cannot be split over this number of ranks, or the device fails.
    pub fn prepare(compute: Compute, config: &Config, collective: Arc<dyn Collective>) -> Result<PreparedDevice> {
        let world_size = collective.world_size();
        config.check_world_size(world_size)?;
        compute.check(config)?;

        let device = Arc::new(open(&compute, collective)?);
        device.prepare_matmuls(&WeightShape::all(&ModelShard::new(config, 0, world_size)?))?;
        Ok(PreparedDevice { device, config: config.clone(), compute })
    }

    /// Creates a model with random weights, without reading files. The weights are a hash of the tensor's name and the
    /// index.
    ///
    /// Element i of a matrix is `(uniform(fnv1a(name), i) - 1/2) * 0.02 * sqrt(12)` in the dtype. The weights of norms
    /// are one. `adapters` random LoRA adapters of rank 16 are computed beside the model.
    ///
    /// # Errors
    /// Those of [`PreparedDevice::load`].
    pub fn random(compute: Compute, config: &Config, adapters: usize) -> Result<Self> {
        Self::prepare(compute, config, Arc::new(Solo))?.load_random(adapters)
    }

    /// Returns the settings of the model.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Submits a step like [`Model::submit`](crate::Model::submit).
    ///
    /// # Errors
    /// Those of [`Model::submit`](crate::Model::submit).
    pub fn submit(&self, batch: &PackedBatch) -> Result<Pending> {
        let tokens = batch.tokens.len();
        let max_tokens = self.step_tokens;
        if tokens > max_tokens {
            return Err(Error::Sequence(format!("a step of {tokens} tokens exceeds the maximum of {max_tokens}")));
        }
        self.model.submit(batch)
    }

    /// Computes a step like [`Model::forward`](crate::Model::forward).
    ///
    /// # Errors
    /// Those of [`Model::forward`](crate::Model::forward).
    pub fn forward(&self, batch: &PackedBatch) -> Result<Partials> {
        self.submit(batch)?.wait()
    }

    /// Computes a step and measures every operation.
    ///
    /// # Errors
    /// Those of [`forward`](Self::forward). Also if there are several ranks, because their communication runs on a
    /// queue that is not measured.
    pub fn profile(&self, batch: &PackedBatch) -> Result<Profile> {
        if self.device.world_size() > 1 {
            return Err(Error::Device("only a single rank can be profiled".into()));
        }

        let mut spans = self.device.spans(|| self.forward(batch).map(drop))?;
        let attention = spans.iter_mut().filter(|span| span.operation.kind == OperationKind::Attention);
        let costs = roofline::attention_costs(self.model.shard(), batch, self.device.dtype().size());
        attention.zip(costs).for_each(|(span, cost)| span.operation.work = cost);
        Ok(Profile::new(&spans))
    }

    /// Returns the number of floating-point operations in the matmuls of a step. Only computed rows count: shared
    /// prefixes count once, and the last layer mostly computes pooled rows.
    pub fn matmul_operations(&self, batch: &PackedBatch) -> f64 {
        let shard = self.model.shard();
        let layers = &self.config.layers;
        let rows = batch.tokens.len();
        let pooled = batch.pooled_segments().len();

        let layer_products = |(index, layer): (usize, &Layer)| {
            let (projected, mixed) = shard.mixer_widths(layer.kind);
            let queries = if layer.kind == LayerKind::Attention { mixed } else { 0 };
            let computed_rows = if index + 1 == layers.len() { pooled } else { rows };
            rows * (projected - queries) + computed_rows * (queries + mixed + 3 * shard.intermediate)
        };
        2.0 * self.config.hidden as f64 * layers.iter().enumerate().map(layer_products).sum::<usize>() as f64
    }
}

// === impl PreparedDevice ===

impl PreparedDevice {
    /// Loads the rank's shard of a checkpoint's safetensors files. Returns when it is on the device.
    ///
    /// # Errors
    /// Those of [`Model::load`](crate::Model::load).
    pub fn load(self, files: &[PathBuf]) -> Result<Trial> {
        let shard = ModelShard::new(&self.config, self.device.rank(), self.device.world_size())?;
        let weights = Weights::open(files)?.with_arithmetic(&shard, self.compute.arithmetic);
        self.load_source((&weights).into())
    }

    /// Generates the rank's shard of the weights of [`Trial::random`].
    ///
    /// # Errors
    /// Those of [`load`](Self::load).
    pub fn load_random(self, adapters: usize) -> Result<Trial> {
        self.load_source(WeightSource::Random { adapters })
    }

    fn load_source(self, source: WeightSource<'_>) -> Result<Trial> {
        let Self { device, config, compute } = self;
        let model = DeviceModel::load(&config, source, Box::new(Arc::clone(&device)), &compute)?;
        device.synchronize()?;
        Ok(Trial { model: Arc::new(model), device, config, step_tokens: compute.step_tokens })
    }
}

// === impl Profile ===

const KIND_NAMES: [(OperationKind, &str); 5] = [
    (OperationKind::Matmul, "matmul"),
    (OperationKind::Attention, "attention"),
    (OperationKind::Pointwise, "pointwise"),
    (OperationKind::Copy, "copy"),
    (OperationKind::Collective, "collective"),
];

impl Profile {
    fn new(spans: &[TimedSpan]) -> Self {
        let first = spans.first().map_or(0.0, |span| span.start);
        let last = spans.last().map_or(0.0, |span| span.end);

        let total_of = |name, matches: &dyn Fn(&TimedOperation) -> bool| {
            OperationTotal::new(name, spans.iter().filter(|span| matches(&span.operation)))
        };
        let kinds = KIND_NAMES.map(|(kind, name)| total_of(name, &|operation| operation.kind == kind));
        let names: BTreeSet<&str> = spans.iter().map(|span| span.operation.name.as_str()).collect();
        let kernels = names.into_iter().map(|name| total_of(name, &|operation| operation.name == name));

        let busy: f64 = kinds.iter().map(|total| total.seconds).sum();
        let seconds = last - first;
        Self { seconds, idle: seconds - busy, kinds: kinds.into(), kernels: kernels.collect() }
    }
}

impl OperationTotal {
    fn new<'a>(name: &str, spans: impl Iterator<Item = &'a TimedSpan> + Clone) -> Self {
        let count = spans.clone().count();
        let seconds = spans.clone().map(|span| span.end - span.start).sum();
        Self { name: name.to_owned(), count, seconds, work: spans.map(|span| span.operation.work).sum() }
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod traffic;
