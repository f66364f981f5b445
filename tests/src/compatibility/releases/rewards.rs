//! Compares the digests and scores of the reward files in `tests/stored/rewards` with those of releases.

use std::collections::BTreeMap;
use std::fs;

use serde_json::{Value, json};
use tidy::assert_no_problems;

use super::store::{Difference, Release, stored_path};
use crate::support::workdir::Workdir;

/// The answers of a program, with names such as `parts.toml digest`.
type Answers = BTreeMap<String, Value>;

const FILE: &str = "rewards.json";

/// Returns false if the tested program is of a release before reward files.
pub(super) fn has_reward_files() -> bool {
    Workdir::with_rows([]).run("score --help").contains("--reward <")
}

fn ask() -> Answers {
    let responses = ["It is 8.", "<think>12 + 4 = 16</think>It is 16."];
    let row = json!({ "prompt": "What is 12 - 4?", "responses": responses, "right": [1, 0] });

    let mut answers = Answers::new();
    for file in fs::read_dir(stored_path("rewards")).unwrap().map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        let work = Workdir::with_rows([row.clone()]);
        fs::copy(file.path(), work.path(&name)).unwrap();
        work.run(&format!("score --reward {name} --input rows.jsonl --output scores.jsonl"));

        let manifest = work.manifest("scores.jsonl");
        answers.insert(format!("{name} digest"), manifest["reward"]["digest"].clone());
        answers.insert(format!("{name} scores"), work.rows("scores.jsonl")[0]["scores"].take());
    }
    answers
}

fn differences(earlier: &Answers, later: &Answers) -> Vec<Difference> {
    let changed = earlier.keys().filter(|name| earlier[*name] != later[*name]);
    changed.map(|name| Difference { name: format!("{name} changed"), details: later[name].to_string() }).collect()
}

#[test]
fn reward_files_keep_the_digests_and_scores_of_the_releases() {
    if let Some(release) = Release::to_commit() {
        if has_reward_files() {
            release.write(FILE, &format!("{:#}\n", json!(ask())));
        }
        return;
    }

    let mut later = ask();
    let mut problems = Vec::new();
    for release in Release::with_file(FILE).iter().rev() {
        let earlier = serde_json::from_str(&release.read(FILE)).unwrap();
        problems.extend(release.check_differences("reward", &differences(&earlier, &later)));
        later = earlier;
    }
    assert_no_problems(&problems);
}
