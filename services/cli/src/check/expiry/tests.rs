//! Tests valid, expiring and expired certificates.

use std::time::UNIX_EPOCH;

use runtime::tls::expiries;

use super::*;
use crate::check::finding::Severity;

#[test]
fn expiring_certificates_are_a_warning_and_expired_ones_an_error() {
    let mut params = rcgen::CertificateParams::new(vec!["a".to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2030, 1, 1);
    let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), certificate.pem()).unwrap();
    let expiry = expiries(file.path()).unwrap().remove(0);

    let end = UNIX_EPOCH + Duration::from_secs(1_893_456_000);
    assert_eq!(expiry.end(), end);

    let day = Duration::from_secs(SECONDS_PER_DAY);
    let judge_at = |now| judge_expiry("tls.certificate", &expiry, now);
    assert_eq!(judge_at(end - 15 * day).severity, Severity::Ok);
    let expiring = judge_at(end - 13 * day);
    assert!(
        expiring.severity == Severity::Warning && expiring.text.starts_with("tls.certificate: expires in 13 days: "),
        "{expiring:?}"
    );
    let expired = judge_at(end + day);
    assert!(
        expired.severity == Severity::Error && expired.text.contains("2030-01-01") && !expired.hint.is_empty(),
        "{expired:?}"
    );
}
