//! Finds nvcc and compiles the kernels to one fat binary: machine code for sm_80 and sm_90, PTX for newer GPUs.

#![expect(clippy::disallowed_methods, reason = "cargo passes tool and output paths in environment variables")]

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::ptxas;

const FLAGS: &[&str] = &[
    "-fatbin",
    "-gencode=arch=compute_80,code=sm_80",
    "-gencode=arch=compute_90,code=[sm_90,compute_90]",
    "-O3",
    "-std=c++17",
    "--threads=2",
    "-Xptxas=-v",
];

/// Compiles `source` to `output` in OUT_DIR.
pub(crate) fn compile(source: &str, output: &str) -> Result<(), String> {
    let nvcc = find_nvcc()?;
    println!("cargo::rerun-if-changed={}", nvcc.display());

    let output = Path::new(&env::var_os("OUT_DIR").unwrap_or_default()).join(output);
    let result = Command::new(&nvcc).args(FLAGS).arg("-o").arg(output).arg(source).output();
    let result = result.map_err(|error| format!("cannot start {}: {error}", nvcc.display()))?;
    let log = String::from_utf8_lossy(&result.stdout) + String::from_utf8_lossy(&result.stderr);

    if !result.status.success() {
        return Err(format!("{log}\n{} does not compile {source}: {}", nvcc.display(), result.status));
    }
    for warning in log.lines().filter(|line| line.contains("warning")) {
        println!("cargo::warning={warning}");
    }

    // spilled registers are an error, because the kernels are limited by memory
    let spills: Vec<_> = ptxas::spills(&log).iter().map(ToString::to_string).collect();
    if spills.is_empty() { Ok(()) } else { Err(spills.join("\n")) }
}

fn find_nvcc() -> Result<PathBuf, String> {
    if let Some(nvcc) = env_var("NVCC") {
        let nvcc = PathBuf::from(nvcc);
        return nvcc.is_file().then(|| nvcc.clone()).ok_or(format!("$NVCC is {}: no such file", nvcc.display()));
    }

    let homes = ["CUDA_HOME", "CUDA_PATH"].into_iter().filter_map(env_var);
    let mut folders: Vec<_> = homes.map(|home| Path::new(&home).join("bin")).collect();
    folders.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    folders.push(PathBuf::from("/usr/local/cuda/bin"));

    let mut candidates = folders.into_iter().map(|folder| folder.join("nvcc"));
    candidates.find(|nvcc| nvcc.is_file()).ok_or_else(|| {
        "the feature `cuda` needs nvcc of CUDA 13, which is not in $NVCC, $CUDA_HOME/bin, $CUDA_PATH/bin, the PATH or \
         /usr/local/cuda/bin: `make cuda` installs it and builds with it, `make check-cuda` lints without it"
            .to_owned()
    })
}

/// Returns an environment variable that is set and not empty. The build script runs again if it changes.
fn env_var(name: &str) -> Option<OsString> {
    println!("cargo::rerun-if-env-changed={name}");
    env::var_os(name).filter(|value| !value.is_empty())
}
