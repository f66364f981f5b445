//! Tests that blocking NCCL calls are found, and the precedence of the places.

use std::fs;

use super::*;

#[test]
fn calls_of_nccl_that_would_wait_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let [system_file, user_file] = ["nccl.conf", ".nccl.conf"].map(|name| folder.path().join(name));
    let home = folder.path().to_str().unwrap();
    let check_with = |variables: &[(&str, &str)]| {
        let variables = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        check_not_blocking(&variables.collect(), &system_file).map_err(|error| error.to_string())
    };

    assert_eq!(check_with(&[("HOME", home)]), Ok(()));
    assert_eq!(check_with(&[(BLOCKING_VARIABLE, "0"), ("NCCL_DEBUG", "1")]), Ok(()));
    let refused = check_with(&[(BLOCKING_VARIABLE, "1")]).unwrap_err();
    assert!(refused.starts_with("NCCL_COMM_BLOCKING is 1 in the environment: "), "{refused}");

    fs::write(&system_file, "# NCCL_COMM_BLOCKING=0\nNCCL_DEBUG=WARN\nNCCL_COMM_BLOCKING=1\n").unwrap();
    assert!(check_with(&[("HOME", home)]).unwrap_err().contains("/nccl.conf: "));
    assert_eq!(check_with(&[(BLOCKING_VARIABLE, "0")]), Ok(()));

    fs::write(&user_file, "NCCL_COMM_BLOCKING=0\n").unwrap();
    assert_eq!(check_with(&[("HOME", home)]), Ok(()));
    assert!(check_with(&[("HOME", home), ("NCCL_CONF_FILE", system_file.to_str().unwrap())]).is_err());
}

#[test]
fn defaults_apply_unless_the_user_has_set_them() {
    let folder = tempfile::tempdir().unwrap();
    let system_file = folder.path().join("nccl.conf");
    let connect = ("NCCL_RUNTIME_CONNECT", "0");
    let defaults_with = |name: &str| missing_defaults(&[(name.to_owned(), "1".to_owned())].into(), &system_file);

    assert_eq!(defaults_with("NCCL_DEBUG"), [("NCCL_NVLS_ENABLE", "0"), connect]);
    assert_eq!(defaults_with("NCCL_NVLS_ENABLE"), [connect]);

    fs::write(&system_file, "#NCCL_NVLS_ENABLE=1\n").unwrap();
    assert_eq!(defaults_with("NCCL_DEBUG"), [("NCCL_NVLS_ENABLE", "0"), connect]);
    fs::write(&system_file, "NCCL_NVLS_ENABLE=2\n").unwrap();
    assert_eq!(defaults_with("NCCL_DEBUG"), [connect]);
}

#[test]
fn the_nccl_check_skips_cpus_and_single_ranks() {
    let compute = |device| vec![Compute::new(device, None, 8).unwrap()];
    check_nccl(&compute(Device::Cpu), 2).unwrap();
    check_nccl(&compute(Device::Cuda(0)), 1).unwrap();
}
