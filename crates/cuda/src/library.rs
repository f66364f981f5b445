//! Loads C libraries at run time and declares tables of their functions, without panics.

#![allow(unsafe_code, reason = "loading a C library runs its code, and the types of its functions cannot be checked")]

mod wheels;

use std::ffi::{CStr, c_char, c_int, c_void};

use parking_lot::Mutex;

#[doc(hidden)]
pub use libloading;

/// The reasons for which libraries were passed over for later ones.
static SKIPPED: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// The reason why a loaded library is not used.
pub struct Unsuitable {
    /// One of its functions, which identifies its file.
    pub function: *const c_void,
    /// The words that follow its path, such as "is too old".
    pub problem: String,
}

unsafe extern "C" {
    /// Fills a Dl_info: four pointers, of which the first is the path of the library with this address.
    fn dladdr(address: *const c_void, info: *mut [*const c_char; 4]) -> c_int;
}

/// Declares a table of functions of a C library, with the symbol of each function.
///
/// `Table::load(names, check)` opens the first library of `names` that has all functions and passes the check. Its
/// error lists the problem with each file. The declarations must match the header of the library.
#[macro_export]
macro_rules! functions {
    ($(#[$doc:meta])* $visibility:vis struct $table:ident {
        $($field:ident: $symbol:literal ($($argument:ty),*) -> $result:ty;)*
    }) => {
        $(#[$doc])*
        $visibility struct $table {
            $($visibility $field: unsafe extern "C" fn($($argument),*) -> $result,)*
            /// Keeps the library loaded.
            _library: $crate::library::libloading::Library,
        }

        impl $table {
            $visibility fn load(
                names: &[&str],
                check: impl Fn(&Self) -> Result<(), $crate::library::Unsuitable>,
            ) -> Result<Self, String> {
                $crate::library::open_first(names, check, |library| {
                    Ok(Self {
                        $(
                            $field: {
                                type Function = unsafe extern "C" fn($($argument),*) -> $result;
                                let symbol: &[u8] = $symbol;
                                // SAFETY: the header of the library declares the function with this type
                                *unsafe { library.get::<Function>(symbol) }?
                            },
                        )*
                        _library: library,
                    })
                })
            }
        }
    };
}

/// Opens the first library of these names for which `load_table` and `check` succeed. For each name, the order is
/// LD_LIBRARY_PATH, the wheels of the program's Python environment, and the system's folders.
///
/// # Errors
/// The problem with each file.
pub fn open_first<T>(
    names: &[&str],
    check: impl Fn(&T) -> Result<(), Unsuitable>,
    load_table: impl Fn(libloading::Library) -> Result<T, libloading::Error>,
) -> Result<T, String> {
    let mut unsuitable = Vec::new();
    let mut errors = Vec::new();
    for path in names.iter().flat_map(|name| wheels::find(name).into_iter().chain([name.into()])) {
        // SAFETY: these libraries have no preconditions for being loaded
        let table = match unsafe { libloading::Library::new(path.as_os_str()) }.and_then(&load_table) {
            Ok(table) => table,
            Err(error) => {
                push_once(&mut errors, loader_message(&error));
                continue;
            }
        };

        let Err(Unsuitable { function, problem }) = check(&table) else {
            SKIPPED.lock().extend(unsuitable);
            return Ok(table);
        };
        let file = file_of(function).unwrap_or_else(|| path.display().to_string());
        push_once(&mut unsuitable, format!("{file} {problem}"));
    }
    Err([unsuitable, errors].concat().join("; "))
}

/// Returns the path and the problem of each library that was passed over for a later one.
pub fn skipped() -> Vec<String> {
    SKIPPED.lock().clone()
}

/// Adds a problem unless it is known, because the system's loader finds the files of LD_LIBRARY_PATH again.
fn push_once(problems: &mut Vec<String>, problem: String) {
    if !problems.contains(&problem) {
        problems.push(problem);
    }
}

/// Returns the path of the loaded library that has a function.
fn file_of(function: *const c_void) -> Option<String> {
    let mut info = [std::ptr::null(); 4];
    // SAFETY: the pointer is valid for writing a Dl_info
    if unsafe { dladdr(function, &raw mut info) } == 0 || info[0].is_null() {
        return None;
    }
    // SAFETY: the loader's path ends with a zero byte, and lives as long as the library
    Some(unsafe { CStr::from_ptr(info[0]) }.to_string_lossy().into_owned())
}

/// Returns the loader's message, which libloading hides behind its own.
fn loader_message(error: &libloading::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}
