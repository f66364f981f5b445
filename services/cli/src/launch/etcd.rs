//! Runs a job's etcd as a child that never outlives this process.
//!
//! A scheduler ends a job with SIGTERM to all of its processes, and etcd cannot ignore that. The gateways still have to
//! store their usage then, so it is started again at once.

use std::fs::{self, File};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use runtime::Shutdown;
use rustix::process::Signal;

use super::etcd_host::EtcdHost;
use super::folder::JobFolder;
use super::job_file::JobTls;

/// A running etcd. Dropping it ends it.
pub(super) struct EtcdChild {
    command: Command,
    child: Child,
    log: PathBuf,
    folder: JobFolder,
    host: EtcdHost,
    /// True from a restart until its port is seen open.
    is_restarting: bool,
}

/// The thread that keeps etcd running.
pub(super) struct EtcdSupervisor {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

/// The folder of etcd's data. A job that is requeued finds its promotions there.
pub(super) const DATA_FOLDER: &str = "etcd";

/// Becomes the program in its arguments, and kills its own process group when standard input is closed. The system
/// closes that however this process ends.
const END_WITH_STDIN: &str =
    r#"trap '' USR1 USR2; exec 3<&0; (trap '' INT TERM HUP; read -r _ <&3; kill -KILL 0) & exec "$@""#;
/// etcd needs a URL for peers, although it has none.
const PEER_URL: &str = "https://127.0.0.1:0";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const SHUTDOWN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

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

// === impl EtcdChild ===

impl EtcdChild {
    /// Starts an etcd that accepts only the job's certificate.
    pub(super) fn start(program: &Path, folder: &JobFolder, host: EtcdHost, tls: &JobTls) -> Result<Self> {
        let address = host.address;
        let url = format!("https://{address}");
        let mut command = Command::new("/bin/sh");
        command.args(["-c", END_WITH_STDIN, "etcd"]).arg(program);
        command.arg("--data-dir").arg(folder.path().join(DATA_FOLDER));
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args(["--listen-peer-urls", PEER_URL, "--initial-advertise-peer-urls", PEER_URL]);
        command.args(["--initial-cluster", &format!("default={PEER_URL}"), "--enable-grpc-gateway=false"]);
        command.args(["--auto-compaction-retention=1h", "--logger=zap", "--log-level=error"]);
        // after a restart, even a single node waits for an election
        command.args(["--heartbeat-interval=50", "--election-timeout=250"]);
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
        Ok(Self { command, child, log, folder: folder.clone(), host, is_restarting: false })
    }

    /// Fails if etcd has ended, or if another node has taken over.
    pub(super) fn check(&mut self) -> Result<()> {
        self.check_no_successor()?;
        match self.child.try_wait()? {
            Some(status) => bail!(self.describe_end(status)),
            None => Ok(()),
        }
    }

    fn check_no_successor(&self) -> Result<()> {
        // a folder that cannot be read is no reason to end etcd
        let Ok(Some(successor)) = self.host.successor(&self.folder) else { return Ok(()) };
        bail!("{} has taken over the job's etcd while this node seemed lost: restart the older nodes", successor.node)
    }

    fn describe_end(&self, status: ExitStatus) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        format!("etcd has ended ({status}), see {}: {}", self.log.display(), log.lines().last().unwrap_or_default())
    }

    /// Keeps etcd running until `stop` is closed. Fails if another node has taken over.
    fn supervise(mut self, stop: &mpsc::Receiver<()>, shutdown: &Shutdown) -> Result<()> {
        let mut checked_at = Instant::now();
        while stop.recv_timeout(SHUTDOWN_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if shutdown.has_begun() || checked_at.elapsed() >= CHECK_INTERVAL {
                checked_at = Instant::now();
                self.check_no_successor()?;
                if self.needs_restart(shutdown) {
                    self.restart();
                }
            }
        }
        Ok(())
    }

    fn needs_restart(&mut self, shutdown: &Shutdown) -> bool {
        if let Ok(Some(status)) = self.child.try_wait() {
            if status.signal() != Some(Signal::TERM.as_raw()) {
                tracing::warn!("{}", self.describe_end(status));
            }
            return true;
        }
        if self.is_restarting {
            self.is_restarting = !self.host.listens();
            return false;
        }
        // After SIGTERM, etcd closes its port and then waits for seconds for watches that never end.
        shutdown.has_begun() && !self.host.listens()
    }

    fn restart(&mut self) {
        self.kill();
        match self.command.spawn() {
            Ok(child) => {
                tracing::info!(pid = child.id(), "starting etcd again");
                self.child = child;
                self.is_restarting = true;
            }
            Err(error) => tracing::warn!(%error, "cannot start etcd"),
        }
    }

    fn kill(&mut self) {
        // etcd has written all that it has confirmed
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for EtcdChild {
    fn drop(&mut self) {
        self.kill();
    }
}

// === impl EtcdSupervisor ===

impl EtcdSupervisor {
    /// Takes an etcd that has answered.
    pub(super) fn start(etcd: EtcdChild, shutdown: Shutdown) -> Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::Builder::new().name("etcd".to_owned()).spawn(move || {
            if let Err(error) = etcd.supervise(&stopped, &shutdown) {
                tracing::error!("{error}");
            }
        })?;
        Ok(Self { stop, thread })
    }

    /// Ends etcd.
    pub(super) fn end(self) {
        drop(self.stop);
        let _ = self.thread.join();
    }
}
