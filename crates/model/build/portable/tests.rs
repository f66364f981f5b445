//! Tests of the label of PTX, with the header of nvcc 13.0.

use super::*;

const PTX: &str = "// Cuda compilation tools, release 13.0, V13.0.88\n//\n\n.version 9.0\n.target sm_80\n";

#[test]
fn only_the_label_changes() {
    assert_eq!(relabel(PTX), Some(PTX.replace(".version 9.0", ".version 8.7")));
    assert_eq!(relabel(".target sm_80\n"), None);
}

#[test]
fn the_header_has_the_version_of_nvcc() {
    assert_eq!(nvcc_version(PTX), Some((13, 0)));
    assert_eq!(nvcc_version(".version 9.0\n"), None);
}
