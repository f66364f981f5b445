//! Lists the output of commands: the names of files, the fields of JSON and the columns of CSV. The commands run on a
//! small model.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use tests::{golden, repo_root};

use crate::support::assay::{command, jsonl};
use crate::support::up::UpServer;

const MODEL: &str = "llama-sharded";
const LANGUAGE_MODEL: &str = "language-model";
const RECIPE: &str =
    "[[sources]]\nname = 'a'\nform = 'pairs'\nfiles = ['rows.jsonl']\n[[steps]]\ndeduplicate = 'pair'\n";
/// Commands and their arguments. They write files to the folder `out`, or JSON or CSV to standard output.
const RUNS: [(&str, &str); 29] = [
    ("score", "--model MODEL --input rows.jsonl --output out/scores.jsonl --stats out/stats.json"),
    ("score", "--model MODEL --input rows.jsonl --output out/features.jsonl --output-kind features"),
    ("inspect", "--model MODEL --json"),
    ("inspect", "--model MODEL --json --input rows.jsonl"),
    ("score", "--model MODEL --input rubrics.jsonl --output out/scores.jsonl"),
    ("inspect", "--model MODEL --json --input rubrics.jsonl"),
    ("score", "--model JUDGE --judge default --input rubrics.jsonl --output out/judged.jsonl --stats out/stats.json"),
    ("inspect", "--model JUDGE --judge default --json"),
    ("inspect", "--model JUDGE --judge default --json --input rubrics.jsonl"),
    ("eval", "pairs rows.jsonl --model JUDGE --judge pairwise --output out"),
    ("plan", "--model MODEL --gpu h200 --rate 10 --price 3 --json"),
    ("eval", "pairs rows.jsonl --model MODEL --output out"),
    ("eval", "rewardbench rows.jsonl --model MODEL --output out"),
    ("eval", "rewardbench --compare REPOSITORY/docs/leaderboard.jsonl --output out"),
    ("fit", "--model MODEL --pairs rows.jsonl --output out"),
    ("train", "--model MODEL --pairs rows.jsonl --output out --rank 1"),
    ("score", "--model MODEL --input rows.jsonl --output out/scores.jsonl --part 0/2"),
    ("select", "best scored.jsonl --unchecked --output out/best.jsonl"),
    ("select", "pairs scored.jsonl --unchecked --output out/pairs.jsonl"),
    ("curate", "recipe.toml --output out"),
    ("decontaminate", "rows.jsonl --against rows.jsonl --ngram 3 --output out"),
    ("recipe", "export trl --model MODEL --pairs rows.jsonl --output out"),
    ("keys", "create --tenant lab --id a --share 2 --budget 5/day --file keys.toml"),
    ("keys", "list --file keys.toml --json"),
    ("bench", "--endpoint ENDPOINT --tokens 20 --concurrency 1 --warmup 0s --duration 1s --json out/bench.json"),
    ("status", "--endpoint ENDPOINT --json"),
    ("usage", "--endpoint ENDPOINT --csv"),
    ("usage", "--endpoint ENDPOINT --month --csv"),
    ("usage", "--endpoint ENDPOINT --month --json"),
];

/// Returns an entry for each file, field and column.
pub(super) fn written_entries() -> Vec<String> {
    let folder = tempfile::tempdir().unwrap();
    let pair = |id: usize| {
        let [chosen, rejected] = [2 * id, 3 * id + 1].map(|sum| format!("{sum} apples"));
        json!({"id": id, "prompt": format!("What is {id} + {id}?"), "chosen": chosen, "rejected": rejected,
            "subset": "donotanswer"})
    };
    // the last row is invalid, so that its error is written
    let rows = jsonl((0..20).map(pair).chain([json!({"prompt": "a"})]));
    fs::write(folder.path().join("rows.jsonl"), rows).unwrap();
    // the model does not answer with digits, so a rating has a low mass
    let rubric =
        json!([{"name": "a", "text": "b"}, {"text": "c", "type": "pair"}, {"text": "d", "levels": ["e", "f"]}]);
    let row = json!({"prompt": "a", "responses": ["b", "c"], "rubric": rubric});
    fs::write(folder.path().join("rubrics.jsonl"), jsonl([row])).unwrap();
    let scored = json!({"id": 1, "prompt": "a", "responses": ["b", "c"], "scores": [1, 2]});
    fs::write(folder.path().join("scored.jsonl"), jsonl([scored])).unwrap();
    fs::write(folder.path().join("recipe.toml"), RECIPE).unwrap();

    let up = UpServer::start(&golden(MODEL), &[]);
    let model = golden(MODEL).display().to_string();
    let judge = golden(LANGUAGE_MODEL).display().to_string();
    let repository = repo_root().display().to_string();

    let mut entries = Vec::new();
    for (command, arguments) in RUNS {
        let arguments = arguments.replace("MODEL", &model).replace("REPOSITORY", &repository);
        let arguments = arguments.replace("ENDPOINT", &up.endpoint).replace("JUDGE", &judge);
        let written = run(folder.path(), &format!("{command} {arguments}"));
        entries.extend(written.iter().map(|entry| format!("{command} {entry}")));
    }
    entries
}

/// Runs a command in a folder, and returns what it has written.
fn run(folder: &Path, line: &str) -> Vec<String> {
    let out = folder.join("out");
    fs::create_dir(&out).unwrap();
    let output = command(&line.split(' ').collect::<Vec<_>>()).current_dir(folder).output().unwrap();
    assert_ne!(output.status.code(), Some(2), "{line}: {}", String::from_utf8_lossy(&output.stderr));

    let text = String::from_utf8(output.stdout).unwrap();
    let mut entries = Vec::new();
    if line.ends_with("--csv") {
        let header = text.lines().next().unwrap();
        entries.extend(header.split(',').map(|column| format!("stdout {column}")));
    } else {
        add_json_fields("stdout ", &text, &mut entries);
    }
    add_files(&out, "", &mut entries);

    fs::remove_dir_all(out).unwrap();
    entries
}

/// Adds the files of a folder, with the fields of those that are JSON.
fn add_files(folder: &Path, prefix: &str, entries: &mut Vec<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = format!("{prefix}{}", path.file_name().unwrap().to_str().unwrap());
        if path.is_dir() {
            add_files(&path, &format!("{name}/"), entries);
            continue;
        }
        // the files of a checkpoint have the fields of transformers
        if !golden(MODEL).join(&name).exists() && name.contains(".json") {
            add_json_fields(&format!("{name} "), &fs::read_to_string(&path).unwrap(), entries);
        }
        entries.push(name);
    }
}

/// Adds the fields of JSON, in one value or in a line for each. Other text is for people.
fn add_json_fields(prefix: &str, text: &str, entries: &mut Vec<String>) {
    let values = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    let is_data = |value: &Value| value.is_object() || value.is_array();
    values.map_while(Result::ok).filter(is_data).for_each(|value| add_value_fields(prefix, &value, entries));
}

/// Adds the fields of a value, with their types.
fn add_value_fields(path: &str, value: &Value, entries: &mut Vec<String>) {
    let kind = match value {
        Value::Object(children) => {
            let dot = if path.ends_with(' ') { "" } else { "." };
            return children
                .iter()
                .for_each(|(name, value)| add_value_fields(&format!("{path}{dot}{name}"), value, entries));
        }
        Value::Array(children) => {
            return children.iter().for_each(|value| add_value_fields(&format!("{path}[]"), value, entries));
        }
        Value::Null => return entries.push(path.to_owned()),
        Value::Bool(_) => "true or false",
        Value::Number(_) => "number",
        Value::String(_) => "text",
    };
    entries.push(format!("{path}: {kind}"));
}
