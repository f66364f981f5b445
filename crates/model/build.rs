//! Compiles the kernels with nvcc for the feature `cuda`, and with the host's C++ compiler for the feature
//! `host-kernels`.

#[cfg(feature = "cuda")]
#[path = "build/nvcc.rs"]
mod nvcc;
#[cfg(feature = "cuda")]
#[path = "build/portable/mod.rs"]
mod portable;
#[cfg(feature = "cuda")]
#[path = "build/ptxas/mod.rs"]
mod ptxas;
#[cfg(feature = "cuda")]
#[path = "build/rounding/mod.rs"]
mod rounding;

fn main() {
    for path in ["build.rs", "build", "kernels"] {
        println!("cargo::rerun-if-changed={path}");
    }
    if let Err(message) = compile_kernels() {
        // cargo prints these lines before it stops
        message.lines().filter(|line| !line.is_empty()).for_each(|line| println!("cargo::error={line}"));
    }
}

fn compile_kernels() -> Result<(), String> {
    #[cfg(feature = "cuda")]
    nvcc::compile().map_err(|problem| {
        format!(
            "{problem}\nto build for CPUs alone, pass `--config-settings cuda=off` to pip, or omit the feature `cuda`"
        )
    })?;
    #[cfg(feature = "host-kernels")]
    compile_for_host("kernels/host.cpp")?;
    Ok(())
}

/// Compiles the kernels for the CPU. Each operation must round like the kernels' references, so the compiler may not
/// use fused multiply-adds on its own, nor instruction sets beyond the target's.
#[cfg(feature = "host-kernels")]
fn compile_for_host(source: &str) -> Result<(), String> {
    let mut build = cc::Build::new();
    build.cpp(true).std("c++17").opt_level(3).debug(false).flag("-ffp-contract=off").file(source);
    build.try_compile("host_kernels").map_err(|error| format!("{source} does not compile: {error}"))
}
