//! Trials on a device (tests/gpu):
//! - kernels compared with float64
//! - models with random weights
//! - the profile of a step
//! - the speed of the matmuls alone
//! - tests that the bits of a row do not depend on the number of rows
//!
//! This is the only public interface to the code for devices. Servers use [`Model`](crate::Model).

pub(crate) mod checks;
mod matmuls;
mod roofline;
mod timed;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use architecture::{Config, Dtype, Layer, LayerKind, ModelShard};
use collective::{Collective, Solo};
use protocol::{Checksum, Partials};

pub use self::checks::Check;
pub use self::matmuls::{MatmulRate, RowTrial, algorithms, products, rows};
pub use self::roofline::OperationCost;
use self::timed::{HostMarks, Kind, Span, Timed, TimedOperation};
use crate::batch::PackedBatch;
use crate::compute::{Compute, Device};
pub use crate::device::algorithm_trial::AlgorithmTrial;
#[cfg(feature = "cuda")]
use crate::device::cuda::{CudaDevice, Gpu, marks::CudaMarks, one_rank};
pub use crate::device::hash::mixed;
use crate::device::host::HostDevice;
use crate::device::kernels::{Fill, Kernels};
use crate::device::source::HASH_WIDTH;
use crate::device::{Device as _, DeviceModel, WeightSource, hash};
use crate::error::{Error, Result};
use crate::forward::{Forward, Pending};
use crate::numbers::from_bytes;
use crate::weights::Weights;

/// One rank of a model on a device, with operations for tests and measurements.
pub struct Trial {
    model: Arc<DeviceModel>,
    device: Arc<Timed>,
    config: Config,
    step_tokens: usize,
}

/// A device with selected matmul algorithms and no weights yet.
pub struct Prepared {
    device: Arc<Timed>,
    config: Config,
    step_tokens: usize,
}

/// The time of one step, by operation.
#[derive(Debug, Clone, serde::Serialize)]
pub struct Profile {
    /// Time from the start of the first operation to the end of the last one, in seconds.
    pub seconds: f64,
    /// Idle time between operations, in seconds.
    pub idle: f64,
    /// Time by kind of operation: matmul, attention, pointwise, copy, collective.
    pub kinds: Vec<Spent>,
    /// Time by kernel. Matmuls are listed by the shape of their weights.
    pub kernels: Vec<Spent>,
}

/// The total of some operations in a step.
#[derive(Debug, Clone, serde::Serialize)]
pub struct Spent {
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
pub struct Description {
    /// Name and architecture, such as "NVIDIA H200, sm_90".
    pub name: String,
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

fn open(compute: &Compute, collective: Arc<dyn Collective>) -> Result<Timed> {
    match compute.device {
        Device::HostKernels => {
            let device = Box::new(HostDevice::new(compute.dtype, collective));
            Ok(Timed::new(device, Box::new(HostMarks::default())))
        }
        #[cfg(feature = "cuda")]
        Device::Cuda(ordinal) => {
            let device = CudaDevice::open(ordinal, compute, collective)?;
            let marks = CudaMarks::new(device.gpu());
            Ok(Timed::new(Box::new(device), Box::new(marks)))
        }
        device => Err(not_built(device)),
    }
}

/// Opens a device that does not run steps.
fn open_alone(device: Device, dtype: Dtype) -> Result<Arc<Timed>> {
    Ok(Arc::new(open(&Compute { device, dtype, step_tokens: 0 }, Arc::new(Solo))?))
}

fn not_built(device: Device) -> Error {
    match device {
        Device::Cuda(_) => Error::without_cuda(),
        _ => Error::Device(format!("{device} does not support trials: use host-kernels or cuda:N")),
    }
}

/// Returns the properties of a device.
///
/// # Errors
/// If the device cannot be used.
pub fn describe(device: Device) -> Result<Description> {
    match device {
        #[cfg(feature = "cuda")]
        Device::Cuda(ordinal) => {
            let gpu = Gpu::open(ordinal)?;
            let memory = gpu.context.memory();
            let (free, total) =
                memory.map_err(|error| Error::Device(format!("cannot query the GPU's memory: {error}")))?;
            let nccl = collective::Nccl::available().unwrap_or_else(|error| error.to_string());
            Ok(Description { name: gpu.name()?, free, total, nccl, libraries: loaded() })
        }
        Device::HostKernels => {
            let (name, nccl) = ("the CPU as a device".to_owned(), "the CPU has none".to_owned());
            Ok(Description { name, free: 0, total: 0, nccl, libraries: Vec::new() })
        }
        _ => Err(not_built(device)),
    }
}

/// Returns the paths of NVIDIA's libraries that this process has loaded, from /proc. Empty if that cannot be read.
#[cfg(feature = "cuda")]
fn loaded() -> Vec<String> {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let files = maps.lines().filter_map(|line| line.find('/').map(|start| &line[start..]));
    let libraries = ["libcuda.so", "libcublasLt.so", "libnccl.so"];
    let ours = files.filter(|file| libraries.iter().any(|library| file.contains(library)));
    ours.map(str::to_owned).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Compares every kernel with float64 on random numbers, in f32, bf16 and f16. `only` limits this to the kernels whose
/// names start with one of its entries.
///
/// # Errors
/// If the device fails.
pub fn kernels(device: Device, only: &[&str]) -> Result<Vec<Check>> {
    let mut found = Vec::new();
    for dtype in [Dtype::F32, Dtype::Bf16, Dtype::F16] {
        found.extend(checks::run(&open_alone(device, dtype)?, only)?);
    }
    Ok(found)
}

/// Returns the first `count` random weights of the tensor `name`, generated on the device.
///
/// # Errors
/// If the device fails.
pub fn hashed(device: Device, dtype: Dtype, name: &str, count: usize) -> Result<Vec<f32>> {
    let device = open_alone(device, dtype)?;
    let memory = device.allocate(count * dtype.size())?;
    let seed = hash::seed(name) as usize;
    Kernels { device: &device }.fill(&Fill { out: memory.address(), count, seed, scale: HASH_WIDTH, offset: 0.0 })?;
    let mut bytes = vec![0; count * dtype.size()];
    device.download(memory.address(), &mut bytes)?;
    Ok(from_bytes(dtype, &bytes))
}

/// Runs all NCCL operations with a communicator of one rank on a GPU and checks their results. Returns the names of the
/// operations.
///
/// # Errors
/// If there is no NCCL or no GPU, or if an operation returns a wrong result.
pub fn communicator(device: Device) -> Result<Vec<&'static str>> {
    match device {
        #[cfg(feature = "cuda")]
        Device::Cuda(ordinal) => one_rank::try_all(ordinal),
        _ => Err(not_built(device)),
    }
}

// === impl Trial ===

impl Trial {
    /// Opens a rank's device and selects the algorithms for the model's matmuls.
    ///
    /// # Errors
    /// If the model cannot be split over this number of ranks, or the device fails.
    pub fn prepare(compute: Compute, config: &Config, collective: Arc<dyn Collective>) -> Result<Prepared> {
        let world_size = collective.world_size();
        config.check_world_size(world_size)?;
        compute.check(config)?;
        let device = Arc::new(open(&compute, collective)?);
        device.prepare(&ModelShard::new(config, 0, world_size).matrix_shapes())?;
        Ok(Prepared { device, config: config.clone(), step_tokens: compute.step_tokens })
    }

    /// Creates a model with random weights, without reading files. The weights are a hash of the tensor's name and the
    /// index.
    ///
    /// Element i of a matrix is `(uniform(fnv1a(name), i) - 1/2) * 0.02 * sqrt(12)` in the dtype. The weights of norms
    /// are one. `adapters` random LoRA adapters of rank 16 are computed beside the model.
    ///
    /// # Errors
    /// Those of [`Prepared::load`].
    pub fn random(compute: Compute, config: &Config, adapters: usize) -> Result<Self> {
        Self::prepare(compute, config, Arc::new(Solo))?.with(WeightSource::Hash { adapters })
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
        let (tokens, most) = (batch.tokens.len(), self.step_tokens);
        if tokens > most {
            return Err(Error::Sequence(format!("a step of {tokens} tokens exceeds the maximum of {most}")));
        }
        self.model.submit(batch, Checksum::Path)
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
        if self.device.place().1 > 1 {
            return Err(Error::Device("only a single rank can be profiled".into()));
        }
        let mut spans = self.device.spans(|| self.forward(batch).map(drop))?;
        let attention = spans.iter_mut().filter(|span| span.operation.kind == Kind::Attention);
        let works = roofline::of_attention(self.model.share(), batch, self.device.dtype().size());
        attention.zip(works).for_each(|(span, work)| span.operation.work = work);
        Ok(Profile::new(&spans))
    }

    /// Returns the number of floating-point operations in the matmuls of a step. Only computed rows count: shared
    /// prefixes count once, and the last layer mostly computes pooled rows.
    pub fn matmul_operations(&self, batch: &PackedBatch) -> f64 {
        let (share, layers) = (self.model.share(), &self.config.layers);
        let (rows, pooled) = (batch.tokens.len(), batch.pooled().len());
        let of_layer = |(number, layer): (usize, &Layer)| {
            let (projected, mixed) = share.mixer_widths(layer.kind);
            let queries = if layer.kind == LayerKind::Attention { mixed } else { 0 };
            let after = if number + 1 == layers.len() { pooled } else { rows };
            rows * (projected - queries) + after * (queries + mixed + 3 * share.intermediate)
        };
        2.0 * self.config.hidden as f64 * layers.iter().enumerate().map(of_layer).sum::<usize>() as f64
    }
}

// === impl Prepared ===

impl Prepared {
    /// Loads the rank's shard of a checkpoint's safetensors files. Returns when it is on the device.
    ///
    /// # Errors
    /// Those of [`Model::load`](crate::Model::load).
    pub fn load(self, files: &[PathBuf]) -> Result<Trial> {
        let weights = Weights::open(files)?;
        self.with((&weights).into())
    }

    fn with(self, source: WeightSource<'_>) -> Result<Trial> {
        let Self { device, config, step_tokens } = self;
        let model = DeviceModel::load(&config, source, Box::new(Arc::clone(&device)), step_tokens)?;
        device.synchronize()?;
        Ok(Trial { model: Arc::new(model), device, config, step_tokens })
    }
}

// === impl Profile ===

const KINDS: [(Kind, &str); 5] = [
    (Kind::Matmul, "matmul"),
    (Kind::Attention, "attention"),
    (Kind::Pointwise, "pointwise"),
    (Kind::Copy, "copy"),
    (Kind::Collective, "collective"),
];

impl Profile {
    fn new(spans: &[Span]) -> Self {
        let first = spans.first().map_or(0.0, |span| span.from);
        let last = spans.last().map_or(0.0, |span| span.to);
        let of = |name, is: &dyn Fn(&TimedOperation) -> bool| {
            Spent::of(name, spans.iter().filter(|span| is(&span.operation)))
        };
        let kinds = KINDS.map(|(kind, name)| of(name, &|operation| operation.kind == kind));
        let names: BTreeSet<&str> = spans.iter().map(|span| span.operation.name.as_str()).collect();
        let kernels = names.into_iter().map(|name| of(name, &|operation| operation.name == name));
        let busy: f64 = kinds.iter().map(|share| share.seconds).sum();
        let (seconds, idle) = (last - first, last - first - busy);
        Self { seconds, idle, kinds: kinds.into(), kernels: kernels.collect() }
    }
}

impl Spent {
    fn of<'a>(name: &str, spans: impl Iterator<Item = &'a Span> + Clone) -> Self {
        let (count, seconds) = (spans.clone().count(), spans.clone().map(|span| span.to - span.from).sum());
        Self { name: name.to_owned(), count, seconds, work: spans.map(|span| span.operation.work).sum() }
    }
}

#[cfg(test)]
mod tests;
