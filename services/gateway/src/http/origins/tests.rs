//! Tests the form of origins.

use super::*;

#[test]
fn an_origin_is_a_scheme_and_a_host() {
    for valid in ["https://lab.example", "http://localhost:8888", "http://[::1]:80"] {
        assert!(is_origin(valid), "{valid}");
    }
    for invalid in
        ["", "*", "null", "lab.example", "https://lab.example/", "https://lab.example/x", "https://Lab.example"]
    {
        assert!(!is_origin(invalid), "{invalid}");
    }
}
