//! Tests the findings for limits, drivers and addresses.

use super::*;
use crate::check::finding::Mark;

#[test]
fn low_file_limits_and_old_or_missing_drivers_are_reported() {
    assert_eq!(files(None, 4096).mark, Mark::Ok);
    assert_eq!(files(Some(65_536), 4096).mark, Mark::Ok);
    assert_eq!(files(Some(4096), 4096).mark, Mark::Warning);
    assert_eq!(driver(Some("580.65.06\n")), Finding::ok("NVIDIA driver 580.65.06"));
    assert_eq!(driver(Some("535.183.01")).mark, Mark::Wrong);
    assert_eq!(driver(None).mark, Mark::Wrong);
}

#[tokio::test]
async fn listen_addresses_in_use_or_of_another_machine_are_errors() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = taken.local_addr().unwrap().to_string();
    std::thread::spawn(move || taken.accept().map(drop)); // accepts one connection and closes it
    let found = address(&at, None).await;
    assert!(found.mark == Mark::Wrong && found.text.contains("is in use"), "{found:?}");
    assert!(address("127.0.0.1:0", None).await.text.contains("any free port"));
    // reserved for documentation (RFC 5737), no host has it
    assert_eq!(address("192.0.2.1:7600", None).await.mark, Mark::Wrong);
}
