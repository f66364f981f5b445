//! Tests that blocking NCCL calls are found, and the precedence of the places.

use std::fs;

use super::*;

#[test]
fn calls_of_nccl_that_would_wait_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let [machine, user] = ["nccl.conf", ".nccl.conf"].map(|name| folder.path().join(name));
    let home = folder.path().to_str().unwrap();
    let said = |variables: &[(&str, &str)]| {
        let variables = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        check(&variables.collect(), &machine).map_err(|error| error.to_string())
    };
    assert_eq!(said(&[("HOME", home)]), Ok(()));
    assert_eq!(said(&[(BLOCKING, "0"), ("NCCL_DEBUG", "1")]), Ok(()));
    let refused = said(&[(BLOCKING, "1")]).unwrap_err();
    assert!(refused.starts_with("NCCL_COMM_BLOCKING is 1 in the environment: "), "{refused}");
    fs::write(&machine, "# NCCL_COMM_BLOCKING=0\nNCCL_DEBUG=WARN\nNCCL_COMM_BLOCKING=1\n").unwrap();
    assert!(said(&[("HOME", home)]).unwrap_err().contains("/nccl.conf: "));
    assert_eq!(said(&[(BLOCKING, "0")]), Ok(()));
    fs::write(&user, "NCCL_COMM_BLOCKING=0\n").unwrap();
    assert_eq!(said(&[("HOME", home)]), Ok(()));
    assert!(said(&[("HOME", home), ("NCCL_CONF_FILE", machine.to_str().unwrap())]).is_err());
}

#[test]
fn the_nccl_check_skips_cpus_and_single_ranks() {
    let compute = |device| vec![Compute::new(device, None, 8).unwrap()];
    check_nccl(&compute(Device::Cpu), 2).unwrap();
    check_nccl(&compute(Device::Cuda(0)), 1).unwrap();
}
