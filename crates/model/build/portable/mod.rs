//! Makes the PTX of any supported nvcc readable for the oldest supported driver. Used by the build script and by the
//! crate's tests.
//!
//! nvcc labels its PTX with its own version, which an older driver refuses, although the kernels use nothing new. An
//! assembler refuses every instruction that is later than the label, so a lower label cannot change a result.

/// The version of PTX in CUDA 12.8.
const PTX_VERSION: &str = "8.7";

/// Returns the PTX with the label of [`PTX_VERSION`], or None if it has no label.
pub(crate) fn relabel(ptx: &str) -> Option<String> {
    let (header, rest) = ptx.split_once("\n.version ")?;
    let (_, body) = rest.split_once('\n')?;
    Some(format!("{header}\n.version {PTX_VERSION}\n{body}"))
}

/// Returns the major and minor version of the nvcc that has written the PTX.
pub(crate) fn nvcc_version(ptx: &str) -> Option<(u32, u32)> {
    let (_, rest) = ptx.split_once("Cuda compilation tools, release ")?;
    let (version, _) = rest.split_once(',')?;
    let (major, minor) = version.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

#[cfg(test)]
mod tests;
