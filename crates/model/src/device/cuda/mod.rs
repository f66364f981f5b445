//! The device implementation for NVIDIA GPUs. It consists of:
//! - a stream each for computation, for the communication between ranks, and for copies of weights to other GPUs
//! - kernels that the build script compiles
//! - matmuls by cuBLASLt
//! - NCCL between ranks
//!
//! CUDA libraries are not linked. They are loaded when a GPU is opened.
#![allow(unsafe_code, reason = "the CUDA API consists of C functions that take raw addresses")]

mod collective_stream;
mod cublaslt;
mod image;
mod int8;
pub(crate) mod machine;
mod matmul;
pub(crate) mod nccl_check;
mod slot;
mod staging;
mod start;
#[cfg(feature = "trial")]
pub(crate) mod timestamps;

use std::collections::{BTreeMap, HashMap};
use std::ffi::CString;
use std::sync::Arc;

use architecture::Dtype;
use collective::{Collective, Nccl, RowFormat, RowSplit};
use cuda::driver::{
    CudaContext, CudaFunction, CudaModule, CudaStream, DriverError, EventKind, LaunchConfig, PinnedMemory,
};
use parking_lot::Mutex;

use self::collective_stream::CollectiveStream;
use self::image::KernelImage;
use self::int8::Int8Module;
use self::matmul::{ChoiceCache, Matmuls, Operands};
use self::slot::CudaSlot;
use self::staging::Staging;
use self::start::{FREE_MEMORY_ADVICE, start_failed};
use super::kernels::int8::INT8_KERNELS;
use super::{
    Device, DeviceAddress, Enqueue, FillBuffer, KernelSet, Launch, Matrix, Memory, MemoryReader, Slot, SlotSizes,
    WeightShape, checks, kernel_version, kernels,
};
use crate::compute::{AttentionKernel, Compute};
use crate::cuda_machine::GpuMemory;
#[cfg(feature = "trial")]
use crate::device::algorithm_trial::AlgorithmTrial;
use crate::error::{Error, Result};
use crate::file_cache::FILE_CACHE_ADVICE;

/// Size of the shared memory that a kernel may use without setting an attribute.
const DEFAULT_SHARED_BYTES: usize = 48 << 10;

/// Errors of the driver after which the GPU cannot be used again in this process (cuda.h, CUresult). A failed kernel
/// invalidates the context. Failed hardware needs an administrator.
const FATAL_ERROR_CODES: [u32; 18] =
    [46, 214, 220, 226, 700, 702, 709, 710, 714, 715, 716, 717, 718, 719, 721, 810, 911, 999];

/// One rank's GPU.
pub(crate) struct CudaDevice {
    dtype: Dtype,
    collective: Arc<dyn Collective>,
    /// None for a single rank.
    collective_stream: Option<CollectiveStream>,
    current_nccl: CurrentNccl,
    /// Number of multiprocessors that are reserved for NCCL, if any.
    nccl_multiprocessors: Option<usize>,
    matmuls: Matmuls,
    staging: Mutex<Option<Staging>>,
    /// The stream through which other GPUs copy weights.
    reader_stream: Arc<CudaStream>,
    module: Module,
    /// None in other dtypes.
    int8: Option<Int8Module>,
    gpu: Gpu,
}

/// The communicator of the last communication between ranks.
type CurrentNccl = Arc<Mutex<Option<Arc<Nccl>>>>;

/// An open GPU with the stream of one rank.
#[derive(Clone)]
pub(crate) struct Gpu {
    pub(crate) context: Arc<CudaContext>,
    pub(crate) stream: Arc<CudaStream>,
    kernel_set: KernelSet,
    choices: Arc<ChoiceCache>,
}

/// The state of a GPU that a process keeps until it exits. Opening a context takes half a second, and libraries store
/// data in it.
#[derive(Clone)]
struct OpenGpu {
    context: Arc<CudaContext>,
    choices: Arc<ChoiceCache>,
}

static OPEN_GPUS: Mutex<BTreeMap<usize, OpenGpu>> = Mutex::new(BTreeMap::new());

/// The loaded kernels.
struct Module {
    module: Arc<CudaModule>,
    functions: Mutex<HashMap<String, LoadedKernel>>,
}

/// A kernel that has been launched.
struct LoadedKernel {
    function: CudaFunction,
    /// Size of the shared memory that it may use.
    max_shared_bytes: usize,
}

/// Converts an error of the driver, also an unknown one. `operation` names the failed operation.
pub(super) fn failed(operation: &str) -> impl Fn(DriverError) -> Error + '_ {
    move |error| {
        let message = format!("{operation}: {error}");
        if FATAL_ERROR_CODES.contains(&error.0) { Error::DeviceLost(message) } else { Error::Device(message) }
    }
}

/// Loads NCCL and returns its version.
fn nccl_version() -> Result<String> {
    let advice = start::installation_advice(start::driver_version()?);
    Nccl::available().map_err(|error| {
        Error::Device(format!(
            "{error}; ranks on GPUs need it: install NCCL, {advice}, or use --replicas instead of --tensor-parallel"
        ))
    })
}

fn compute_capability(context: &CudaContext) -> Result<(i32, i32)> {
    context.compute_capability().map_err(failed("cannot query the GPU's compute capability"))
}

// === impl Gpu ===

impl Gpu {
    /// Opens the GPU with this ordinal.
    ///
    /// # Errors
    /// If a library, the driver or the GPU is missing, or the GPU is too old. The error names the cause.
    pub(crate) fn open(ordinal: usize) -> Result<Self> {
        let count = start::count_gpus()?;
        cublaslt::installed_version()?;
        if ordinal >= count {
            return Err(Error::Device(format!("there is no GPU {ordinal}: this machine has {count}, numbered from 0")));
        }

        if let Ok(uuid) = start::load_driver()?.uuid(ordinal) {
            crate::location::remember_uuid(ordinal, uuid);
        }

        let OpenGpu { context, choices } = OpenGpu::get(ordinal)?;
        let (major, minor) = compute_capability(&context)?;
        let Some(kernel_set) = KernelSet::for_capability(major, minor) else {
            return Err(Error::Device(format!(
                "GPU {ordinal} has compute capability {major}.{minor}: 7.5 (Turing) or newer is needed"
            )));
        };

        let stream = context.new_stream(0).map_err(failed("cannot create a stream"))?;
        Ok(Self { context, stream: Arc::new(stream), kernel_set, choices })
    }

    fn choices(&self) -> Arc<ChoiceCache> {
        Arc::clone(&self.choices)
    }

    /// Waits for the stream and checks that the GPU still works.
    ///
    /// # Errors
    /// [`Error::DeviceLost`] if the GPU cannot be used any more.
    fn check_alive(&self) -> Result<()> {
        self.stream.synchronize().map_err(failed("cannot synchronize with the GPU"))
    }

    /// Measures the time that the stream needs for the operations that `work` enqueues.
    fn milliseconds(&self, work: impl FnOnce() -> Result<()>) -> Result<f32> {
        let event = || self.context.new_event(EventKind::Timed).map_err(failed("cannot create an event"));
        let start = event()?;
        let end = event()?;

        start.record(&self.stream).map_err(failed("cannot record an event"))?;
        work()?;
        end.record(&self.stream).map_err(failed("cannot record an event"))?;

        self.check_alive()?;
        start.elapsed_ms(&end).map_err(failed("cannot read the time between events"))
    }

    /// Returns the free memory in bytes.
    pub(crate) fn free_memory(&self) -> Result<usize> {
        Ok(self.memory()?.free_bytes)
    }

    /// Returns the free and the total memory.
    pub(crate) fn memory(&self) -> Result<GpuMemory> {
        let (free_bytes, total_bytes) = self.context.memory().map_err(failed("cannot query the GPU's memory"))?;
        Ok(GpuMemory { free_bytes, total_bytes })
    }

    /// Returns the name and architecture, such as "NVIDIA H200, sm_90".
    pub(crate) fn name(&self) -> Result<String> {
        let name = self.context.name().map_err(failed("cannot query the GPU's name"))?;
        let (major, minor) = compute_capability(&self.context)?;
        Ok(format!("{name}, sm_{major}{minor}"))
    }

    /// Makes the GPU current on this thread.
    pub(crate) fn bind(&self) -> Result<()> {
        self.context.bind().map_err(failed("the GPU cannot be used on this thread"))
    }

    pub(crate) fn allocate(&self, bytes: usize) -> Result<Memory> {
        let memory = self.context.allocate(bytes).map_err(|error| self.allocation_error(bytes, error))?;
        Ok(Memory::new(DeviceAddress(memory.address()), bytes, Box::new(memory)))
    }

    fn allocate_pinned(&self, bytes: usize) -> Result<PinnedMemory> {
        self.context.allocate_pinned(bytes).map_err(failed(&format!("cannot allocate {bytes} bytes of pinned memory")))
    }

    fn allocation_error(&self, bytes: usize, error: DriverError) -> Error {
        let ordinal = self.context.ordinal();
        let gib = |bytes: usize| bytes as f64 / f64::from(1 << 30);
        match self.context.memory() {
            Ok((free, total)) => Error::Device(format!(
                "GPU {ordinal} has {:.2} of {:.2} GiB free, {:.2} GiB more are needed ({error}); \
                 {FREE_MEMORY_ADVICE}{FILE_CACHE_ADVICE}",
                gib(free),
                gib(total),
                gib(bytes)
            )),
            Err(_) => Error::Device(format!("cannot allocate {:.2} GiB on GPU {ordinal}: {error}", gib(bytes))),
        }
    }
}

// === impl OpenGpu ===

impl OpenGpu {
    /// Returns the state of a GPU. The first call for the GPU opens it.
    fn get(ordinal: usize) -> Result<Self> {
        let mut open_gpus = OPEN_GPUS.lock();
        if let Some(gpu) = open_gpus.get(&ordinal) {
            return Ok(gpu.clone());
        }

        let context =
            start::load_driver()?.open(ordinal).map_err(start_failed(&format!("GPU {ordinal} cannot be opened")))?;
        let gpu = Self { context: Arc::new(context), choices: Arc::default() };
        open_gpus.insert(ordinal, gpu.clone());
        Ok(gpu)
    }
}

// === impl CudaDevice ===

impl CudaDevice {
    /// Opens the GPU and loads the kernels for a rank.
    ///
    /// # Errors
    /// Those of [`Gpu::open`]. Also if the kernels do not run on the GPU, or if there are several ranks and NCCL is
    /// missing.
    pub(crate) fn open(ordinal: usize, compute: &Compute, collective: Arc<dyn Collective>) -> Result<Self> {
        let gpu = Gpu::open(ordinal)?;
        let dtype = compute.dtype;
        if compute.has_int8_on_device() {
            gpu.check_has_int8()?;
        }
        if !gpu.kernel_set.dtypes().contains(&dtype) {
            let name = gpu.name()?;
            return Err(Error::Device(format!("GPU {ordinal} ({name}) has no {dtype}: choose --dtype f16 or f32")));
        }

        let collective_stream = match collective.world_size() {
            1 => None,
            _ => {
                // checked before the weights are read, not at the first step
                nccl_version()?;
                Some(CollectiveStream::new(&gpu)?)
            }
        };

        let _turn = gpu.context.take_turn();
        let image = KernelImage::for_driver()?;
        let module = Module::load(&gpu, image, dtype)?;
        let int8 = compute.has_int8_on_device().then(|| Int8Module::load(&gpu, image)).transpose()?;
        let reserved = compute.gpu.nccl_multiprocessors;
        let nccl_multiprocessors = (reserved > 0 && collective_stream.is_some()).then_some(reserved);
        let matmuls = Matmuls::new(&gpu, compute, nccl_multiprocessors)?;
        Ok(Self {
            dtype,
            collective,
            collective_stream,
            current_nccl: CurrentNccl::default(),
            nccl_multiprocessors,
            matmuls,
            staging: Mutex::new(None),
            reader_stream: Arc::new(gpu.context.new_stream(0).map_err(failed("cannot create a stream"))?),
            module,
            int8,
            gpu,
        })
    }

    /// Compares the kernel of attention for a head size with float64. A model's own weights can hide a fault at the
    /// edge of a window.
    ///
    /// # Errors
    /// If the results differ, or the GPU fails.
    pub(crate) fn check_attention(&self, head_dim: usize, kernel: AttentionKernel) -> Result<()> {
        let _turn = self.gpu.context.take_turn();
        let check = checks::attention_at_load(self, head_dim, kernel)?;
        if check.holds() {
            return Ok(());
        }
        Err(Error::Device(format!(
            "GPU {} failed the check at load: {check}; report this with the output of `assay check --device cuda`, and \
             try --attention plain; meanwhile, vLLM can compute the model (docs/runbook.md#gpu-errors)",
            self.gpu.context.ordinal()
        )))
    }

    /// Returns one line with the GPU, the dtype, the versions of libraries and kernels, and a hash of the matmuls'
    /// order of additions. `shapes` are the weight matrices of a rank.
    ///
    /// # Errors
    /// If a matmul with such a matrix cannot be computed.
    pub(crate) fn numerics(&self, shapes: &[WeightShape], world_size: usize) -> Result<String> {
        let algorithms = self.matmuls.fingerprint(self, shapes)?;
        let name = self.gpu.name()?;
        let dtype = if self.int8.is_some() { "int8".to_owned() } else { self.dtype.to_string() };
        let library = cublaslt::installed_version()?.number();
        let kernels = kernel_version(world_size);
        let compiler = KernelImage::for_driver()?.numerics_suffix();
        Ok(format!(
            "cuda {name} {dtype} cublaslt={library} matmul={algorithms:08x} kernels={kernels} tp={world_size}{compiler}"
        ))
    }

    /// Replaces the kernels by the PTX of a set, which the driver compiles.
    #[cfg(feature = "trial")]
    pub(crate) fn with_portable_ptx(mut self, kernel_set: KernelSet) -> Result<Self> {
        self.gpu.kernel_set = kernel_set;
        self.module = Module::load(&self.gpu, KernelImage::portable_ptx()?, self.dtype)?;
        if self.int8.is_some() {
            self.int8 = Some(Int8Module::load(&self.gpu, KernelImage::portable_ptx()?)?);
        }
        Ok(self)
    }

    /// Runs [`Matmuls::trials`].
    #[cfg(feature = "trial")]
    pub(crate) fn algorithms(
        &self,
        shape: WeightShape,
        rows: &[usize],
        report: &mut dyn FnMut(AlgorithmTrial) -> Result<()>,
    ) -> Result<()> {
        self.matmuls.trials(self, shape, rows, report)
    }

    pub(crate) fn gpu(&self) -> &Gpu {
        &self.gpu
    }

    /// Returns the communicator, and remembers it so that the slot of the step can check it.
    fn nccl(&self) -> Result<Arc<Nccl>> {
        let stream = self.collective_stream.as_ref().map_or(&self.gpu.stream, CollectiveStream::stream);
        let nccl = self.collective.nccl(stream, self.nccl_multiprocessors)?;
        *self.current_nccl.lock() = Some(Arc::clone(&nccl));
        Ok(nccl)
    }

    fn row_format(&self, width: usize) -> RowFormat {
        RowFormat { width, dtype: nccl_dtype(self.dtype) }
    }
}

fn nccl_dtype(dtype: Dtype) -> collective::Dtype {
    match dtype {
        Dtype::F32 => collective::Dtype::F32,
        Dtype::F16 => collective::Dtype::F16,
        Dtype::Bf16 => collective::Dtype::Bf16,
    }
}

impl Device for CudaDevice {
    fn dtype(&self) -> Dtype {
        self.dtype
    }

    fn kernel_set(&self) -> KernelSet {
        self.gpu.kernel_set
    }

    fn max_shared_bytes(&self) -> usize {
        self.int8.as_ref().map_or(DEFAULT_SHARED_BYTES, |int8| int8.max_shared_bytes)
    }

    fn allocate(&self, bytes: usize) -> Result<Memory> {
        self.gpu.allocate(bytes)
    }

    fn upload(&self, to: DeviceAddress, bytes: &[u8]) -> Result<()> {
        // SAFETY: `to` is memory of this device. `bytes` is not reused before the stream has been waited for.
        unsafe { self.gpu.stream.copy_to_device(to.0, bytes) }.map_err(failed("cannot copy to the GPU"))?;
        // the driver may read memory that is not pinned until the copy is done
        self.gpu.check_alive()
    }

    fn upload_read(&self, to: DeviceAddress, len: usize, read: FillBuffer<'_>) -> Result<()> {
        let mut staging = self.staging.lock();
        let staging = match &mut *staging {
            Some(staging) => staging,
            none => none.insert(Staging::new(&self.gpu)?),
        };
        staging.upload(to, len, read)
    }

    fn wait_for_uploads(&self) -> Result<()> {
        self.gpu.check_alive()
    }

    fn download(&self, from: DeviceAddress, bytes: &mut [u8]) -> Result<()> {
        // SAFETY: `from` is memory of this device. `bytes` is not used before the stream has been waited for.
        unsafe { self.gpu.stream.copy_to_host(bytes, from.0) }.map_err(failed("cannot copy from the GPU"))?;
        self.gpu.check_alive()
    }

    fn memory_reader(&self) -> Option<MemoryReader> {
        let stream = Arc::clone(&self.reader_stream);
        Some(Box::new(move |from, bytes| {
            // SAFETY: `from` is memory of this device. `bytes` is not used before the stream has been waited for.
            let started = unsafe { stream.copy_to_host(bytes, from.0) };
            started.and_then(|()| stream.synchronize()).map_err(failed("cannot copy from the GPU"))
        }))
    }

    fn copy(&self, from: DeviceAddress, to: DeviceAddress, bytes: usize) -> Result<()> {
        // SAFETY: both addresses are memory of this device.
        unsafe { self.gpu.stream.copy(to.0, from.0, bytes) }.map_err(failed("cannot copy within the GPU"))
    }

    fn launch(&self, launch: &Launch<'_>) -> Result<()> {
        let function = match &self.int8 {
            Some(int8) if INT8_KERNELS.contains(&launch.kernel) => int8.module.function(launch)?,
            _ => self.module.function(launch)?,
        };
        let to_u32 = |size: usize| u32::try_from(size).unwrap_or(u32::MAX);
        let config = LaunchConfig {
            grid: launch.grid.map(to_u32),
            threads: to_u32(launch.threads),
            shared_bytes: to_u32(launch.shared_bytes),
        };
        let stream = self.collective_stream.as_ref().map_or(&*self.gpu.stream, CollectiveStream::current);

        // SAFETY: the only parameter of each kernel is a struct with these words as fields (kernels.rs). Its pointers
        // refer to memory of this device.
        let launched = unsafe { stream.launch(&function, config, launch.arguments) };
        launched.map_err(failed(launch.kernel))
    }

    fn matmul(&self, matrix: &Matrix, x: DeviceAddress, rows: usize, out: DeviceAddress) -> Result<()> {
        let is_beside_nccl = self.collective_stream.as_ref().is_some_and(CollectiveStream::overlaps_computation);
        self.matmuls.multiply(self, Operands { matrix: *matrix, x, rows, out, is_beside_nccl })
    }

    fn prepare_matmuls(&self, shapes: &[WeightShape]) -> Result<()> {
        self.matmuls.fingerprint(self, shapes)?;
        // int8 has no trial that would find a size without an algorithm
        if self.world_size() > 1 || self.int8.is_some() {
            shapes.iter().try_for_each(|&shape| self.matmuls.preload(self, shape))?;
        }
        Ok(())
    }

    fn free_memory(&self) -> Result<Option<usize>> {
        self.gpu.free_memory().map(Some)
    }

    fn allocate_slot(&self, sizes: SlotSizes) -> Result<Box<dyn Slot>> {
        Ok(Box::new(CudaSlot::new(&self.gpu, sizes, Arc::clone(&self.current_nccl))?))
    }

    fn rank(&self) -> usize {
        self.collective.rank()
    }

    fn world_size(&self) -> usize {
        self.collective.world_size()
    }

    fn enqueue_collective(&self, part: usize, work: Enqueue<'_>) -> Result<()> {
        match &self.collective_stream {
            Some(stream) => stream.enqueue(part, work),
            None => work(),
        }
    }

    fn wait_for_collective(&self, part: usize) -> Result<()> {
        self.collective_stream.as_ref().map_or(Ok(()), |stream| stream.wait_for(part))
    }

    fn exchange(&self, partial: DeviceAddress, received: DeviceAddress, split: RowSplit, width: usize) -> Result<()> {
        // SAFETY: both ranges are memory of this device and do not overlap. The other stream does not use them before
        // it has waited for this part. All ranks run the same step.
        Ok(unsafe { self.nccl()?.exchange(partial.0, received.0, split, self.row_format(width)) }?)
    }

    fn all_gather(&self, gathered: DeviceAddress, split: RowSplit, width: usize) -> Result<()> {
        let local_rows = gathered + split.range(self.rank()).start * width * self.dtype.size();
        // SAFETY: as `exchange`. The rank's own slice is at its place in `gathered`.
        Ok(unsafe { self.nccl()?.all_gather(local_rows.0, gathered.0, split, self.row_format(width)) }?)
    }
}

// === impl Module ===

impl Module {
    fn load(gpu: &Gpu, image: KernelImage, dtype: Dtype) -> Result<Self> {
        Self::new(image.load(&gpu.context, gpu.kernel_set)?, &kernels::names(gpu.kernel_set, dtype))
    }

    /// Loads all these kernels at once. Loading a kernel later would wait for all running kernels, which may be waiting
    /// for another rank.
    fn new(module: CudaModule, names: &[impl AsRef<str>]) -> Result<Self> {
        let loaded = Self { module: Arc::new(module), functions: Mutex::default() };
        names.iter().try_for_each(|name| loaded.find(name.as_ref()).map(drop))?;
        Ok(loaded)
    }

    fn find(&self, kernel: &str) -> Result<CudaFunction> {
        let name = CString::new(kernel).unwrap_or_default();
        self.module.function(&name).map_err(failed(&format!("cannot load kernel {kernel}")))
    }

    /// Returns the kernel of a launch. Raises its limit of shared memory if necessary.
    fn function(&self, launch: &Launch<'_>) -> Result<CudaFunction> {
        let mut functions = self.functions.lock();
        if let Some(loaded) = functions.get(launch.kernel)
            && launch.shared_bytes <= loaded.max_shared_bytes
        {
            return Ok(loaded.function.clone());
        }

        let function = self.find(launch.kernel)?;
        if launch.shared_bytes > DEFAULT_SHARED_BYTES {
            let operation =
                format!("cannot reserve {} bytes of shared memory for {}", launch.shared_bytes, launch.kernel);
            function.set_max_shared(launch.shared_bytes).map_err(failed(&operation))?;
        }

        let max_shared_bytes = launch.shared_bytes.max(DEFAULT_SHARED_BYTES);
        functions.insert(launch.kernel.to_owned(), LoadedKernel { function: function.clone(), max_shared_bytes });
        Ok(function)
    }
}
