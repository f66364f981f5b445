//! Parses the output of `ptxas -v`. Used by the build script and by the crate's tests.

use std::fmt;

/// Registers that a kernel spills to memory.
#[derive(Debug, PartialEq)]
pub(crate) struct Spill {
    /// Name in the assembler: mangled, unless it is `extern "C"`.
    pub(crate) kernel: String,
    pub(crate) architecture: String,
    pub(crate) stored_bytes: u64,
    pub(crate) loaded_bytes: u64,
}

impl fmt::Display for Spill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kernel, architecture, stored_bytes, loaded_bytes } = self;
        write!(f, "{kernel} spills registers on {architecture}: {stored_bytes} bytes stored, {loaded_bytes} loaded")
    }
}

/// Returns the spills of all kernels in a log. Spills of functions that a kernel calls count as its own.
///
/// The lines of a kernel follow the line with its name. This is also true for several threads, because nvcc prints the
/// log of each architecture at once.
pub(crate) fn spills(log: &str) -> Vec<Spill> {
    let mut spills = Vec::new();
    let mut kernel = "";
    let mut architecture = "";

    for line in log.lines() {
        if let Some((_, names)) = line.split_once("Compiling entry function '") {
            let mut names = names.split('\'');
            kernel = names.next().unwrap_or_default();
            architecture = names.nth(1).unwrap_or_default();
        }

        let stored_bytes = parse_bytes(line, "spill stores");
        let loaded_bytes = parse_bytes(line, "spill loads");
        if stored_bytes + loaded_bytes > 0 {
            spills.push(Spill {
                kernel: kernel.to_owned(),
                architecture: architecture.to_owned(),
                stored_bytes,
                loaded_bytes,
            });
        }
    }
    spills
}

/// Returns the number N in "N bytes `label`", or zero if the line does not contain it.
fn parse_bytes(line: &str, label: &str) -> u64 {
    let counts = line.split(',').filter_map(|part| part.trim().strip_suffix(label)?.trim().strip_suffix("bytes"));
    counts.filter_map(|count| count.trim().parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests;
