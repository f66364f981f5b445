//! Loads C libraries at run time and declares tables of their functions, without panics.

#![allow(unsafe_code, reason = "loading a C library runs its code, and the types of its functions cannot be checked")]

mod wheels;

#[doc(hidden)]
pub use libloading;

/// Declares a table of functions of a C library, with the symbol of each function.
///
/// `Table::load(names)` opens the first library of `names` that exists and has all functions. Its error lists the
/// problem with each name. The declarations must match the header of the library.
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
            $visibility fn load(names: &[&str]) -> Result<Self, String> {
                $crate::library::open_first(names, |library| {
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

/// Opens the first library of these names for which `load_table` succeeds. For each name, the wheels of the
/// program's Python environment come before the system's folders.
///
/// # Errors
/// The error of the system's loader for each name.
pub fn open_first<T>(
    names: &[&str],
    load_table: impl Fn(libloading::Library) -> Result<T, libloading::Error>,
) -> Result<T, String> {
    let mut errors = Vec::new();
    for path in names.iter().flat_map(|name| wheels::find(name).into_iter().chain([name.into()])) {
        // SAFETY: these libraries have no preconditions for being loaded
        match unsafe { libloading::Library::new(path.as_os_str()) }.and_then(&load_table) {
            Ok(table) => return Ok(table),
            Err(error) => errors.push(loader_message(&error)),
        }
    }
    Err(errors.join("; "))
}

/// Returns the loader's message, which libloading hides behind its own.
fn loader_message(error: &libloading::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}
