//! Tests the search in the layouts that pip makes. `make test-dist` has the real wheels.

use super::*;

const NCCL: &str = "libnccl.so.2";

/// Creates an empty file below `root`, and returns its path.
fn touch(root: &Path, path: &str) -> PathBuf {
    let file = root.join(path);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, "").unwrap();
    file
}

#[test]
fn a_library_is_found_in_each_layout() {
    for packages in
        ["lib/python3.12/site-packages", "lib64/python3.14t/site-packages", "lib/python3.11/dist-packages", "."]
    {
        let prefix = tempfile::tempdir().unwrap();
        let program = touch(prefix.path(), "bin/assay");
        let nccl = touch(prefix.path(), &format!("{packages}/nvidia/nccl/lib/{NCCL}"));
        let cublas = touch(prefix.path(), &format!("{packages}/nvidia/cu13/lib/libcublasLt.so.13"));

        assert_eq!(find_for(&program, NCCL, &[]), [nccl], "{packages}");
        assert_eq!(find_for(&program, "libcublasLt.so.13", &[]), [cublas], "{packages}");
        assert!(find_for(&program, "libcuda.so.1", &[]).is_empty(), "{packages}");
    }
}

#[test]
fn a_program_outside_of_an_environment_has_no_wheels() {
    let downloads = tempfile::tempdir().unwrap();
    let program = touch(downloads.path(), "unpacked/assay");
    touch(downloads.path(), &format!("nvidia/nccl/lib/{NCCL}"));

    assert!(find_for(&program, NCCL, &[]).is_empty());
}

#[test]
fn the_library_path_comes_first_and_hides_no_wheel() {
    let prefix = tempfile::tempdir().unwrap();
    let program = touch(prefix.path(), "bin/assay");
    let nccl = touch(prefix.path(), &format!("lib/python3.12/site-packages/nvidia/nccl/lib/{NCCL}"));
    let chosen_folders = [prefix.path().join("chosen")];
    assert_eq!(find_for(&program, NCCL, &chosen_folders), [nccl.as_path()]);

    let chosen = touch(&chosen_folders[0], NCCL);
    assert_eq!(find_for(&program, NCCL, &chosen_folders), [chosen, nccl]);
}

#[test]
fn system_packages_come_second_and_only_if_the_environment_sees_them() {
    let root = tempfile::tempdir().unwrap();
    let program = touch(root.path(), "venv/bin/assay");
    let own = touch(root.path(), &format!("venv/lib/python3.12/site-packages/nvidia/nccl/lib/{NCCL}"));
    let system = touch(root.path(), &format!("usr/local/lib/python3.12/dist-packages/nvidia/nccl/lib/{NCCL}"));

    for (is_shared, expected) in [(false, vec![own.clone()]), (true, vec![own, system])] {
        let config = format!("home = {}/usr/bin\ninclude-system-site-packages = {is_shared}\n", root.path().display());
        fs::write(root.path().join("venv/pyvenv.cfg"), config).unwrap();
        assert_eq!(find_for(&program, NCCL, &[]), expected);
    }
}
