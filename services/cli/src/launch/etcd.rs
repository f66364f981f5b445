//! Runs a job's etcd as a child that never outlives this process.

use std::convert::Infallible;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tokio::time::sleep;

use super::folder::JobFolder;
use super::job_file::JobTls;

/// A running etcd. Dropping it ends it.
pub(super) struct EtcdChild {
    command: Command,
    child: Child,
    log: PathBuf,
}

/// The folder of etcd's data. A job that is requeued finds its promotions there.
pub(super) const DATA_FOLDER: &str = "etcd";

/// Becomes the program in its arguments, and kills its own process group when standard input is closed. The system
/// closes that however this process ends.
const END_WITH_STDIN: &str = r#"exec 3<&0; (trap '' INT TERM HUP; read -r _ <&3; kill -KILL 0) & exec "$@""#;
/// etcd needs a URL for peers, although it has none.
const PEER_URL: &str = "https://127.0.0.1:0";
const RESTART_INTERVAL: Duration = Duration::from_secs(2);

/// Checks that the program can be started.
pub(super) fn check_installed(program: &Path) -> Result<()> {
    let mut command = Command::new(program);
    command.arg("--version").stdin(Stdio::null()).output().map(drop).with_context(|| {
        format!(
            "--cluster needs etcd. Install it without root by `conda install -c conda-forge etcd`, or unpack a release \
             from https://github.com/etcd-io/etcd/releases. Put it on the PATH or name it with --etcd-program, or use \
             a running one with --etcd. Cannot start {}",
            program.display()
        )
    })
}

impl EtcdChild {
    /// Starts an etcd that accepts only the job's certificate.
    pub(super) fn start(program: &Path, folder: &JobFolder, address: SocketAddr, tls: &JobTls) -> Result<Self> {
        let url = format!("https://{address}");
        let mut command = Command::new("/bin/sh");
        command.args(["-c", END_WITH_STDIN, "etcd"]).arg(program);
        command.arg("--data-dir").arg(folder.path().join(DATA_FOLDER));
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args(["--listen-peer-urls", PEER_URL, "--initial-advertise-peer-urls", PEER_URL]);
        command.args(["--initial-cluster", &format!("default={PEER_URL}"), "--enable-grpc-gateway=false"]);
        command.args(["--auto-compaction-retention=1h", "--logger=zap", "--log-level=error"]);
        for prefix in ["--", "--peer-"] {
            command.arg(format!("{prefix}client-cert-auth"));
            command.arg(format!("{prefix}trusted-ca-file")).arg(&tls.ca);
            command.arg(format!("{prefix}cert-file")).arg(&tls.certificate);
            command.arg(format!("{prefix}key-file")).arg(&tls.key);
        }

        // etcd takes these variables as flags, and they are meant for another one
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"ETCD_") && name != "ETCD_UNSUPPORTED_ARCH" {
                command.env_remove(name);
            }
        }

        let log = folder.path().join("etcd.log");
        let output = File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        command.process_group(0).stdin(Stdio::piped()).stdout(output.try_clone()?).stderr(output);
        let child = command.spawn().context("cannot start etcd")?;
        tracing::info!(%address, pid = child.id(), "this node runs the job's etcd");
        Ok(Self { command, child, log })
    }

    /// Fails if etcd has ended.
    pub(super) fn check(&mut self) -> Result<()> {
        let Some(status) = self.child.try_wait()? else { return Ok(()) };
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        bail!("etcd has ended ({status}), see {}: {}", self.log.display(), log.lines().last().unwrap_or_default())
    }

    /// Starts etcd again whenever it ends.
    pub(super) async fn supervise(&mut self) -> Infallible {
        loop {
            sleep(RESTART_INTERVAL).await;
            let Err(error) = self.check() else { continue };

            tracing::warn!("{error}; starting it again");
            match self.command.spawn() {
                Ok(child) => self.child = child,
                Err(error) => tracing::warn!(%error, "cannot start etcd"),
            }
        }
    }
}

impl Drop for EtcdChild {
    fn drop(&mut self) {
        // etcd has written all that it has confirmed
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
