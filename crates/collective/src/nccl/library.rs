//! The functions of libnccl.so.2, which is loaded at run time.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::null_mut;
use std::sync::OnceLock;

use super::types::{ID_BYTES, cudaStream_t, ncclComm_t, ncclConfig_t, ncclDataType_t, ncclUniqueId};
use crate::Error;
use cuda::functions;
use cuda::library::Unsuitable;

/// Names of the library: first the one that programs link to, then that of development packages.
const LIBRARY_NAMES: [&str; 2] = ["libnccl.so.2", "libnccl.so"];
/// The oldest supported version, which torch 2.8 installs.
const MIN_VERSION: u32 = 2_27_00;
/// Values of ncclSuccess and ncclInProgress.
const SUCCESS: c_int = 0;
const IN_PROGRESS: c_int = 7;

/// The unique id of a communicator. Rank 0 generates it, and all ranks must know it.
pub(super) type Id = [u8; ID_BYTES];

/// The state of a non-blocking call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    /// The call is complete. For an operation, this means that it is queued on the stream.
    Done,
    /// The call is still running. Other calls are not allowed until it is complete.
    InProgress,
}

functions! {
    /// The functions of NCCL that are used. nccl.h declares them like this in all versions of 2.
    pub(super) struct Library {
        get_version: b"ncclGetVersion\0" (*mut c_int) -> c_int;
        get_error_string: b"ncclGetErrorString\0" (c_int) -> *const c_char;
        get_last_error: b"ncclGetLastError\0" (ncclComm_t) -> *const c_char;
        get_unique_id: b"ncclGetUniqueId\0" (*mut ncclUniqueId) -> c_int;
        init: b"ncclCommInitRankConfig\0" (*mut ncclComm_t, c_int, ncclUniqueId, c_int, *mut ncclConfig_t) -> c_int;
        get_async_error: b"ncclCommGetAsyncError\0" (ncclComm_t, *mut c_int) -> c_int;
        finalize: b"ncclCommFinalize\0" (ncclComm_t) -> c_int;
        destroy: b"ncclCommDestroy\0" (ncclComm_t) -> c_int;
        abort: b"ncclCommAbort\0" (ncclComm_t) -> c_int;
        all_gather: b"ncclAllGather\0"
            (*const c_void, *mut c_void, usize, ncclDataType_t, ncclComm_t, cudaStream_t) -> c_int;
        send: b"ncclSend\0" (*const c_void, usize, ncclDataType_t, c_int, ncclComm_t, cudaStream_t) -> c_int;
        receive: b"ncclRecv\0" (*mut c_void, usize, ncclDataType_t, c_int, ncclComm_t, cudaStream_t) -> c_int;
        group_start: b"ncclGroupStart\0" () -> c_int;
        group_end: b"ncclGroupEnd\0" () -> c_int;
    }
}

// === impl Library ===

impl Library {
    /// Returns the library. Loads it at the first call.
    pub(super) fn get() -> Result<&'static Self, Error> {
        static LIBRARY: OnceLock<Result<Library, String>> = OnceLock::new();
        let library = LIBRARY.get_or_init(|| Self::load(&LIBRARY_NAMES, Self::check_version));
        library.as_ref().map_err(|problem| Error::Library { library: "NCCL", problem: problem.clone() })
    }

    fn check_version(&self) -> Result<(), Unsuitable> {
        let problem = match self.version() {
            Ok(MIN_VERSION..) => return Ok(()),
            Ok(version) => {
                let oldest = format_version(MIN_VERSION);
                format!("is NCCL {}, which is too old: install {oldest} or newer", format_version(version))
            }
            Err(error) => format!("reports no version: {error}"),
        };
        Err(Unsuitable { function: self.get_version as *const c_void, problem })
    }

    /// Returns the version as NCCL encodes it: 23203 is 2.32.3.
    pub(super) fn version(&self) -> Result<u32, Error> {
        let mut version = 0;
        // SAFETY: the pointer is valid for writing the version
        self.check("ncclGetVersion", unsafe { (self.get_version)(&mut version) })?;
        Ok(version.unsigned_abs())
    }

    /// Generates the unique id of a communicator.
    pub(super) fn unique_id(&self) -> Result<Id, Error> {
        let mut id = ncclUniqueId { internal: [0; ID_BYTES] };
        // SAFETY: the pointer is valid for writing the id
        self.check("ncclGetUniqueId", unsafe { (self.get_unique_id)(&mut id) })?;
        Ok(id.internal.map(|byte| byte as u8))
    }

    /// Converts the result code of a call.
    pub(super) fn status(&self, operation: &'static str, code: c_int) -> Result<Status, Error> {
        match code {
            SUCCESS => Ok(Status::Done),
            IN_PROGRESS => Ok(Status::InProgress),
            _ => Err(Error::Nccl { operation, problem: self.describe_error(code) }),
        }
    }

    /// Converts the result code of a call that does not run asynchronously.
    pub(super) fn check(&self, operation: &'static str, code: c_int) -> Result<(), Error> {
        self.status(operation, code).map(drop)
    }

    /// Returns the code with its general text, and NCCL's last warning in this process, which usually names the cause.
    fn describe_error(&self, code: c_int) -> String {
        // SAFETY: the function accepts any number and returns a constant string
        let general = unsafe { read_text((self.get_error_string)(code)) };
        // SAFETY: the function does not use the communicator. It returns a static buffer that always has a zero byte.
        let cause = unsafe { read_text((self.get_last_error)(null_mut())) };

        let general = general.map(|text| format!(": {text}")).unwrap_or_default();
        let cause = cause.map(|text| format!("; last error of NCCL: {text}")).unwrap_or_default();
        format!("error {code}{general}{cause}")
    }
}

/// Copies a text of NCCL into one line. Returns None if there is none.
///
/// # Safety
/// The pointer is null, or points to a string that ends with a zero byte.
unsafe fn read_text(text: *const c_char) -> Option<String> {
    // SAFETY: guaranteed by the caller
    let text = (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) })?.to_string_lossy();
    let words: Vec<&str> = text.split_whitespace().collect();
    (!words.is_empty()).then(|| words.join(" "))
}

/// Formats a version: 23203 as 2.32.3.
pub(super) fn format_version(version: u32) -> String {
    format!("{}.{}.{}", version / 10_000, version / 100 % 100, version % 100)
}
