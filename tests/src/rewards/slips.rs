//! Tests ordinary mistakes with reward files, and follows the remedy that each message gives.

use std::fs;

use serde_json::json;

use crate::support::workdir::Workdir;

const SCORE: &str = "score --input rows.jsonl --reward";

fn workdir() -> Workdir {
    let pair = |number| json!({ "prompt": format!("{number}?"), "chosen": "a", "rejected": "b", "right": [1, 0] });
    Workdir::with_rows((0..5).map(pair))
}

#[test]
fn a_path_that_only_the_working_folder_has_gets_a_warning() {
    let work = workdir();
    fs::create_dir(work.path("rewards")).unwrap();
    work.write("rewards/r.toml", "model = 'model'");
    let warned = work.check(&format!("{SCORE} rewards/r.toml"), 0, "r.toml:1: model: there is no rewards/model, so ");

    work.write("rewards/r.toml", "model = '../model'");
    let mended = work.run(&format!("{SCORE} rewards/r.toml"));
    assert!(warned.starts_with(&mended) && !mended.contains("WARN"), "{mended}");

    work.write("rewards/r.toml", "model = 'models/steps'");
    work.check(&format!("{SCORE} rewards/r.toml --offline"), 2, "no such folder is beside this file");
}
