//! A temporary folder in which command lines run.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use records::Rows;
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::golden;

use crate::support::assay::{binary, command, command_with_binary, jsonl};
use crate::support::up::UpServer;

/// A folder with the links `model` and `other` to two reward models, and `judge` to a language model.
pub(crate) struct Workdir {
    folder: TempDir,
    /// The value of `ASSAY_URL`.
    pub(crate) url: Option<String>,
}

impl Workdir {
    /// Creates the folder, with the file `rows.jsonl`.
    pub(crate) fn with_rows(rows: impl IntoIterator<Item = Value>) -> Self {
        let workdir = Self { folder: tempfile::tempdir().unwrap(), url: None };
        for (link, name) in [("model", "llama-sharded"), ("other", "qwen2"), ("judge", "language-model")] {
            symlink(golden(name), workdir.path(link)).unwrap();
        }
        workdir.write("rows.jsonl", &jsonl(rows));
        workdir
    }

    /// Creates the folder with eight pairs as its rows.
    pub(crate) fn with_plain_pairs() -> Self {
        Self::with_rows((0..8).map(|number| json!({"prompt": format!("{number}?"), "chosen": "Yes", "rejected": "No"})))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    /// Reads a file in any format.
    pub(crate) fn rows(&self, name: &str) -> Vec<Value> {
        let rows = Rows::open(&self.path(name)).unwrap();
        rows.map(|row| serde_json::from_str(row.unwrap().unwrap().text()).unwrap()).collect()
    }

    /// Reads the hidden record of a scored file.
    pub(crate) fn manifest(&self, scores: &str) -> Value {
        serde_json::from_slice(&fs::read(self.path(&format!(".{scores}.done"))).unwrap()).unwrap()
    }

    /// Runs a command, and returns its status and both of its outputs.
    pub(crate) fn output(&self, line: &str) -> (Option<i32>, String) {
        let mut command = command(&Vec::from_iter(line.split_whitespace()));
        command.current_dir(&self.folder).envs(self.url.iter().map(|url| ("ASSAY_URL", url)));
        let output = command.output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Runs a command that must end with this status and print this text. Returns both of its outputs.
    #[track_caller]
    pub(crate) fn check(&self, line: &str, status: i32, text: &str) -> String {
        let (found, printed) = self.output(line);
        assert!(found == Some(status) && printed.contains(text), "{line}: {found:?}\n{printed}");
        printed
    }

    /// Runs a command that must fail because no file can grow, as on a full disk.
    #[track_caller]
    pub(crate) fn fail_without_room(&self, line: &str) {
        let script = r#"trap '' XFSZ; ulimit -f 0; exec "$@""#;
        let mut shell = command_with_binary(Path::new("/bin/sh"), &["-c", script, "sh"]);
        let output = shell.arg(binary()).args(line.split_whitespace()).current_dir(&self.folder).output().unwrap();

        let log = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(2) && log.contains("File too large"), "{line}: {log}");
    }

    /// Starts `assay up` with these flags.
    pub(crate) fn serve(&self, flags: &str) -> UpServer {
        let cache = if flags.contains("--prefix-cache") { "" } else { "--prefix-cache 16MiB" };
        let line = format!("up --listen 127.0.0.1:0 --http 127.0.0.1:0 --threads 1 {cache} {flags}");
        let mut command = command(&Vec::from_iter(line.split_whitespace()));
        command.current_dir(&self.folder);
        UpServer::from_command(command)
    }

    /// Runs a command that must succeed.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        self.check(line, 0, "")
    }
}
