//! Finds the libraries that NVIDIA's Python wheels have installed in the environment of this program.
//!
//! pip puts the program in `PREFIX/bin`, and a library in `PREFIX/lib/python3.N/site-packages/nvidia/PART/lib`, where
//! the system's loader does not look. The extra `cuda` and torch install the same wheels.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// Returns the files to try for a library before the system's, which may be those of another version of CUDA.
#[expect(clippy::disallowed_methods, reason = "the variable belongs to the system's loader, and is no setting")]
pub(super) fn find(name: &str) -> Vec<PathBuf> {
    let Ok(program) = env::current_exe() else { return Vec::new() };
    let library_path = env::var_os("LD_LIBRARY_PATH").unwrap_or_default();
    let chosen_folders: Vec<_> = env::split_paths(&library_path).collect();
    find_for(&program, name, &chosen_folders)
}

/// Returns the files of this name in `chosen_folders`, which are the user's choice, and then those in wheels.
fn find_for(program: &Path, name: &str, chosen_folders: &[PathBuf]) -> Vec<PathBuf> {
    let chosen = chosen_folders.iter().map(|folder| folder.join(name)).filter(|file| file.is_file());
    chosen.chain(in_wheels(program, name)).collect()
}

/// Returns the files of this name in the wheels of a program's environment.
fn in_wheels(program: &Path, name: &str) -> Vec<PathBuf> {
    let Some(prefix) = program.ancestors().nth(2) else { return Vec::new() };
    let is_in_scripts_folder = program.parent().is_some_and(|folder| folder.ends_with("bin"));
    if !is_in_scripts_folder {
        return Vec::new();
    }

    let mut package_folders = package_folders_of(prefix);
    if let Some(base) = shared_base_prefix(prefix) {
        // Debian's Python in /usr installs packages in /usr/local
        package_folders.extend(package_folders_of(&base.join("local")));
        package_folders.extend(package_folders_of(&base));
    }

    let wheels = package_folders.iter().flat_map(|folder| entries(&folder.join("nvidia")));
    wheels.map(|wheel| wheel.join("lib").join(name)).filter(|file| file.is_file()).collect()
}

/// Returns the folders in which pip may have installed packages for a prefix.
fn package_folders_of(prefix: &Path) -> Vec<PathBuf> {
    // `pip install --target` uses the prefix itself
    let mut folders = vec![prefix.to_owned()];

    let is_python =
        |folder: &PathBuf| folder.file_name().is_some_and(|name| name.to_string_lossy().starts_with("python3"));
    for python in ["lib", "lib64"].iter().flat_map(|lib| entries(&prefix.join(lib))).filter(is_python) {
        folders.extend([python.join("site-packages"), python.join("dist-packages")]);
    }
    folders
}

/// Returns the prefix of the Python whose packages a virtual environment also sees. pip does not install those again.
fn shared_base_prefix(prefix: &Path) -> Option<PathBuf> {
    let config = fs::read_to_string(prefix.join("pyvenv.cfg")).ok()?;
    let value = |key: &str| {
        let mut pairs = config.lines().filter_map(|line| line.split_once('='));
        pairs.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim())
    };

    if !value("include-system-site-packages")?.eq_ignore_ascii_case("true") {
        return None;
    }
    Path::new(value("home")?).parent().map(Path::to_owned)
}

/// Returns the sorted entries of a folder. Empty if it cannot be read.
fn entries(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests;
