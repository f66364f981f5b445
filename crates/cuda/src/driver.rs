//! The CUDA driver, which is loaded at run time: its functions, and owners of its objects.
//!
//! A result is read as a number and not as an enum, because a newer driver may return codes that are unknown here.
//! Every call may return one, as the error of an earlier kernel.

#![allow(unsafe_code, reason = "the driver is a C library that works on raw addresses")]

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::ptr::{from_ref, null, null_mut, with_exposed_provenance_mut};
use std::sync::{Arc, OnceLock};

use crate::{GpuTurn, functions};

/// A result of the driver: CUresult.
type Code = c_uint;
/// An address in a GPU's memory, or the driver's pointer to one of its objects. Pointers are numbers here, because
/// they may be used on any thread.
type Address = u64;

// cuda.h
const SUCCESS: Code = 0;
const COMPUTE_CAPABILITY_ATTRIBUTES: [c_int; 2] = [75, 76];
const MULTIPROCESSOR_COUNT_ATTRIBUTE: c_int = 16;
const MAX_SHARED_MEMORY_ATTRIBUTE: c_int = 97;
const STREAM_NON_BLOCKING: c_uint = 1;
const MAX_DYNAMIC_SHARED_SIZE_BYTES: c_int = 8;

functions! {
    /// The functions that are used, as declared in cuda.h.
    struct Functions {
        error_name: b"cuGetErrorName\0" (Code, *mut *const c_char) -> Code;
        error_string: b"cuGetErrorString\0" (Code, *mut *const c_char) -> Code;
        version: b"cuDriverGetVersion\0" (*mut c_int) -> Code;
        init: b"cuInit\0" (c_uint) -> Code;
        device_count: b"cuDeviceGetCount\0" (*mut c_int) -> Code;
        device: b"cuDeviceGet\0" (*mut c_int, c_int) -> Code;
        device_name: b"cuDeviceGetName\0" (*mut c_char, c_int, c_int) -> Code;
        device_uuid: b"cuDeviceGetUuid_v2\0" (*mut [u8; 16], c_int) -> Code;
        device_attribute: b"cuDeviceGetAttribute\0" (*mut c_int, c_int, c_int) -> Code;
        retain_context: b"cuDevicePrimaryCtxRetain\0" (*mut Address, c_int) -> Code;
        current_context: b"cuCtxGetCurrent\0" (*mut Address) -> Code;
        set_current_context: b"cuCtxSetCurrent\0" (Address) -> Code;
        priority_range: b"cuCtxGetStreamPriorityRange\0" (*mut c_int, *mut c_int) -> Code;
        create_stream: b"cuStreamCreateWithPriority\0" (*mut Address, c_uint, c_int) -> Code;
        wait_for_event: b"cuStreamWaitEvent\0" (Address, Address, c_uint) -> Code;
        synchronize_stream: b"cuStreamSynchronize\0" (Address) -> Code;
        destroy_stream: b"cuStreamDestroy_v2\0" (Address) -> Code;
        create_event: b"cuEventCreate\0" (*mut Address, c_uint) -> Code;
        record_event: b"cuEventRecord\0" (Address, Address) -> Code;
        synchronize_event: b"cuEventSynchronize\0" (Address) -> Code;
        elapsed_time: b"cuEventElapsedTime\0" (*mut f32, Address, Address) -> Code;
        destroy_event: b"cuEventDestroy_v2\0" (Address) -> Code;
        memory_info: b"cuMemGetInfo_v2\0" (*mut usize, *mut usize) -> Code;
        allocate: b"cuMemAlloc_v2\0" (*mut Address, usize) -> Code;
        free: b"cuMemFree_v2\0" (Address) -> Code;
        allocate_pinned: b"cuMemHostAlloc\0" (*mut Address, usize, c_uint) -> Code;
        free_pinned: b"cuMemFreeHost\0" (Address) -> Code;
        copy_to_device: b"cuMemcpyHtoDAsync_v2\0" (Address, *const c_void, usize, Address) -> Code;
        copy_to_host: b"cuMemcpyDtoHAsync_v2\0" (*mut c_void, Address, usize, Address) -> Code;
        copy_on_device: b"cuMemcpyDtoDAsync_v2\0" (Address, Address, usize, Address) -> Code;
        load_module: b"cuModuleLoadData\0" (*mut Address, *const c_void) -> Code;
        unload_module: b"cuModuleUnload\0" (Address) -> Code;
        find_function: b"cuModuleGetFunction\0" (*mut Address, Address, *const c_char) -> Code;
        set_attribute: b"cuFuncSetAttribute\0" (Address, c_int, c_int) -> Code;
        launch: b"cuLaunchKernel\0"
            (Address, c_uint, c_uint, c_uint, c_uint, c_uint, c_uint, c_uint, Address, *mut *mut c_void,
             *mut *mut c_void) -> Code;
    }
}

/// An error of the driver: a CUresult that may be unknown here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DriverError(pub u32);

/// A version of CUDA.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CudaVersion {
    /// The number before the dot.
    pub major: u32,
    /// The number after the dot.
    pub minor: u32,
}

/// The loaded driver.
#[derive(Clone, Copy)]
pub struct CudaDriver(&'static Functions);

/// A GPU's primary context. It stays open until the process ends.
pub struct CudaContext {
    functions: &'static Functions,
    ordinal: usize,
    device: c_int,
    address: Address,
}

/// An object of the driver, or memory. It is freed when dropped.
struct OwnedHandle {
    address: Address,
    free: unsafe extern "C" fn(Address) -> Code,
    /// Takes the turn for freeing it, if that waits for a GPU.
    take_turn: Option<fn(&CudaContext) -> GpuTurn>,
    context: Arc<CudaContext>,
}

/// A queue of operations on a GPU.
pub struct CudaStream(OwnedHandle);

/// A point in the work of a stream.
pub struct CudaEvent(OwnedHandle);

/// The properties of an event. The numbers are those of CUevent_flags.
#[derive(Debug, Clone, Copy)]
pub enum EventKind {
    /// Has a timestamp.
    Timed = 0,
    /// A thread that waits for it does not occupy a core.
    Blocking = 1,
    /// Only for the order of operations.
    Untimed = 2,
}

/// Memory of a GPU.
pub struct DeviceMemory(OwnedHandle);

/// Host memory that a GPU copies from and to directly.
pub struct PinnedMemory {
    memory: OwnedHandle,
    bytes: usize,
}

/// Loaded kernels.
pub struct CudaModule(OwnedHandle);

/// The size of a kernel's launch.
#[derive(Debug, Clone, Copy)]
pub struct LaunchConfig {
    /// Number of blocks in x and y.
    pub grid: [u32; 2],
    /// Number of threads in a block.
    pub threads: u32,
    /// Dynamic shared memory of a block, in bytes.
    pub shared_bytes: u32,
}

/// A kernel.
#[derive(Clone)]
pub struct CudaFunction {
    address: Address,
    module: Arc<CudaModule>,
}

// SAFETY of all calls of the driver below: pointers to results are valid for writing them, and objects are alive,
// because their owners are borrowed. Functions that use other memory are unsafe.

fn check(code: Code) -> Result<(), DriverError> {
    if code == SUCCESS { Ok(()) } else { Err(DriverError(code)) }
}

impl fmt::Display for DriverError {
    /// Writes the number, and the driver's name and description of it. The driver has none for an unknown code.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "error {}", self.0)?;

        let Ok(CudaDriver(functions)) = CudaDriver::get() else { return Ok(()) };
        for describe in [functions.error_name, functions.error_string] {
            let mut text = null();
            let is_known = check(unsafe { describe(self.0, &raw mut text) }).is_ok();
            if is_known && !text.is_null() {
                // SAFETY: the driver's texts are constant and end with a zero byte
                write!(out, ": {}", unsafe { CStr::from_ptr(text) }.to_string_lossy())?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for CudaVersion {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.major, self.minor)
    }
}

// === impl CudaDriver ===

impl CudaDriver {
    /// Returns the driver. Loads it at the first call.
    ///
    /// # Errors
    /// The error of the system's loader.
    pub fn get() -> Result<Self, &'static str> {
        static FUNCTIONS: OnceLock<Result<Functions, String>> = OnceLock::new();
        let functions = FUNCTIONS.get_or_init(|| Functions::load(&["libcuda.so.1"], |_| Ok(())));
        functions.as_ref().map(Self).map_err(String::as_str)
    }

    /// Returns the latest version of CUDA that the driver supports. The driver need not have been started.
    pub fn version(self) -> Result<CudaVersion, DriverError> {
        let mut version = 0;
        check(unsafe { (self.0.version)(&raw mut version) })?;

        // 12080 is 12.8
        let version = version.unsigned_abs();
        Ok(CudaVersion { major: version / 1000, minor: version % 1000 / 10 })
    }

    /// Starts the driver and returns the number of GPUs.
    pub fn start(self) -> Result<usize, DriverError> {
        let mut count = 0;
        check(unsafe { (self.0.init)(0) })?;
        check(unsafe { (self.0.device_count)(&raw mut count) })?;
        Ok(usize::try_from(count).unwrap_or(0))
    }

    /// Returns the UUID of a GPU as nvidia-smi writes it. The GPU need not be open.
    pub fn uuid(self, ordinal: usize) -> Result<String, DriverError> {
        let mut device = 0;
        let mut uuid = [0; 16];
        check(unsafe { (self.0.device)(&raw mut device, ordinal as c_int) })?;
        check(unsafe { (self.0.device_uuid)(&raw mut uuid, device) })?;

        let digits = format!("{:032x}", u128::from_be_bytes(uuid));
        Ok(format!("GPU-{}", [0..8, 8..12, 12..16, 16..20, 20..32].map(|group| &digits[group]).join("-")))
    }

    /// Opens a GPU.
    pub fn open(self, ordinal: usize) -> Result<CudaContext, DriverError> {
        let mut device = 0;
        let mut address = 0;
        check(unsafe { (self.0.device)(&raw mut device, ordinal as c_int) })?;
        check(unsafe { (self.0.retain_context)(&raw mut address, device) })?;
        Ok(CudaContext { functions: self.0, ordinal, device, address })
    }
}

// === impl CudaContext ===

impl CudaContext {
    /// Returns the number of the GPU.
    pub fn ordinal(&self) -> usize {
        self.ordinal
    }

    /// Makes the GPU the current one on this thread. The functions of this file do this themselves.
    pub fn bind(&self) -> Result<(), DriverError> {
        let mut current = 0;
        check(unsafe { (self.functions.current_context)(&raw mut current) })?;
        if current == self.address {
            return Ok(());
        }
        check(unsafe { (self.functions.set_current_context)(self.address) })
    }

    /// Waits until no step of several ranks uses the GPU. The functions of this file do this themselves, for one call.
    pub fn take_turn(&self) -> GpuTurn {
        GpuTurn::for_loading(&[self.ordinal])
    }

    fn call(&self, function: impl FnOnce(&Functions) -> Code) -> Result<(), DriverError> {
        self.bind()?;
        check(function(self.functions))
    }

    /// Creates an object. `create` writes its address.
    fn create_owned(
        self: &Arc<Self>,
        free: unsafe extern "C" fn(Address) -> Code,
        create: impl FnOnce(&Functions, *mut Address) -> Code,
    ) -> Result<OwnedHandle, DriverError> {
        let mut address = 0;
        self.call(|functions| create(functions, &raw mut address))?;
        Ok(OwnedHandle { address, free, take_turn: None, context: Arc::clone(self) })
    }

    /// Returns the name of the GPU.
    pub fn name(&self) -> Result<String, DriverError> {
        let mut name = [0u8; 256];
        let text = name.as_mut_ptr().cast();
        let size = name.len() as c_int;
        self.call(|functions| unsafe { (functions.device_name)(text, size, self.device) })?;

        Ok(String::from_utf8_lossy(name.split(|&byte| byte == 0).next().unwrap_or_default()).into_owned())
    }

    /// Returns the major and minor compute capability.
    pub fn compute_capability(&self) -> Result<(i32, i32), DriverError> {
        let mut major = 0;
        let mut minor = 0;
        for (value, attribute) in [&mut major, &mut minor].into_iter().zip(COMPUTE_CAPABILITY_ATTRIBUTES) {
            self.call(|functions| unsafe { (functions.device_attribute)(value, attribute, self.device) })?;
        }
        Ok((major, minor))
    }

    /// Returns the number of multiprocessors.
    pub fn multiprocessors(&self) -> Result<usize, DriverError> {
        self.count(MULTIPROCESSOR_COUNT_ATTRIBUTE)
    }

    /// Returns the size of the shared memory that a kernel may request for a block.
    pub fn max_shared_bytes(&self) -> Result<usize, DriverError> {
        self.count(MAX_SHARED_MEMORY_ATTRIBUTE)
    }

    fn count(&self, attribute: c_int) -> Result<usize, DriverError> {
        let mut count = 0;
        self.call(|functions| unsafe { (functions.device_attribute)(&mut count, attribute, self.device) })?;
        Ok(count.unsigned_abs() as usize)
    }

    /// Returns the free and the total memory in bytes.
    pub fn memory(&self) -> Result<(usize, usize), DriverError> {
        let mut free = 0;
        let mut total = 0;
        self.call(|functions| unsafe { (functions.memory_info)(&raw mut free, &raw mut total) })?;
        Ok((free, total))
    }

    /// Returns the highest priority of a stream. The default is 0.
    pub fn highest_priority(&self) -> Result<i32, DriverError> {
        let mut lowest = 0;
        let mut highest = 0;
        self.call(|functions| unsafe { (functions.priority_range)(&raw mut lowest, &raw mut highest) })?;
        Ok(highest)
    }

    /// Creates a stream.
    pub fn new_stream(self: &Arc<Self>, priority: i32) -> Result<CudaStream, DriverError> {
        let create = |functions: &Functions, address| unsafe {
            (functions.create_stream)(address, STREAM_NON_BLOCKING, priority)
        };
        self.create_owned(self.functions.destroy_stream, create).map(CudaStream)
    }

    /// Creates an event.
    pub fn new_event(self: &Arc<Self>, kind: EventKind) -> Result<CudaEvent, DriverError> {
        let create = |functions: &Functions, address| unsafe { (functions.create_event)(address, kind as c_uint) };
        self.create_owned(self.functions.destroy_event, create).map(CudaEvent)
    }

    /// Allocates memory of the GPU. Its content is undefined.
    pub fn allocate(self: &Arc<Self>, bytes: usize) -> Result<DeviceMemory, DriverError> {
        let _turn = self.take_turn();
        let create = |functions: &Functions, address| unsafe { (functions.allocate)(address, bytes.max(1)) };
        Ok(DeviceMemory(self.create_owned(self.functions.free, create)?.freed_in_turn(Self::take_turn)))
    }

    /// Allocates pinned memory.
    pub fn allocate_pinned(self: &Arc<Self>, bytes: usize) -> Result<PinnedMemory, DriverError> {
        let turn = GpuTurn::for_pinned_memory();
        let create = |functions: &Functions, address| unsafe { (functions.allocate_pinned)(address, bytes.max(1), 0) };
        let handle = self.create_owned(self.functions.free_pinned, create)?;
        drop(turn);

        let mut memory = PinnedMemory { memory: handle.freed_in_turn(|_| GpuTurn::for_pinned_memory()), bytes };
        memory.fill(0);
        Ok(memory)
    }

    /// Loads the kernels of a fat binary.
    ///
    /// # Safety
    /// The image must be complete, and aligned as an allocation.
    pub unsafe fn load_module(self: &Arc<Self>, image: &[u8]) -> Result<CudaModule, DriverError> {
        let _turn = self.take_turn();
        let create =
            |functions: &Functions, address| unsafe { (functions.load_module)(address, image.as_ptr().cast()) };
        Ok(CudaModule(self.create_owned(self.functions.unload_module, create)?.freed_in_turn(Self::take_turn)))
    }
}

// === impl OwnedHandle ===

impl OwnedHandle {
    fn freed_in_turn(mut self, take_turn: fn(&CudaContext) -> GpuTurn) -> Self {
        self.take_turn = Some(take_turn);
        self
    }
}

impl Drop for OwnedHandle {
    fn drop(&mut self) {
        let _turn = self.take_turn.map(|take_turn| take_turn(&self.context));
        // an error of the driver while freeing an object cannot be handled
        let _ = self.context.call(|_| unsafe { (self.free)(self.address) });
    }
}

// === impl CudaStream ===

impl CudaStream {
    /// Returns the context of the stream.
    pub fn context(&self) -> &CudaContext {
        &self.0.context
    }

    /// Returns the driver's pointer, for libraries that use the stream.
    pub fn as_ptr(&self) -> *mut c_void {
        with_exposed_provenance_mut(self.0.address as usize)
    }

    /// Waits until the stream has completed all operations.
    pub fn synchronize(&self) -> Result<(), DriverError> {
        self.context().call(|functions| unsafe { (functions.synchronize_stream)(self.0.address) })
    }

    /// Makes operations that are enqueued later wait for an event.
    pub fn wait(&self, event: &CudaEvent) -> Result<(), DriverError> {
        self.context().call(|functions| unsafe { (functions.wait_for_event)(self.0.address, event.0.address, 0) })
    }

    /// Enqueues a copy from the host to the GPU.
    ///
    /// # Safety
    /// `to` must be memory of the GPU with enough space. Until the copy is done, only the stream may use this memory,
    /// and the bytes may not change.
    pub unsafe fn copy_to_device(&self, to: u64, bytes: &[u8]) -> Result<(), DriverError> {
        let from = bytes.as_ptr().cast();
        let size = bytes.len();
        self.context().call(|functions| unsafe { (functions.copy_to_device)(to, from, size, self.0.address) })
    }

    /// Enqueues a copy from the GPU to the host.
    ///
    /// # Safety
    /// `from` must be memory of the GPU with enough bytes. The bytes may not be used until the copy is done.
    pub unsafe fn copy_to_host(&self, bytes: &mut [u8], from: u64) -> Result<(), DriverError> {
        let to = bytes.as_mut_ptr().cast();
        let size = bytes.len();
        self.context().call(|functions| unsafe { (functions.copy_to_host)(to, from, size, self.0.address) })
    }

    /// Enqueues a copy within the GPU's memory.
    ///
    /// # Safety
    /// Both ranges must be memory of the GPU and may not overlap. Only the stream may use them until the copy is done.
    pub unsafe fn copy(&self, to: u64, from: u64, bytes: usize) -> Result<(), DriverError> {
        self.context().call(|functions| unsafe { (functions.copy_on_device)(to, from, bytes, self.0.address) })
    }

    /// Enqueues a kernel whose only parameter is a struct with these words.
    ///
    /// # Safety
    /// The words must be those that the kernel expects. Only the stream may use the memory that they refer to until
    /// the kernel is done.
    pub unsafe fn launch(
        &self,
        function: &CudaFunction,
        config: LaunchConfig,
        words: &[u64],
    ) -> Result<(), DriverError> {
        let LaunchConfig { grid: [x, y], threads, shared_bytes } = config;
        let function = function.address;
        let stream = self.0.address;
        let mut parameters = [from_ref(words).cast_mut().cast()];
        let parameters = parameters.as_mut_ptr();

        self.context().call(|functions| unsafe {
            (functions.launch)(function, x, y, 1, threads, 1, 1, shared_bytes, stream, parameters, null_mut())
        })
    }
}

// === impl CudaEvent ===

impl CudaEvent {
    /// Enqueues the event after all operations that the stream has now.
    pub fn record(&self, stream: &CudaStream) -> Result<(), DriverError> {
        self.0.context.call(|functions| unsafe { (functions.record_event)(self.0.address, stream.0.address) })
    }

    /// Waits until the stream has reached the event.
    pub fn synchronize(&self) -> Result<(), DriverError> {
        self.0.context.call(|functions| unsafe { (functions.synchronize_event)(self.0.address) })
    }

    /// Returns the time from this event to a later one in milliseconds. Both must have been reached.
    pub fn elapsed_ms(&self, to: &Self) -> Result<f32, DriverError> {
        let mut elapsed = 0.0;
        let from = self.0.address;
        let to = to.0.address;
        self.0.context.call(|functions| unsafe { (functions.elapsed_time)(&raw mut elapsed, from, to) })?;
        Ok(elapsed)
    }
}

// === impl DeviceMemory, PinnedMemory ===

impl DeviceMemory {
    /// Returns the address of the first byte.
    pub fn address(&self) -> u64 {
        self.0.address
    }
}

impl Deref for PinnedMemory {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let start = with_exposed_provenance_mut(self.memory.address as usize);
        // SAFETY: the memory has this size, is initialized and belongs to `self`
        unsafe { std::slice::from_raw_parts(start, self.bytes) }
    }
}

impl DerefMut for PinnedMemory {
    fn deref_mut(&mut self) -> &mut [u8] {
        let start = with_exposed_provenance_mut(self.memory.address as usize);
        // SAFETY: as above
        unsafe { std::slice::from_raw_parts_mut(start, self.bytes) }
    }
}

// === impl CudaModule, CudaFunction ===

impl CudaModule {
    /// Returns the kernel with this name.
    pub fn function(self: &Arc<Self>, name: &CStr) -> Result<CudaFunction, DriverError> {
        let mut address = 0;
        let module = self.0.address;
        self.0
            .context
            .call(|functions| unsafe { (functions.find_function)(&raw mut address, module, name.as_ptr()) })?;
        Ok(CudaFunction { address, module: Arc::clone(self) })
    }
}

impl CudaFunction {
    /// Sets the limit of the shared memory that a launch may request.
    pub fn set_max_shared(&self, bytes: usize) -> Result<(), DriverError> {
        let bytes = c_int::try_from(bytes).unwrap_or(c_int::MAX);
        let attribute = MAX_DYNAMIC_SHARED_SIZE_BYTES;
        self.module.0.context.call(|functions| unsafe { (functions.set_attribute)(self.address, attribute, bytes) })
    }
}
