//! Simulates machines with GPUs: compiles the libraries of tests/gpu/fake, and runs tests in separate processes that
//! load them instead of NVIDIA's.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;
use std::time::SystemTime;

use tempfile::TempDir;
use tests::repo_root;

use crate::support::tools::locked_folder;
use crate::support::up::UpServer;

/// A library: its source, and the names under which programs load it.
struct FakeLibrary {
    source: &'static str,
    names: [&'static str; 2],
}

/// The driver comes first, because the others are linked with it.
const LIBRARIES: [FakeLibrary; 3] = [
    FakeLibrary { source: "cuda.cpp", names: ["libcuda.so.1", "libcuda.so"] },
    FakeLibrary { source: "cublaslt.cpp", names: ["libcublasLt.so.13", "libcublasLt.so"] },
    FakeLibrary { source: "nccl.cpp", names: ["libnccl.so.2", "libnccl.so"] },
];
/// The flags with which build.rs of the crate `model` compiles the kernels for the host.
/// The last three only make the emulation faster.
const COMPILER_FLAGS: [&str; 11] = [
    "-shared",
    "-fPIC",
    "-std=c++17",
    "-O3",
    "-Wall",
    "-Wextra",
    "-ffp-contract=off",
    "-pthread",
    "-march=native",
    "-ftls-model=initial-exec",
    "-fvisibility-inlines-hidden",
];

/// Timeout of a test in seconds.
const TEST_TIMEOUT: &str = "300";
const REPORT_VARIABLE: &str = "FAKE_CUDA_REPORT";
const FAULT_VARIABLE: &str = "FAKE_CUDA_FAULT";

/// A simulated machine with NVIDIA GPUs.
pub(crate) struct Machine {
    gpus: usize,
    variables: Vec<(&'static str, String)>,
    missing: Option<&'static str>,
    junk: Option<&'static str>,
    has_cublaslt_12: bool,
    has_old_libraries: bool,
    fault: Option<String>,
    excused: Vec<&'static str>,
}

// === impl Machine ===

impl Machine {
    pub(crate) fn with_gpus(gpus: usize) -> Self {
        Self {
            gpus,
            variables: Vec::new(),
            missing: None,
            junk: None,
            has_cublaslt_12: false,
            has_old_libraries: false,
            fault: None,
            excused: Vec::new(),
        }
    }

    /// Sets a variable for the fakes. tests/gpu/fake lists them.
    pub(crate) fn set(mut self, name: &'static str, value: impl ToString) -> Self {
        self.variables.push((name, value.to_string()));
        self
    }

    /// Removes the library with this name.
    pub(crate) fn without_library(mut self, library: &'static str) -> Self {
        self.missing = Some(library);
        self
    }

    /// Adds an invalid file under a name that a program might use for another version of a library.
    pub(crate) fn with_junk(mut self, library: &'static str) -> Self {
        self.junk = Some(library);
        self
    }

    /// Adds the fake of cuBLASLt under its name in CUDA 12.
    pub(crate) fn with_cublaslt_12(mut self) -> Self {
        self.has_cublaslt_12 = true;
        self
    }

    /// Puts a folder with old versions of cuBLASLt 12 and NCCL first in LD_LIBRARY_PATH.
    pub(crate) fn with_old_libraries(mut self) -> Self {
        self.has_old_libraries = true;
        self
    }

    /// Injects a [`fault`] from the start.
    pub(crate) fn with_fault(mut self, fault: &str) -> Self {
        self.fault = Some(fault.to_owned());
        self
    }

    /// Permits lines with this text in the report, which must otherwise be empty.
    pub(crate) fn allow_report(mut self, text: &'static str) -> Self {
        self.excused.push(text);
        self
    }

    /// Runs the body of the current test on the machine, in a separate process that runs only this test.
    #[track_caller]
    pub(crate) fn run(self, body: impl FnOnce()) {
        // the child process has this variable
        if variable(REPORT_VARIABLE).is_some() {
            return body();
        }

        let thread = std::thread::current();
        let test = thread.name().expect("the thread of a test has its name");
        let mut command = Command::new("timeout");
        // not the path of the program, which a build may replace while the tests run
        command.arg(TEST_TIMEOUT).arg(format!("/proc/{}/exe", std::process::id())).args(["--exact", test]);
        let stdout = self.expect_success(command);
        assert!(stdout.contains("1 passed"), "there is no test {test}: {stdout}");
    }

    /// Runs a program on the machine, checks that it succeeds and that the report is empty, and returns its output.
    #[track_caller]
    pub(crate) fn expect_success(&self, command: Command) -> String {
        let output = self.output(command);
        let stdout = text(&output.stdout);
        let stderr = text(&output.stderr);
        assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
        stdout
    }

    /// Runs a program on the machine, checks that it fails, and returns its exit status and standard error.
    #[track_caller]
    pub(crate) fn expect_failure(&self, command: Command) -> (Option<i32>, String) {
        let output = self.output(command);
        assert!(!output.status.success(), "{}", text(&output.stdout));
        (output.status.code(), text(&output.stderr))
    }

    /// Runs `assay up` on the machine during `body`, and checks that the report is empty.
    #[track_caller]
    pub(crate) fn serve(&self, model: &Path, flags: &[&str], body: impl FnOnce(&UpServer)) {
        self.serve_command(UpServer::command(model, flags), body);
    }

    /// Does the same for any command of `assay up` that logs its addresses.
    #[track_caller]
    pub(crate) fn serve_command(&self, mut command: Command, body: impl FnOnce(&UpServer)) {
        let folder = self.prepare(&mut command);
        body(&UpServer::from_command(command));
        self.check_report(&folder, "");
    }

    /// Runs a program on the machine, and checks that the report is empty.
    #[track_caller]
    pub(crate) fn output(&self, mut command: Command) -> Output {
        let folder = self.prepare(&mut command);
        let output = command.output().unwrap();
        self.check_report(&folder, &format!("{}\n{}", text(&output.stdout), text(&output.stderr)));
        output
    }

    /// Makes a command run on the machine. Returns the folder with its files.
    fn prepare(&self, command: &mut Command) -> TempDir {
        let folder = tempfile::tempdir().unwrap();
        let report = folder.path().join("report");
        command.env("LD_LIBRARY_PATH", self.libraries(&folder)).env("FAKE_CUDA_DEVICES", self.gpus.to_string());
        command.env(REPORT_VARIABLE, &report).env(FAULT_VARIABLE, folder.path().join("fault"));
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        if let Some(fault) = &self.fault {
            std::fs::write(folder.path().join("fault"), fault).unwrap();
        }
        folder
    }

    /// Checks that the report has only permitted lines. `printed` is the output of the program.
    #[track_caller]
    fn check_report(&self, folder: &TempDir, printed: &str) {
        let report = std::fs::read_to_string(folder.path().join("report")).unwrap_or_default();
        let is_excused = |line: &&str| self.excused.iter().any(|excuse| line.contains(excuse));
        let lines: Vec<&str> = report.lines().filter(|line| !is_excused(line)).collect();
        assert!(lines.is_empty(), "the driver complains:\n{}\n{printed}", lines.join("\n"));
    }

    /// Returns the search path of libraries. A missing library is replaced by an invalid file, so that the system's
    /// own is not found either.
    fn libraries(&self, folder: &TempDir) -> OsString {
        let cublaslt_12 = folder.path().join("libcublasLt.so.12");
        if self.has_cublaslt_12 {
            std::os::unix::fs::symlink(compiled_libraries().join("libcublasLt.so.13"), cublaslt_12).unwrap();
        } else {
            std::fs::write(cublaslt_12, "").unwrap();
        }

        for FakeLibrary { names, .. } in LIBRARIES {
            for name in names {
                let path = folder.path().join(name);
                let is_invalid =
                    self.junk == Some(name) || self.missing.is_some_and(|missing| names.contains(&missing));
                if is_invalid {
                    std::fs::write(path, "").unwrap();
                } else {
                    std::os::unix::fs::symlink(compiled_libraries().join(name), path).unwrap();
                }
            }
        }
        if !self.has_old_libraries {
            return folder.path().into();
        }

        // copies, because the loader opens a file only once
        let old = folder.path().join("old");
        std::fs::create_dir(&old).unwrap();
        for (source, name) in [("libcublasLt.so.13", "libcublasLt.so.12"), ("libnccl.so.2", "libnccl.so.2")] {
            std::fs::copy(compiled_libraries().join(source), old.join(name)).unwrap();
        }
        std::env::join_paths([&old, folder.path()]).unwrap()
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Makes a library function fail: "FUNCTION N CODE" is about its Nth call from now on. `Faults` in
/// tests/gpu/fake/cuda.cpp has the details.
pub(crate) fn inject_fault(description: &str) {
    let path = PathBuf::from(variable(FAULT_VARIABLE).unwrap());
    let temporary = path.with_extension("new");
    std::fs::write(&temporary, description).unwrap();
    std::fs::rename(temporary, path).unwrap();
}

/// Returns true if an injected fault has happened.
pub(crate) fn has_fault_struck() -> bool {
    PathBuf::from(variable(FAULT_VARIABLE).unwrap()).with_extension("struck").exists()
}

/// Returns a variable that [`Machine::set`] has set for this process.
pub(crate) fn machine_variable(name: &str) -> String {
    variable(name).unwrap().into_string().unwrap()
}

#[expect(clippy::disallowed_methods, reason = "a test passes its settings to its child process in variables")]
fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name)
}

/// Returns the folder with all libraries, and compiles those that are older than their sources.
fn compiled_libraries() -> &'static Path {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    FOLDER.get_or_init(|| {
        let (folder, _lock) = locked_folder("fake-cuda");
        let fakes = repo_root().join("tests/gpu/fake");
        let kernels = repo_root().join("crates/model/kernels");
        let files = [&fakes, &kernels].into_iter().flat_map(|folder| std::fs::read_dir(folder).unwrap());
        let newest = files.map(|file| modified(&file.unwrap().path()).unwrap()).max();

        for FakeLibrary { source, names: [name, alias] } in LIBRARIES {
            let library = folder.join(name);
            if modified(&library) < newest {
                let mut compiler = Command::new("c++");
                compiler
                    .args(COMPILER_FLAGS)
                    .arg("-I")
                    .arg(&kernels)
                    .arg(format!("-Wl,-soname,{name}"))
                    .arg(fakes.join(source));
                match source {
                    "cuda.cpp" => compiler.arg(kernels.join("host.cpp")),
                    _ => compiler.arg(folder.join(LIBRARIES[0].names[0])),
                };
                assert!(compiler.arg("-o").arg(&library).status().unwrap().success(), "{source} does not compile");
            }
            let _ = std::os::unix::fs::symlink(name, folder.join(alias));
        }
        folder
    })
}

fn modified(path: &Path) -> Option<SystemTime> {
    std::fs::metadata(path).ok()?.modified().ok()
}
