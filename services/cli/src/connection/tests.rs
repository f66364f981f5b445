//! Tests the hints for gateways that cannot be reached.

use super::*;

#[test]
fn an_old_default_port_is_answered_with_the_new_one() {
    for port in ["50051", "8080", "50061"] {
        assert!(unreachable_hint(&format!("http://gateway:{port}")).contains("7600"), "{port}");
    }
    assert_eq!(unreachable_hint("http://gateway:7600"), "is it up, and is this the port for gRPC?");
}
