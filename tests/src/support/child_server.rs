//! Runs `assay up` as another program would.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::support::assay::{command, wait_until};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A server that ends when its standard input is closed, also by a test that fails.
pub(crate) struct ChildServer {
    pub(crate) child: Child,
    pub(crate) ready_file: PathBuf,
    _folder: TempDir,
}

impl ChildServer {
    pub(crate) fn start(arguments: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let ready_file = folder.path().join("url");
        let mut command = command(arguments);
        command.args(["--exit-with-stdin", "--log", "warn", "--ready-file"]).arg(&ready_file).stderr(Stdio::inherit());
        Self { child: command.spawn().unwrap(), ready_file, _folder: folder }
    }

    pub(crate) fn url(&self) -> String {
        wait_until("the ready file is there", WAIT_TIMEOUT, || self.ready_file.exists());
        fs::read_to_string(&self.ready_file).unwrap().strip_suffix('\n').unwrap().to_owned()
    }

    pub(crate) fn close_stdin_and_wait(&mut self) -> Option<i32> {
        drop(self.child.stdin.take());
        wait_until("the server ends", WAIT_TIMEOUT, || self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap().code()
    }
}
