//! Loads TLS settings: the certificates and keys that a server or a client presents, and the authorities that it
//! trusts.
//!
//! All files are read and checked at startup, so that a process with a wrong file or an expired certificate of its own
//! ends before it listens. Files that are replaced later take effect for new connections (`reload`). [`expiries`] and
//! [`shown()`] return the expiry dates of certificates in files and on servers.

mod reload;
mod shown;

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};
use x509_cert::der::{self, Decode as _};
use x509_cert::time::Time;

use self::reload::TlsFiles;
pub use self::shown::shown;
use crate::net::causes;

/// TLS settings of a server.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServerTls {
    /// A PEM file with the server's certificate, followed by the intermediate certificates.
    pub certificate: PathBuf,
    /// A PEM file with the certificate's private key, not encrypted.
    pub key: PathBuf,
    /// A PEM file with CA certificates. If set, clients must present a certificate of one of them.
    #[serde(default)]
    pub client_ca: Option<PathBuf>,
}

/// TLS settings of a client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ClientTls {
    /// A PEM file with the trusted CA certificates. Default: those of the system.
    pub ca: Option<PathBuf>,
    /// A PEM file with the client's certificate, for servers that require one.
    pub certificate: Option<PathBuf>,
    /// A PEM file with the certificate's private key, not encrypted.
    pub key: Option<PathBuf>,
    /// The name that the server's certificate must contain. Default: the host of the address.
    pub domain: Option<String>,
}

/// A file with certificates, and the setting that names it.
#[derive(Debug, Clone)]
pub struct CertificateFile {
    /// The full name of the setting, such as `tls.certificate`.
    pub setting: String,
    path: PathBuf,
    /// True for a list of authorities, false for a certificate with its chain.
    is_authority: bool,
}

/// The expiry date of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expiry {
    /// The subject of the certificate.
    subject: String,
    end: Time,
}

/// A PEM file, as text and parsed. tonic takes the text, and rustls the parsed value.
struct PemFile<T> {
    text: Vec<u8>,
    parsed: T,
}

/// An error in the TLS settings or in one of their files.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file cannot be read.
    #[error("{}: {cause}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error message.
        cause: io::Error,
    },
    /// A file does not contain the expected data.
    #[error("{}: the file contains no {expected}", path.display())]
    Missing {
        /// The file.
        path: PathBuf,
        /// The expected data.
        expected: &'static str,
    },
    /// A file is damaged.
    #[error("{}: {reason}", path.display())]
    Pem {
        /// The file.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// Only one of certificate and key is set.
    #[error("{}: a client that presents a certificate needs its key as well: `{missing}` is not set", path.display())]
    CertificateWithoutKey {
        /// The file that is set.
        path: PathBuf,
        /// The setting that is missing.
        missing: &'static str,
    },
    /// The files are complete but cannot be used.
    #[error("{what}: {reason}")]
    Unusable {
        /// The file or setting.
        what: String,
        /// The reason.
        reason: String,
    },
}

// === impl CertificateFile ===

impl CertificateFile {
    fn chain(table: &str, path: &Path) -> Self {
        Self { setting: format!("{table}.certificate"), path: path.to_owned(), is_authority: false }
    }

    fn authorities(table: &str, key: &str, path: &Path) -> Self {
        Self { setting: format!("{table}.{key}"), path: path.to_owned(), is_authority: true }
    }

    /// Returns the expiry date that ends the use of the file; None if the file is unusable.
    pub fn expiry(&self) -> Option<Expiry> {
        let all = expiries(&self.path).ok()?.into_iter();
        // a chain needs all of its certificates, a list of authorities only one
        if self.is_authority { all.max_by_key(Expiry::end) } else { all.min_by_key(Expiry::end) }
    }
}

// === impl Expiry ===

impl Expiry {
    fn from_certificate(certificate: &CertificateDer<'_>) -> der::Result<Self> {
        let parsed = x509_cert::Certificate::from_der(certificate)?;
        let signed = parsed.tbs_certificate();
        Ok(Self { subject: signed.subject().to_string(), end: signed.validity().not_after })
    }

    /// Returns the expiry date.
    pub fn end(&self) -> SystemTime {
        self.end.to_system_time()
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate of {}, valid until {}", self.subject, self.end)
    }
}

// === impl ServerTls ===

impl ServerTls {
    /// Reads the files now, and again whenever they change. `table` names these settings in logs and metrics.
    ///
    /// # Errors
    /// [`Error`], with the name of the file. Later errors are logged, and the last valid files stay in use.
    pub fn watch(&self, table: &'static str) -> Result<watch::Receiver<Arc<ServerConfig>>, Error> {
        let files = TlsFiles { table, certificates: self.certificate_files(table), key: Some(self.key.clone()) };
        let settings = self.clone();
        files.watch(move || settings.load())
    }

    /// Returns the files with certificates, for settings in this table.
    pub fn certificate_files(&self, table: &str) -> Vec<CertificateFile> {
        let authorities = self.client_ca.iter().map(|path| CertificateFile::authorities(table, "client_ca", path));
        std::iter::once(CertificateFile::chain(table, &self.certificate)).chain(authorities).collect()
    }

    /// Reads the files. Clients may use HTTP/2 or HTTP/1.1.
    fn load(&self) -> Result<Arc<ServerConfig>, Error> {
        let chain = own_certificates(&self.certificate)?.parsed;
        let key = private_key(&self.key)?.parsed;
        let unusable_file =
            |path: &Path, error: &(dyn std::error::Error + 'static)| unusable(path.display().to_string(), error);

        let builder = match &self.client_ca {
            None => ServerConfig::builder().with_no_client_auth(),
            Some(path) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(certificates(path)?.parsed);
                let verifier = WebPkiClientVerifier::builder(roots.into()).build();
                ServerConfig::builder()
                    .with_client_cert_verifier(verifier.map_err(|error| unusable_file(path, &error))?)
            }
        };

        let mut config =
            builder.with_single_cert(chain, key).map_err(|error| unusable_file(&self.certificate, &error))?;
        config.alpn_protocols = ["h2", "http/1.1"].map(Vec::from).to_vec();
        Ok(config.into())
    }
}

// === impl ClientTls ===

impl ClientTls {
    /// Reads the files now, and again whenever they change. `table` names these settings in logs and metrics.
    ///
    /// # Errors
    /// [`Error`], with the name of the file. Later errors are logged, and the last valid files stay in use.
    pub fn watch(&self, table: &'static str) -> Result<watch::Receiver<ClientTlsConfig>, Error> {
        let files = TlsFiles { table, certificates: self.certificate_files(table), key: self.key.clone() };
        let settings = self.clone();
        files.watch(move || settings.load())
    }

    /// Returns the files with certificates, for settings in this table.
    pub fn certificate_files(&self, table: &str) -> Vec<CertificateFile> {
        let chain = self.certificate.iter().map(|path| CertificateFile::chain(table, path));
        chain.chain(self.ca.iter().map(|path| CertificateFile::authorities(table, "ca", path))).collect()
    }

    /// Reads the files once.
    ///
    /// # Errors
    /// [`Error`], with the name of the file.
    pub fn load(&self) -> Result<ClientTlsConfig, Error> {
        let mut config = match &self.ca {
            Some(path) => ClientTlsConfig::new().ca_certificate(authorities(path)?),
            None => ClientTlsConfig::new().with_native_roots(),
        };

        config = match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => config.identity(identity(certificate, key)?),
            (Some(path), None) => return Err(Error::CertificateWithoutKey { path: path.clone(), missing: "key" }),
            (None, Some(path)) => {
                return Err(Error::CertificateWithoutKey { path: path.clone(), missing: "certificate" });
            }
            (None, None) => config,
        };
        if let Some(domain) = &self.domain {
            config = config.domain_name(domain);
        }

        // tonic checks the settings only when they are applied to an endpoint
        let probe = Endpoint::from_static("https://localhost").tls_config(config.clone());
        probe.map_err(|error| unusable(self.describe(), &error))?;
        Ok(config)
    }

    /// Names the settings to check if the files are complete but TLS refuses them.
    fn describe(&self) -> String {
        let path = self.certificate.as_deref().or(self.ca.as_deref());
        let path = path.map_or("the system's certificate authorities".to_owned(), |path| path.display().to_string());
        self.domain.as_ref().map_or(path.clone(), |domain| format!("{path} or domain {domain:?}"))
    }
}

/// Reads the authorities that a client trusts. tonic would skip damaged ones, and then trust nobody.
fn authorities(path: &Path) -> Result<Certificate, Error> {
    let file = certificates(path)?;
    let (usable_count, _) = RootCertStore::empty().add_parsable_certificates(file.parsed);

    if usable_count == 0 {
        return Err(Error::Missing { path: path.to_owned(), expected: "valid certificate" });
    }
    Ok(Certificate::from_pem(file.text))
}

fn identity(certificate: &Path, key: &Path) -> Result<Identity, Error> {
    Ok(Identity::from_pem(own_certificates(certificate)?.text, private_key(key)?.text))
}

/// Reads a file with certificates of this process. Expired ones are refused here, because otherwise only the peers
/// would notice.
fn own_certificates(path: &Path) -> Result<PemFile<Vec<CertificateDer<'static>>>, Error> {
    let file = certificates(path)?;
    let expiries = parse_expiries(path, &file.parsed)?;

    if let Some(Expiry { subject, end }) = expiries.iter().find(|expiry| expiry.end() < SystemTime::now()) {
        let reason = format!("the certificate of {subject} expired at {end}");
        return Err(Error::Unusable { what: path.display().to_string(), reason });
    }
    Ok(file)
}

/// Returns the expiry dates of the certificates in a file, in order.
///
/// # Errors
/// [`Error`], with the name of the file.
pub fn expiries(path: &Path) -> Result<Vec<Expiry>, Error> {
    parse_expiries(path, &certificates(path)?.parsed)
}

fn parse_expiries(path: &Path, chain: &[CertificateDer<'_>]) -> Result<Vec<Expiry>, Error> {
    let unusable_file =
        |error: der::Error| Error::Unusable { what: path.display().to_string(), reason: error.to_string() };
    chain.iter().map(Expiry::from_certificate).collect::<der::Result<_>>().map_err(unusable_file)
}

/// Reads a file with one or more certificates.
fn certificates(path: &Path) -> Result<PemFile<Vec<CertificateDer<'static>>>, Error> {
    let expected = "certificate";
    let text = read(path)?;
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let parsed = parsed.map_err(|error| pem_error(path, expected, &error))?;

    if parsed.is_empty() {
        return Err(Error::Missing { path: path.to_owned(), expected });
    }
    Ok(PemFile { text, parsed })
}

/// Reads a file with a private key.
fn private_key(path: &Path) -> Result<PemFile<PrivateKeyDer<'static>>, Error> {
    let text = read(path)?;
    let parsed =
        PrivateKeyDer::from_pem_slice(&text).map_err(|error| pem_error(path, "unencrypted private key", &error))?;
    Ok(PemFile { text, parsed })
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(|cause| Error::Read { path: path.to_owned(), cause })
}

fn pem_error(path: &Path, expected: &'static str, error: &pem::Error) -> Error {
    let path = path.to_owned();
    match error {
        pem::Error::NoItemsFound => Error::Missing { path, expected },
        other => Error::Pem { path, reason: other.to_string() },
    }
}

/// Creates an error from the innermost cause, which is the most specific.
fn unusable(what: String, error: &(dyn std::error::Error + 'static)) -> Error {
    let reason = causes(error).last().map(ToString::to_string).unwrap_or_default();
    Error::Unusable { what, reason }
}

#[cfg(test)]
mod tests;
