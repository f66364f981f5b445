//! Bindings for cuBLASLt, which is loaded at run time. Computes rows times transposed weights, both contiguous, with
//! sums in f32, or in int32 for int8.

mod version;

use std::ffi::{c_int, c_void};
use std::ptr::{from_ref, null_mut};
use std::sync::OnceLock;

use architecture::Dtype;
use cuda::GpuTurn;
use cuda::driver::CudaVersion;
use cuda::library::Unsuitable;

use self::version::{CublasVersion, MIN_VERSION, usable_majors};
use super::start::{driver_version, installation_advice};
use crate::device::DeviceAddress;
use crate::error::{Error, Result};
use crate::weights::MatrixFormat;

/// Number of algorithms that are requested at a time.
const MAX_SUGGESTIONS: usize = 16;
/// Size of the workspace in bytes, as NVIDIA recommends for Hopper (cuBLAS, cublasSetWorkspace).
pub(super) const WORKSPACE_BYTES: usize = 32 << 20;
/// Minimum alignment of a matrix in bytes. Weights may begin at any row, and the size of a row is a multiple of it.
const MIN_ALIGNMENT: u32 = 16;

// cublas_api.h, library_types.h, cublasLt.h
const SUCCESS: c_int = 0;
const TRANSPOSED: i32 = 1;
const COMPUTE_32F: c_int = 68;
const COMPUTE_32I: c_int = 72;
const R_32F: c_int = 0;
const R_16F: c_int = 2;
const R_16BF: c_int = 14;
const R_8I: c_int = 3;
const R_32I: c_int = 10;
const DESC_TRANSA: c_int = 3;
const DESC_SM_COUNT_TARGET: c_int = 15;
const PREF_MAX_WORKSPACE_BYTES: c_int = 1;
const PREF_REDUCTION_SCHEME_MASK: c_int = 3;
/// For the matrices A, B, C and D.
const PREF_MIN_ALIGNMENT_BYTES: [c_int; 4] = [5, 6, 7, 8];

type Handle = *mut c_void;

cuda::functions! {
    /// The functions of cuBLASLt that are used, as declared in cublasLt.h of CUDA 12 and 13.
    struct CublasLtLibrary {
        get_version: b"cublasLtGetVersion\0" () -> usize;
        create: b"cublasLtCreate\0" (*mut Handle) -> c_int;
        destroy: b"cublasLtDestroy\0" (Handle) -> c_int;
        desc_create: b"cublasLtMatmulDescCreate\0" (*mut Handle, c_int, c_int) -> c_int;
        desc_set: b"cublasLtMatmulDescSetAttribute\0" (Handle, c_int, *const c_void, usize) -> c_int;
        desc_destroy: b"cublasLtMatmulDescDestroy\0" (Handle) -> c_int;
        layout_create: b"cublasLtMatrixLayoutCreate\0" (*mut Handle, c_int, u64, u64, i64) -> c_int;
        layout_destroy: b"cublasLtMatrixLayoutDestroy\0" (Handle) -> c_int;
        preference_create: b"cublasLtMatmulPreferenceCreate\0" (*mut Handle) -> c_int;
        preference_set: b"cublasLtMatmulPreferenceSetAttribute\0" (Handle, c_int, *const c_void, usize) -> c_int;
        preference_destroy: b"cublasLtMatmulPreferenceDestroy\0" (Handle) -> c_int;
        heuristic: b"cublasLtMatmulAlgoGetHeuristic\0"
            (Handle, Handle, Handle, Handle, Handle, Handle, Handle, c_int, *mut Suggestion, *mut c_int) -> c_int;
        attribute: b"cublasLtMatmulAlgoConfigGetAttribute\0"
            (*const Algorithm, c_int, *mut c_void, usize, *mut usize) -> c_int;
        matmul: b"cublasLtMatmul\0"
            (Handle, Handle, *const c_void, *const c_void, Handle, *const c_void, Handle, *const c_void, *const c_void,
             Handle, *mut c_void, Handle, *const Algorithm, *mut c_void, usize, *mut c_void) -> c_int;
    }
}

/// A matmul algorithm: cublasLtMatmulAlgo_t, an opaque type.
#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Algorithm([u64; 8]);

/// A suggested algorithm and its properties: cublasLtMatmulHeuristicResult_t.
#[repr(C)]
#[derive(Debug, Clone, Copy)]
pub(super) struct Suggestion {
    pub(super) algorithm: Algorithm,
    /// Size of the workspace that it needs.
    pub(super) workspace: usize,
    state: c_int,
    /// Number of waves of blocks on the GPU.
    pub(super) waves: f32,
    reserved: [c_int; 4],
}

/// A property of an algorithm.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attribute {
    /// Its number in cublasLtMatmulAlgoConfigAttributes_t.
    pub(super) id: c_int,
    /// Size of its value.
    pub(super) bytes: usize,
}

const SPLIT_K: Attribute = Attribute { id: 2, bytes: 4 };
const REDUCTION_SCHEME: Attribute = Attribute { id: 3, bytes: 4 };

/// A handle of the library for the GPU that was current when it was created.
pub(super) struct CublasLt {
    library: &'static CublasLtLibrary,
    handle: Handle,
    /// The ordinal of that GPU.
    gpu: usize,
}

// SAFETY: cuBLASLt allows the use of a handle on any thread.
unsafe impl Send for CublasLt {}
// SAFETY: cuBLASLt allows the use of a handle on several threads at once.
unsafe impl Sync for CublasLt {}

/// The shape of a matmul: [rows, input] times the transpose of [output, input].
#[derive(Debug, Clone, Copy)]
pub(super) struct MatmulShape {
    pub(super) format: MatrixFormat,
    pub(super) output: usize,
    pub(super) input: usize,
    pub(super) rows: usize,
    /// Number of multiprocessors that the matmul should use. None for all.
    pub(super) multiprocessors: Option<usize>,
}

/// Addresses of the matrices of a [`MatmulShape`], and of the workspace of `WORKSPACE_BYTES` bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct MatmulAddresses {
    pub(super) weight: DeviceAddress,
    pub(super) x: DeviceAddress,
    pub(super) out: DeviceAddress,
    pub(super) workspace: DeviceAddress,
}

/// Loads the library and returns its version.
///
/// # Errors
/// If no supported version that the driver can run is installed.
pub(super) fn installed_version() -> Result<CublasVersion> {
    library().map(version_of)
}

fn version_of(library: &CublasLtLibrary) -> CublasVersion {
    // SAFETY: the function takes no arguments.
    CublasVersion(unsafe { (library.get_version)() })
}

fn library() -> Result<&'static CublasLtLibrary> {
    static LIBRARY: OnceLock<Result<CublasLtLibrary, String>> = OnceLock::new();
    let driver = driver_version()?;
    LIBRARY.get_or_init(|| load_library(driver)).as_ref().map_err(|problem| Error::Device(problem.clone()))
}

/// Loads the latest major version that the driver can run. Only names with a version are tried, because the plain one
/// may point to any version of a development package.
fn load_library(driver: CudaVersion) -> Result<CublasLtLibrary, String> {
    let mut problems = Vec::new();
    for major in usable_majors(driver) {
        match CublasLtLibrary::load(&[&library_name(major)], |library| check_version(library, major)) {
            Ok(library) => return Ok(library),
            Err(problem) => problems.push(problem),
        }
    }

    let major = usable_majors(driver).next().unwrap_or(driver.major);
    Err(format!(
        "a usable {} is not found: install CUDA {major}'s cuBLAS, {}; the driver supports CUDA {driver} ({})",
        library_name(major),
        installation_advice(driver),
        problems.join("; ")
    ))
}

fn library_name(major: u32) -> String {
    format!("libcublasLt.so.{major}")
}

/// Checks the version that a library with the name of `major` reports.
fn check_version(library: &CublasLtLibrary, major: u32) -> Result<(), Unsuitable> {
    let version = version_of(library);
    let problem = if version.major() != major {
        format!("reports version {} instead of {major}: reinstall cuBLAS {major}", version.number())
    } else if version < MIN_VERSION {
        format!("is cuBLAS {version}, which is too old: install {MIN_VERSION} or newer")
    } else {
        return Ok(());
    };
    Err(Unsuitable { function: library.get_version as *const c_void, problem })
}

/// Converts a status of the library. `operation` begins the message of the error.
fn check_status(operation: &str, status: c_int) -> Result<()> {
    match status {
        SUCCESS => Ok(()),
        _ => Err(Error::Device(format!("{operation}: cuBLASLt returned status {status} (cublasStatus_t)"))),
    }
}

// === impl CublasLt ===

impl CublasLt {
    /// Creates a handle for this thread's GPU, which has this ordinal.
    pub(super) fn new(gpu: usize) -> Result<Self> {
        let library = library()?;
        let mut handle = null_mut();
        // SAFETY: the pointer is valid for writing the handle.
        let status = unsafe { (library.create)(&raw mut handle) };
        check_status("cannot initialize cuBLASLt", status).map_err(|error| {
            Error::Device(format!("{error}; check that the GPU has free memory, and that cuBLAS fits the driver"))
        })?;
        Ok(Self { library, handle, gpu })
    }

    /// Returns the algorithms that the library suggests for a matmul, fastest first. Leaves out those that split the
    /// sum of a row into several parts.
    ///
    /// # Errors
    /// If the library has no algorithm or does not support the matmul.
    pub(super) fn suggestions(&self, shape: &MatmulShape) -> Result<Vec<Suggestion>> {
        let descriptors = MatmulDescriptors::new(self.library, shape)?;
        let preference = Preference::new(self.library)?;

        let empty =
            Suggestion { algorithm: Algorithm([0; 8]), workspace: 0, state: SUCCESS, waves: 0.0, reserved: [0; 4] };
        let mut results = [empty; MAX_SUGGESTIONS];
        let mut count = 0;
        // SAFETY: all descriptors live until the call returns. The array has space for the requested number of results.
        let status = unsafe {
            (self.library.heuristic)(
                self.handle,
                descriptors.operation,
                descriptors.weight,
                descriptors.x,
                descriptors.out,
                descriptors.out,
                preference.handle,
                MAX_SUGGESTIONS as c_int,
                results.as_mut_ptr(),
                &raw mut count,
            )
        };
        check_status("cannot list matmul algorithms", status)?;

        let suggestions = results.iter().take(usize::try_from(count).unwrap_or(0));
        let usable = suggestions.filter(|suggestion| {
            suggestion.state == SUCCESS
                && suggestion.workspace <= WORKSPACE_BYTES
                && self.adds_in_one_piece(&suggestion.algorithm)
        });
        Ok(usable.copied().collect())
    }

    /// Returns true if the algorithm does not split the depth and has no separate reduction. Attributes that it does
    /// not report count as fine, because the trial tests the results.
    fn adds_in_one_piece(&self, algorithm: &Algorithm) -> bool {
        let at_most = |attribute, max| self.attribute(algorithm, attribute).is_none_or(|value| value <= max);
        at_most(SPLIT_K, 1) && at_most(REDUCTION_SCHEME, 0)
    }

    /// Returns an attribute of an algorithm if it is available. The value is a number of the library's enumerations.
    pub(super) fn attribute(&self, algorithm: &Algorithm, attribute: Attribute) -> Option<u32> {
        let mut value = 0u32;
        let mut written = 0;
        let bytes = attribute.bytes.min(size_of_val(&value));
        // SAFETY: the value has space for `bytes` bytes. The supported machines are little-endian.
        let status = unsafe {
            (self.library.attribute)(
                from_ref(algorithm),
                attribute.id,
                (&raw mut value).cast(),
                bytes,
                &raw mut written,
            )
        };
        (status == SUCCESS).then_some(value)
    }

    /// Enqueues a matmul on a stream.
    ///
    /// # Safety
    /// The matrices must be in the GPU's memory at the given addresses. Only this stream may use them until the matmul
    /// is done.
    pub(super) unsafe fn multiply(
        &self,
        shape: &MatmulShape,
        addresses: &MatmulAddresses,
        algorithm: &Algorithm,
        stream: *mut c_void,
    ) -> Result<()> {
        let descriptors = MatmulDescriptors::new(self.library, shape)?;

        // out = alpha * product + beta * out, with factors in the type of the sums
        let alpha = if shape.format == MatrixFormat::Int8 { 1 } else { 1.0f32.to_bits() };
        let beta = 0u32;
        let pointer = |address: DeviceAddress| address.0 as *mut c_void;
        // SAFETY: guaranteed by the caller. The descriptors live until the call returns.
        let status = unsafe {
            (self.library.matmul)(
                self.handle,
                descriptors.operation,
                from_ref(&alpha).cast(),
                pointer(addresses.weight),
                descriptors.weight,
                pointer(addresses.x),
                descriptors.x,
                from_ref(&beta).cast(),
                pointer(addresses.out),
                descriptors.out,
                pointer(addresses.out),
                descriptors.out,
                from_ref(algorithm),
                pointer(addresses.workspace),
                WORKSPACE_BYTES,
                stream,
            )
        };

        let MatmulShape { rows, output, input, .. } = shape;
        check_status(&format!("cannot multiply {rows} rows with weights [{output}, {input}]"), status)
    }
}

impl Drop for CublasLt {
    fn drop(&mut self) {
        let _turn = GpuTurn::for_loading(&[self.gpu]);
        // SAFETY: created once, and not used any more.
        let _ = unsafe { (self.library.destroy)(self.handle) };
    }
}

/// The descriptors of a matmul. cuBLAS is column-major: its A is the transposed weights and its B the rows.
struct MatmulDescriptors {
    library: &'static CublasLtLibrary,
    operation: Handle,
    weight: Handle,
    x: Handle,
    out: Handle,
}

impl MatmulDescriptors {
    fn new(library: &'static CublasLtLibrary, shape: &MatmulShape) -> Result<Self> {
        let MatmulShape { format, output, input, rows, multiprocessors } = *shape;
        let [operand_type, product_type, compute_type, scale_type] = match format {
            MatrixFormat::Float(Dtype::F32) => [R_32F, R_32F, COMPUTE_32F, R_32F],
            MatrixFormat::Float(Dtype::F16) => [R_16F, R_16F, COMPUTE_32F, R_32F],
            MatrixFormat::Float(Dtype::Bf16) => [R_16BF, R_16BF, COMPUTE_32F, R_32F],
            MatrixFormat::Int8 => [R_8I, R_32I, COMPUTE_32I, R_32I],
        };

        let mut descriptors =
            Self { library, operation: null_mut(), weight: null_mut(), x: null_mut(), out: null_mut() };
        // SAFETY: the pointers are valid for writing the handles, here and below.
        check_status("cannot describe a matmul", unsafe {
            (library.desc_create)(&raw mut descriptors.operation, compute_type, scale_type)
        })?;

        let set = |attribute, value: i32| {
            // SAFETY: both attributes are numbers of 32 bits.
            check_status("cannot describe a matmul", unsafe {
                (library.desc_set)(descriptors.operation, attribute, from_ref(&value).cast(), size_of_val(&value))
            })
        };
        set(DESC_TRANSA, TRANSPOSED)?;
        if let Some(multiprocessors) = multiprocessors {
            set(DESC_SM_COUNT_TARGET, multiprocessors as i32)?;
        }

        let layouts = [
            (&mut descriptors.weight, operand_type, input, output),
            (&mut descriptors.x, operand_type, input, rows),
            (&mut descriptors.out, product_type, output, rows),
        ];
        for (layout, data_type, rows, columns) in layouts {
            let handle = &raw mut *layout;
            let leading_dimension = rows as i64;
            // SAFETY: as above.
            check_status("cannot create a layout", unsafe {
                (library.layout_create)(handle, data_type, rows as u64, columns as u64, leading_dimension)
            })?;
        }
        Ok(descriptors)
    }
}

impl Drop for MatmulDescriptors {
    fn drop(&mut self) {
        for layout in [self.weight, self.x, self.out] {
            if !layout.is_null() {
                // SAFETY: created once by `new`. cuBLASLt does not use it after a call has returned.
                let _ = unsafe { (self.library.layout_destroy)(layout) };
            }
        }
        if !self.operation.is_null() {
            // SAFETY: as above.
            let _ = unsafe { (self.library.desc_destroy)(self.operation) };
        }
    }
}

/// The requirements for suggested algorithms.
struct Preference {
    library: &'static CublasLtLibrary,
    handle: Handle,
}

impl Preference {
    fn new(library: &'static CublasLtLibrary) -> Result<Self> {
        let mut handle = null_mut();
        // SAFETY: the pointer is valid for writing the handle.
        check_status("cannot create a preference", unsafe { (library.preference_create)(&raw mut handle) })?;
        let preference = Self { library, handle };

        preference.set(PREF_MAX_WORKSPACE_BYTES, &(WORKSPACE_BYTES as u64))?;
        preference.set(PREF_REDUCTION_SCHEME_MASK, &0u32)?;
        PREF_MIN_ALIGNMENT_BYTES.iter().try_for_each(|&matrix| preference.set(matrix, &MIN_ALIGNMENT))?;
        Ok(preference)
    }

    fn set<T>(&self, attribute: c_int, value: &T) -> Result<()> {
        // SAFETY: the value has the attribute's type (cublasLt.h).
        let status =
            unsafe { (self.library.preference_set)(self.handle, attribute, from_ref(value).cast(), size_of::<T>()) };
        check_status("cannot set a preference", status)
    }
}

impl Drop for Preference {
    fn drop(&mut self) {
        // SAFETY: created once by `new`.
        let _ = unsafe { (self.library.preference_destroy)(self.handle) };
    }
}
