//! Tools of others that tests run: Python, and packages that results are compared with. A test is skipped if its tool is
//! missing, except in CI.

use std::fs::{self, File};
use std::io::{Write as _, stderr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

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

/// Installs packages with `pip install` into a folder for PYTHONPATH, once. Returns `None` if that fails.
pub(crate) fn install_packages(name: &str, requirements: &[&str]) -> Option<PathBuf> {
    let (folder, _lock) = locked_folder(name);
    if folder.join("done").exists() {
        return Some(folder);
    }

    let mut pip = Command::new("python3");
    pip.args(["-m", "pip", "install", "--quiet", "--upgrade", "--target"]).arg(&folder).args(requirements);
    let problem = match pip.output() {
        Ok(done) if done.status.success() => return fs::write(folder.join("done"), "").ok().map(|()| folder),
        Ok(failed) => String::from_utf8_lossy(&failed.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    skip(&format!("{name} cannot be installed with python3 -m pip: {problem}"));
    None
}

#[test]
fn a_shared_folder_has_one_holder_at_a_time() {
    let (folder, lock) = locked_folder("lock-test");
    let other = File::open(folder.with_extension("lock")).unwrap();
    assert!(matches!(other.try_lock(), Err(fs::TryLockError::WouldBlock)));

    drop(lock);
    other.lock().unwrap();
}
