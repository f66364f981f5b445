//! Keeps loaded TLS settings up to date with their files.
//!
//! A thread compares the contents of the files. Unlike events of the file system, this also notices a link that is
//! swapped, as Kubernetes does for a Secret, and it works on network file systems.

use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::watch;

use super::{CertificateFile, Error, unusable};
use crate::metrics::gauge;

/// The files of one table of settings.
pub(super) struct TlsFiles {
    /// The name of the table, such as `tls.server`.
    pub(super) table: &'static str,
    pub(super) certificates: Vec<CertificateFile>,
    pub(super) key: Option<PathBuf>,
}

/// The contents of all files; None for one that cannot be read.
type Contents = Vec<Option<Vec<u8>>>;

/// Interval at which the files are read. A change is loaded when it has lasted this long.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

// === impl TlsFiles ===

impl TlsFiles {
    /// Calls `load` now, and again after each change of the files, until all receivers are dropped.
    pub(super) fn watch<T: Send + Sync + 'static>(
        self,
        load: impl Fn() -> Result<T, Error> + Send + 'static,
    ) -> Result<watch::Receiver<T>, Error> {
        let contents = self.read();
        let (sender, receiver) = watch::channel(load()?);
        self.record_expiries();

        let table = self.table;
        let thread = thread::Builder::new().name("certificates".to_owned());
        let spawned = thread.spawn(move || self.reload_changes(contents, load, &sender));
        spawned.map_err(|error| unusable(format!("cannot watch the files of {table}"), &error))?;
        Ok(receiver)
    }

    fn reload_changes<T>(&self, mut loaded: Contents, load: impl Fn() -> Result<T, Error>, sender: &watch::Sender<T>) {
        let table = self.table;
        let mut previous = loaded.clone();

        while !sender.is_closed() {
            thread::sleep(POLL_INTERVAL);
            let contents = self.read();

            // A chain that is half written can be valid, so the writer gets time to finish.
            if contents != previous {
                previous = contents;
                continue;
            }
            if contents == loaded {
                continue;
            }

            match load() {
                Ok(config) => {
                    sender.send_replace(config);
                    self.record_expiries();
                    tracing::info!(table, "reloaded the certificates");
                }
                Err(error) => tracing::warn!(table, %error, "cannot reload the certificates, keeping the old ones"),
            }
            loaded = contents;
        }
    }

    fn read(&self) -> Contents {
        let paths = self.certificates.iter().map(|file| &file.path).chain(&self.key);
        paths.map(|path| fs::read(path).ok()).collect()
    }

    fn record_expiries(&self) {
        for file in &self.certificates {
            let since_epoch = file.expiry().and_then(|expiry| expiry.end().duration_since(UNIX_EPOCH).ok());
            let seconds = since_epoch.map_or(f64::NAN, |duration| duration.as_secs_f64());
            gauge!("assay_tls_certificate_expiry_timestamp_seconds", "setting" => file.setting.clone()).set(seconds);
        }
    }
}
