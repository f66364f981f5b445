//! Sends long conversations to a server.

use std::path::Path;

use serde_json::{Value, json};

use crate::support::assay::{ScoreOutput, assay, score};
use crate::support::prefix_pool::dialogue;
use crate::support::up::UpServer;

/// Returns a row with the first tokens of a dialogue.
pub(crate) fn row(number: usize, tokens: usize) -> Value {
    json!({ "input_ids": &dialogue(number, tokens)[..] })
}

pub(crate) fn score_at(server: &UpServer, flags: &[&str], input: &str) -> ScoreOutput {
    score(Path::new(""), &[&["--endpoint", server.endpoint.as_str()], flags].concat(), input)
}

/// Returns the status of a server.
pub(crate) fn status(server: &UpServer) -> Value {
    serde_json::from_str(&assay(&["status", "--endpoint", &server.endpoint, "--json"], b"").stdout).unwrap()
}

/// Starts a server that takes no work from a replica for being slow, which any replica can be on a busy machine.
pub(crate) fn start_without_overdue_work(model: &Path, flags: &[&str]) -> UpServer {
    let settings = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(settings.path(), "[routing]\noverdue_after = '100s'\n").unwrap();
    UpServer::start(model, &[&["--config", settings.path().to_str().unwrap()], flags].concat())
}
