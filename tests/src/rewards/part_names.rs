//! Tests that a part has the same score within its reward and by its own name, which GDPO relies on.

use serde_json::{Value, json};
use tests::golden;

use crate::support::adapters::adapter;
use crate::support::fake_engine::{FakeEngine, workdir};
use crate::support::heads::with_head;
use crate::support::http::post;
use crate::support::up::UpServer;
use crate::support::workdir::Workdir;

const RENDERED: &str = "<|im_start|>user\nWhy?<|im_end|>\n<|im_start|>assistant\n5000<|im_end|>";

/// Returns rows that a model reads in another way beside other parts than alone.
fn rows() -> [Value; 3] {
    let rubric = ["It is right."];
    let prompt = "<|im_start|>user\nWhy?<|im_end|>\n<|im_start|>assistant\n";
    let with_turns = "7000<|im_end|>\n<|im_start|>user\nSure?<|im_end|>\n<|im_start|>assistant\nYes.";
    [
        json!({ "prompt": "Why?", "responses": ["5000", "6000 it is"], "rubric": rubric }),
        json!({ "prompt": prompt, "responses": ["5000", with_turns], "rubric": rubric }),
        json!({ "text": RENDERED, "rubric": rubric }),
    ]
}

/// Returns a field of each conversation's result in the REST API.
fn served(server: &UpServer, name: &str, pointer: &str) -> Vec<Value> {
    let response = post(&server.endpoint, &format!("/assay/v1/score?model={name}"), &json!({ "items": rows() })).1;
    let results = response["items"].as_array().unwrap().iter().flat_map(|item| item["results"].as_array().unwrap());
    results.map(|result| result.pointer(pointer).cloned().unwrap_or_default()).collect()
}

/// Returns the scores of `assay score`, which reads the rows itself.
fn scored(work: &Workdir, server: &UpServer, name: &str) -> Vec<Value> {
    work.output(&format!("score --endpoint {} --model {name} --input rows.jsonl --output {name}.jsonl", server.url()));
    work.rows(&format!("{name}.jsonl")).iter().flat_map(|row| row["scores"].as_array().unwrap().clone()).collect()
}

#[test]
fn every_kind_of_part_has_the_same_score_by_its_own_name() {
    let engine = FakeEngine::start();
    let work = workdir(&[&engine], "", rows());
    let preferences = with_head("gpm", false);
    work.write("open.toml", "extends = 'default'\nmin_mass = 0");
    work.write("brief.toml", "extends = 'default'\nmin_mass = 0\ncriteria = ['It is brief.']");
    work.write("pairs.toml", "extends = 'pairwise'\nmin_mass = 0");
    let parts = [
        ("head", "model = 'model'".to_owned()),
        ("cut", "model = 'other'\ntruncation = 'left'\nmax_length = 12".to_owned()),
        ("adapter", format!("model = {:?}\nadapter = {:?}", golden("gemma2-v5"), adapter("gemma2-lora"))),
        ("encoder", format!("model = {:?}", golden("encoders/xlm-roberta"))),
        ("preferences", format!("model = {:?}\nreward_head = 'gpm'", preferences.path())),
        ("task", "model = 'judge'\njudge = 'open.toml'".to_owned()),
        ("brief", "model = 'judge'\njudge = 'brief.toml'".to_owned()),
        ("pairs", "model = 'judge'\njudge = 'pairs.toml'".to_owned()),
        ("engine", format!("model = 'judge'\njudge = 'thinks.toml'\nengine.urls = [{:?}]", engine.url())),
    ];
    work.write("mix.toml", &String::from_iter(parts.iter().map(|(name, keys)| format!("[parts.{name}]\n{keys}\n"))));
    let server = work.serve("--reward mix.toml");

    let within = served(&server, "mix", "/part_scores");
    for (part, _) in parts {
        let expected = Vec::from_iter(within.iter().map(|scores| scores[part].clone()));
        assert!(expected[..3].iter().all(Value::is_number), "{part}: {expected:?}");
        assert_eq!(served(&server, &format!("mix.{part}"), "/score"), expected, "{part}");
        assert_eq!(scored(&work, &server, &format!("mix.{part}")), expected, "{part}");
    }
    assert_ne!(within[0]["brief"], within[0]["task"]);

    // the model's own name knows nothing of the reward
    let alone = served(&server, "model", "/score");
    assert!(alone[0] == within[0]["head"] && alone[3] != within[3]["head"] && alone[4] != within[4]["head"]);
}

#[test]
fn inspect_shows_the_question_that_each_part_is_asked() {
    let work = Workdir::with_rows(rows());
    work.write("brief.toml", "extends = 'default'\ncriteria = ['It is brief.']");
    work.write(
        "mix.toml",
        "parts.brief = { model = 'judge', judge = 'brief.toml' }\nparts.task = { model = 'judge', judge = 'default' }",
    );

    let printed = work.run("inspect --reward mix.toml --input rows.jsonl");
    let (brief, task) = printed.split_once("== part task").unwrap();
    assert!(brief.contains("It is brief.") && !brief.contains("It is right.") && task.contains("It is right."));
}
