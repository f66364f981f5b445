//! Tools of others that tests run: Python, and packages that results are compared with. A test is skipped if its tool is
//! missing, except in CI.

use std::fs::{self, File};
use std::io::{Write as _, stderr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tests::repo_root;

/// Reports that a test is skipped.
pub(crate) fn report_skipped(reason: &str) {
    // written to stderr directly, so that it is also visible if the test passes
    let _ = writeln!(stderr(), "SKIPPED: {reason}");
}

/// Reports that a test is skipped because a tool is missing. In CI the test fails: `scripts/deps.sh` installs the tools.
#[expect(clippy::disallowed_methods, reason = "CI sets this variable")]
pub(crate) fn skip(reason: &str) {
    assert!(std::env::var("CI").as_deref() != Ok("true"), "{reason}");
    report_skipped(reason);
}

/// Returns true if there is a `python3`.
pub(crate) fn has_python() -> bool {
    let is_installed = Command::new("python3").arg("--version").stdout(Stdio::null()).status().is_ok();
    if !is_installed {
        skip("there is no python3");
    }
    is_installed
}

/// Returns a folder that tests share, and a lock on it. Hold the lock while filling the folder: other threads and
/// processes wait for it.
pub(crate) fn locked_folder(name: &str) -> (PathBuf, File) {
    let shared = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let folder = shared.join(name);
    fs::create_dir_all(&folder).unwrap();

    let lock = File::create(shared.join(format!("{name}.lock"))).unwrap();
    lock.lock().unwrap();
    (folder, lock)
}

/// Returns a Python interpreter with a group of packages of `scripts/python.sh`, or `None` if they cannot be installed.
pub(crate) fn python_with(group: &str) -> Option<PathBuf> {
    let mut script = Command::new(repo_root().join("scripts/python.sh"));
    let output = script.args([group, "sh", "-c", "command -v python"]).output().unwrap();
    if !output.status.success() {
        skip(&format!("Python's packages cannot be installed: {}", String::from_utf8_lossy(&output.stderr)));
        return None;
    }
    Some(String::from_utf8(output.stdout).unwrap().trim_end().into())
}

#[test]
fn a_shared_folder_has_one_holder_at_a_time() {
    let (folder, lock) = locked_folder("lock-test");
    let other = File::open(folder.with_extension("lock")).unwrap();
    assert!(matches!(other.try_lock(), Err(fs::TryLockError::WouldBlock)));

    drop(lock);
    other.lock().unwrap();
}
