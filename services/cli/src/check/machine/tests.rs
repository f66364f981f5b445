//! Tests the findings for limits and addresses.

use super::*;
use crate::check::finding::Severity;

#[test]
fn low_file_limits_are_reported() {
    assert_eq!(judge_descriptor_limit(None, 4096).severity, Severity::Ok);
    assert_eq!(judge_descriptor_limit(Some(65_536), 4096).severity, Severity::Ok);
    assert_eq!(judge_descriptor_limit(Some(4096), 4096).severity, Severity::Warning);
}

#[tokio::test]
async fn listen_addresses_in_use_or_of_another_machine_are_errors() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || listener.accept().map(drop)); // accepts one connection and closes it

    let finding = check_listen_address(&address, None).await;
    assert!(finding.severity == Severity::Error && finding.text.contains("is in use"), "{finding:?}");

    assert!(check_listen_address("127.0.0.1:0", None).await.text.contains("any free port"));
    // This address is reserved for documentation (RFC 5737), so no host has it.
    assert_eq!(check_listen_address("192.0.2.1:7600", None).await.severity, Severity::Error);
}
