//! Preference pairs for tests of fitting and training.

use std::fs;

use serde_json::json;
use tempfile::TempDir;

use crate::support::assay::jsonl;

/// Creates a folder with this number of pairs, in which the right sum is chosen.
pub(crate) fn pairs(count: usize) -> TempDir {
    let pair = |id: usize| {
        let [chosen, rejected] = [2 * id, 3 * id + 1].map(|sum| format!("{sum} apples"));
        json!({"id": id, "prompt": format!("What is {id} + {id}?"), "chosen": chosen, "rejected": rejected})
    };

    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("pairs.jsonl"), jsonl((0..count).map(pair))).unwrap();
    folder
}
