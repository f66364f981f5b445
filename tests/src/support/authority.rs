//! A certificate authority for tests. It writes its certificates to files.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tempfile::TempDir;

/// An authority, and the folder with its certificates.
pub(crate) struct CertificateAuthority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    folder: TempDir,
    signed_count: AtomicUsize,
}

/// A certificate and its private key.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

// === impl CertificateAuthority ===

impl CertificateAuthority {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();

        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("ca.pem"), issuer.pem()).unwrap();
        Self { issuer, folder, signed_count: AtomicUsize::new(0) }
    }

    /// Returns the authority's own certificate.
    pub(crate) fn ca(&self) -> PathBuf {
        self.folder.path().join("ca.pem")
    }

    /// Creates a certificate for a host, valid for servers and clients.
    pub(crate) fn sign(&self, host: &str) -> Identity {
        self.sign_until(host, 4000)
    }

    /// Does the same with a certificate that expires at the start of this year.
    pub(crate) fn sign_until(&self, host: &str, year: i32) -> Identity {
        self.sign_all(&[host], year)
    }

    /// Creates a certificate for several names of a host, which expires at the start of this year.
    pub(crate) fn sign_all(&self, names: &[&str], year: i32) -> Identity {
        let key = KeyPair::generate().unwrap();
        let host = names[0];
        let mut params = CertificateParams::new(names.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();

        let number = self.signed_count.fetch_add(1, Ordering::Relaxed);
        let write = |extension: &str, pem: &str| -> PathBuf {
            let path = self.folder.path().join(format!("{host}-{number}.{extension}"));
            std::fs::write(&path, pem).unwrap();
            path
        };
        Identity { certificate: write("pem", &certificate.pem()), key: write("key", &key.serialize_pem()) }
    }
}

/// Reads a file.
pub(crate) fn read(path: &Path) -> Vec<u8> {
    std::fs::read(path).unwrap()
}
