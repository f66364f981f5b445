//! `job.json`: the identity and the secrets of a job.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;
use gateway::tenants::NewKey;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use runtime::tls::{ClientTls, ServerTls};
use serde::{Deserialize, Serialize};

use super::folder::JobFolder;

/// The facts that all nodes of a job share. They never change.
#[derive(Deserialize, Serialize)]
pub(super) struct JobFile {
    /// A random name, which keeps jobs apart in one etcd.
    pub(super) id: String,
    /// None if the job uses an etcd that it has not started.
    pub(super) etcd: Option<EtcdHost>,
    /// The key for clients, which may also manage the models.
    pub(super) api_key: String,
    /// The key that `--local-port` stands for, which may only score.
    pub(super) local_key: String,
    key_file: String,
    ca: String,
    certificate: String,
    private_key: String,
}

/// A node that has started the job's etcd.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct EtcdHost {
    pub(super) node: String,
    pub(super) address: SocketAddr,
}

/// The files with which gateways, replicas and etcd prove to each other that they belong to the job.
pub(super) struct JobTls {
    pub(super) ca: PathBuf,
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

pub(super) const JOB_FILE: &str = "job.json";
/// The name in the certificate. It names no host, so that any node can join later.
const CERTIFICATE_NAME: &str = "assay-job";

// === impl JobFile ===

impl JobFile {
    /// Creates new secrets. The key of the CA is not kept, so it signs only this certificate.
    pub(super) fn new(etcd: Option<EtcdHost>) -> Result<Self> {
        let id = format!("{:032x}", discovery::Incarnation::random().number());

        let mut ca = CertificateParams::default();
        ca.distinguished_name.push(DnType::CommonName, format!("CA of job {id}"));
        ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;

        let private_key = KeyPair::generate()?;
        let mut certificate = CertificateParams::new([CERTIFICATE_NAME.to_owned()])?;
        certificate.distinguished_name.push(DnType::CommonName, CERTIFICATE_NAME);
        let certificate = certificate.signed_by(&private_key, &ca)?;

        let api_key = NewKey::random("job".parse().ok())?;
        let local_key = NewKey::random("local".parse().ok())?;
        let key_file =
            format!("{}manages_models = true\nsees_all = true\n\n{}", key_table(&api_key), key_table(&local_key));

        Ok(Self {
            id,
            etcd,
            api_key: api_key.text,
            local_key: local_key.text,
            key_file,
            ca: ca.pem(),
            certificate: certificate.pem(),
            private_key: private_key.serialize_pem(),
        })
    }

    /// Writes the file of API keys. One that exists stays, because its owner may have added keys.
    pub(super) fn write_keys(&self, folder: &JobFolder) -> Result<PathBuf> {
        folder.create("keys.toml", &self.key_file)
    }

    /// Writes the certificates.
    pub(super) fn write_tls(&self, folder: &JobFolder) -> Result<JobTls> {
        Ok(JobTls {
            ca: folder.create("ca.pem", &self.ca)?,
            certificate: folder.create("certificate.pem", &self.certificate)?,
            key: folder.create("key.pem", &self.private_key)?,
        })
    }
}

fn key_table(key: &NewKey) -> String {
    format!("[keys.{}]\ntenant = \"job\"\nsha256 = \"{}\"\n", key.id, key.sha256)
}

// === impl JobTls ===

impl JobTls {
    pub(super) fn client(&self) -> ClientTls {
        ClientTls {
            ca: Some(self.ca.clone()),
            certificate: Some(self.certificate.clone()),
            key: Some(self.key.clone()),
            domain: Some(CERTIFICATE_NAME.to_owned()),
        }
    }

    pub(super) fn server(&self) -> ServerTls {
        ServerTls { certificate: self.certificate.clone(), key: self.key.clone(), client_ca: Some(self.ca.clone()) }
    }
}
