//! `job.json`: the identity and the secrets of a job.

use std::path::PathBuf;

use anyhow::Result;
use gateway::tenants::{NewKey, SharedBudget};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use runtime::tls::{ClientTls, ServerTls};
use serde::{Deserialize, Serialize};

use super::etcd_host::EtcdHost;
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
    /// The key that `--local-port` stands for. It has a tenant of its own, so it shares no samples and no cache.
    pub(super) local_key: String,
    key_file: String,
    ca: String,
    certificate: String,
    private_key: String,
}

/// The files with which gateways, replicas and etcd prove to each other that they belong to the job.
pub(super) struct JobTls {
    pub(super) ca: PathBuf,
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

pub(super) const JOB_FILE: &str = "job.json";
const KEYS_FILE: &str = "keys.toml";
/// Calls at `--local-port` belong to the job, so its budget applies to them.
pub(super) const LOCAL_BUDGET: SharedBudget = SharedBudget { owner: "job", guest: "local" };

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
        let path = folder.create(KEYS_FILE, &self.key_file)?;

        // Version 1 of a job's folder gives both keys one tenant.
        let shared = table_start("local", "job");
        if self.key_file.contains(&shared) {
            let text = runtime::config::read(&path)?;
            if text.contains(&shared) {
                folder.replace_text(KEYS_FILE, &text.replace(&shared, &table_start("local", "local")))?;
            }
        }
        Ok(path)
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

/// Returns the table of a key whose tenant has the same name.
fn key_table(key: &NewKey) -> String {
    let id = key.id.to_string();
    format!("{}sha256 = \"{}\"\n", table_start(&id, &id), key.sha256)
}

fn table_start(id: &str, tenant: &str) -> String {
    format!("[keys.{id}]\ntenant = \"{tenant}\"\n")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_local_key_has_its_own_tenant_also_in_an_older_folder() {
        let path = tempfile::tempdir().unwrap();
        let folder = JobFolder::open(path.path()).unwrap();
        let job = JobFile::new(None).unwrap();
        let expected = job.key_file.clone();
        assert!(expected.contains("[keys.local]\ntenant = \"local\""));

        let older = JobFile { key_file: expected.replace("\"local\"", "\"job\""), ..job };
        folder.create(KEYS_FILE, &format!("{}# added", older.key_file)).unwrap();
        assert_eq!(std::fs::read_to_string(older.write_keys(&folder).unwrap()).unwrap(), expected + "# added");
    }
}
