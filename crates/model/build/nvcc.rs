//! Finds nvcc and compiles each module of kernels to files that src/device/cuda/image.rs includes:
//! - NAME.fatbin has machine code, and PTX for later GPUs.
//! - NAME.compute_N.ptx is for drivers that are too old for the machine code of this nvcc.

#![expect(clippy::disallowed_methods, reason = "cargo passes tool and output paths in environment variables")]

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::{portable, ptxas, rounding};

/// A translation unit: kernels/NAME.cu.
struct Module {
    name: &'static str,
    /// The compute capabilities that have their own machine code, and PTX for older drivers.
    portable_targets: &'static [u32],
    /// True if its arithmetic must have the CPU's bits.
    is_exact: bool,
}

const MAIN_MODULE: Module = Module { name: "device", portable_targets: &[75, 80], is_exact: false };
const INT8_MODULE: Module = Module { name: "int8", portable_targets: &[80], is_exact: true };
/// The machine code that is compiled from the PTX for Hopper.
const HOPPER_CODE: &str = "sm_90,sm_100,sm_120";
const FLAGS: &[&str] = &[
    "-fatbin",
    "-Xfatbin=-compress-all",
    "-O3",
    "-std=c++17",
    "--threads=2",
    "-Xptxas=-v",
    // with GNU's extensions, glibc 2.42 and later declare rsqrt, and not as CUDA 13.0 does
    "-U_GNU_SOURCE",
    "-D_DEFAULT_SOURCE",
    // nvcc refuses a compiler that is newer than itself, although it only preprocesses here
    "-allow-unsupported-compiler",
];

/// Compiles all modules to OUT_DIR.
pub(crate) fn compile() -> Result<(), String> {
    let nvcc = find_nvcc()?;
    println!("cargo::rerun-if-changed={}", nvcc.display());
    let older_code: String = MAIN_MODULE.portable_targets.iter().map(|target| format!("sm_{target}, ")).collect();
    println!("cargo::rustc-env=KERNEL_ARCHITECTURES={older_code}{}", HOPPER_CODE.replace(',', ", "));

    [MAIN_MODULE, INT8_MODULE].iter().try_for_each(|module| compile_module(&nvcc, module))
}

fn compile_module(nvcc: &Path, module: &Module) -> Result<(), String> {
    let Module { name, portable_targets, is_exact } = *module;
    let source = format!("kernels/{name}.cu");
    let folder = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    let intermediates = folder.join("nvcc");
    fs::create_dir_all(&intermediates).map_err(|error| format!("{}: {error}", intermediates.display()))?;

    let mut command = Command::new(nvcc);
    command.args(FLAGS).args(is_exact.then_some("-fmad=false"));
    for capability in portable_targets {
        command.arg(format!("-gencode=arch=compute_{capability},code=sm_{capability}"));
    }
    command.arg(format!("-gencode=arch=compute_90,code=[{HOPPER_CODE},compute_90]"));
    command.arg("--keep").arg("--keep-dir").arg(&intermediates);
    command.arg("-o").arg(folder.join(format!("{name}.fatbin"))).arg(&source);
    let advice = "needs nvcc 12.8 or newer, and a C++ compiler that it supports: $NVCC and $NVCC_CCBIN name others";
    let log = run(command).map_err(|problem| format!("{problem}\n{source} {advice}"))?;
    for warning in log.lines().filter(|line| line.contains("warning")) {
        println!("cargo::warning={warning}");
    }

    // spilled registers are an error, because the kernels are limited by memory
    let spills: Vec<_> = ptxas::spills(&log).iter().map(ToString::to_string).collect();
    if !spills.is_empty() {
        return Err(spills.join("\n"));
    }

    for &capability in portable_targets {
        let ptx = intermediates.join(format!("{name}.compute_{capability}.ptx"));
        write_portable_ptx(nvcc, &ptx, capability, &folder, is_exact)?;
    }
    fs::remove_dir_all(&intermediates).map_err(|error| format!("{}: {error}", intermediates.display()))
}

/// Copies the PTX for older drivers to `folder`, and writes the version of nvcc there.
fn write_portable_ptx(
    nvcc: &Path,
    source: &Path,
    capability: u32,
    folder: &Path,
    is_exact: bool,
) -> Result<(), String> {
    let ptx = fs::read_to_string(source).map_err(|error| format!("{}: {error}", source.display()))?;
    if is_exact && let Some(instruction) = rounding::inexact_instruction(&ptx) {
        let advice = "remove options such as -use_fast_math from $NVCC_APPEND_FLAGS";
        return Err(format!("{} has {instruction}, whose bits may differ from the CPU's: {advice}", source.display()));
    }

    let no_version = || format!("{} does not state its version", source.display());
    let write = |name: &OsStr, text: String| {
        let path = folder.join(name);
        fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display())).map(|()| path)
    };

    let (major, minor) = portable::nvcc_version(&ptx).ok_or_else(no_version)?;
    write("nvcc_version.rs".as_ref(), format!("CudaVersion {{ major: {major}, minor: {minor} }}"))?;
    let portable = write(source.file_name().unwrap_or_default(), portable::relabel(&ptx).ok_or_else(no_version)?)?;

    // the assembler checks the instructions against the label
    let mut command = Command::new(nvcc);
    command.args(["-cubin", &format!("-arch=sm_{capability}"), "-Xptxas=-O0", "-o"]);
    command.arg(source.with_extension("cubin")).arg(portable);
    let advice = "drivers for CUDA 12.8 could not compile the kernels: use the nvcc of deploy/cuda/nvcc.txt";
    run(command).map(drop).map_err(|problem| format!("{problem}\n{advice}"))
}

/// Runs nvcc and returns its log.
fn run(mut command: Command) -> Result<String, String> {
    let nvcc = PathBuf::from(command.get_program());
    let result = command.output().map_err(|error| format!("cannot start {}: {error}", nvcc.display()))?;
    let log = String::from_utf8_lossy(&result.stdout) + String::from_utf8_lossy(&result.stderr);

    if !result.status.success() {
        return Err(format!("{log}\n{} has failed: {}", nvcc.display(), result.status));
    }
    Ok(log.into_owned())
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
        "the feature `cuda` needs nvcc 12.8 or newer, which is not in $NVCC, $CUDA_HOME/bin, $CUDA_PATH/bin, the PATH \
         or /usr/local/cuda/bin: `make cuda` installs it and builds with it, `make check-cuda` lints without it"
            .to_owned()
    })
}

/// Returns an environment variable that is set and not empty. The build script runs again if it changes.
fn env_var(name: &str) -> Option<OsString> {
    println!("cargo::rerun-if-env-changed={name}");
    env::var_os(name).filter(|value| !value.is_empty())
}
