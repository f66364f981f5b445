//! The certificate authorities that are trusted for the hub, selected as Python does.

use std::path::Path;
use std::sync::LazyLock;

use rustls_native_certs::{CertificateResult, ErrorKind, load_certs_from_paths, load_native_certs};
use ureq::tls::{Certificate, RootCerts};

/// Folders with the system's certificate authorities.
const SYSTEM_FOLDERS: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

/// Returns the authorities of `SSL_CERT_FILE` and `SSL_CERT_DIR`, or else the system's, or else the compiled-in list,
/// for containers without any. The error names the file that could not be read.
pub(super) fn roots() -> Result<RootCerts, String> {
    static ROOTS: LazyLock<Result<RootCerts, String>> = LazyLock::new(load_roots);
    ROOTS.clone()
}

fn load_roots() -> Result<RootCerts, String> {
    let mut loaded = load_native_certs();
    if loaded.certs.is_empty() {
        if let Some(error) = loaded.errors.iter().find(|error| !is_empty_variable(&error.kind)) {
            return Err(error.to_string());
        }
        loaded = load_system_certs();
    }

    let certificates: Vec<_> = loaded.certs.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
    Ok(if certificates.is_empty() { RootCerts::WebPki } else { certificates.into() })
}

/// Returns true if the error is about a variable that is set to an empty string, and not about an unreadable path.
fn is_empty_variable(error: &ErrorKind) -> bool {
    matches!(error, ErrorKind::Io { path, .. } if path.as_os_str().is_empty())
}

fn load_system_certs() -> CertificateResult {
    let folder = SYSTEM_FOLDERS.into_iter().map(Path::new).find(|folder| folder.is_dir());
    load_certs_from_paths(None, folder)
}
