//! Tests that one digest names a reward wherever its results appear.

use std::fs;
use std::time::Duration;

use serde_json::json;

use crate::support::assay::wait_until;
use crate::support::folder::ModelFolder;
use crate::support::http::post;
use crate::support::workdir::Workdir;

const SINGLE: &str = "model = 'model'\nreasoning = 'drop'\n";
const PARTS: &str = "[parts.a]\nmodel = 'other'\nweight = 2\n[parts.b]\nlength = { free = 1, limit = 9 }\n";

fn workdir() -> Workdir {
    Workdir::with_rows([json!({ "prompt": "p", "chosen": "a", "rejected": "bb" })])
}

/// Returns the digest with which `assay inspect` begins.
fn digest(work: &Workdir, flags: &str) -> String {
    work.run(&format!("inspect {flags}")).lines().next().unwrap().strip_prefix("reward").unwrap().trim().to_owned()
}

#[test]
fn every_result_has_the_digest_that_inspect_shows() {
    for file in [SINGLE, PARTS] {
        let work = workdir();
        work.write("r.toml", &format!("{file}[checks.right]\ncolumn = 'is_right'"));
        let server = work.serve("--reward r.toml");
        let expected = digest(&work, "--reward r.toml");
        assert_eq!(expected.len(), 16);

        let printed = work.run("inspect --reward r.toml");
        let (first_screen, _) = printed.split_once("\n\n").unwrap();
        assert!(first_screen.lines().count() < 24 && first_screen.contains("column(is_right)"), "{first_screen}");

        work.run("score --reward r.toml --input rows.jsonl --output scored.csv --with-input --stats stats.json");
        for line in [
            &format!("status --endpoint {}", server.url()),
            "inspect scored.csv",
            "inspect --reward scored.csv",
            "select best scored.csv --output best.jsonl",
            "eval pairs rows.jsonl --reward r.toml --output out",
            "eval --compare out",
            "inspect out/scores.jsonl",
        ] {
            work.check(line, 0, &expected);
        }
        for name in ["stats.json", "out/table.md"] {
            assert!(fs::read_to_string(work.path(name)).unwrap().contains(&expected), "{name}");
        }

        let rows = json!({ "items": work.rows("rows.jsonl") });
        let served =
            |query: &str| post(&server.endpoint, &format!("/assay/v1/score{query}"), &rows).1["reward_digest"].take();
        assert_eq!(served(""), expected);

        let truncating = digest(&work, "--reward r.toml --truncate left");
        work.run("score --reward r.toml --truncate left --input rows.jsonl --output cut.jsonl");
        assert_ne!(truncating, expected);
        assert_eq!(digest(&work, "cut.jsonl"), truncating);
        assert_eq!(served("?truncation=left"), truncating);
    }
}

#[test]
fn a_pinned_key_gets_only_its_reward_and_its_parts_while_they_are_loaded() {
    let work = workdir();
    work.write("mix.toml", PARTS);
    work.write("edited.toml", &PARTS.replace("weight = 2", "weight = 3"));
    let pinned = digest(&work, "--reward mix.toml");
    let create = "keys create --file keys.toml --tenant lab --manages-models --reward-digest";
    work.check(&format!("{create} {}", &pinned[..12]), 2, "16 hexadecimal digits");
    let created = work.run(&format!("{create} {pinned}"));
    let key = created.split_whitespace().find(|word| word.starts_with("ak_")).unwrap();
    work.check("keys list --file keys.toml", 0, &pinned);
    work.run(&format!("{create} {pinned} --id only-part --models mix.a"));

    let server = work.serve("--reward mix.toml --reward edited.toml --keys keys.toml");
    let endpoint = format!("--endpoint {} --api-key {key}", server.url());
    let is_refused = |name: &str| {
        let (status, printed) =
            work.output(&format!("score --input rows.jsonl --model {name} --retry-for 1ms {endpoint}"));
        assert_eq!(status != Some(0), printed.contains("is pinned to the reward"), "{printed}");
        status != Some(0)
    };
    assert_eq!(["mix", "mix.a", "edited", "edited.a", "other"].map(is_refused), [false, false, true, true, true]);
    let warns_of_part_key = || work.output(&format!("status {endpoint}")).1.contains("the key only-part");
    assert!(!warns_of_part_key());

    let retrained = ModelFolder::copy_golden("qwen2").flip_unsampled_bit();
    work.run(&format!("models load {} --promote {endpoint}", retrained.path_str()));
    assert_eq!(["mix", "mix.a", "edited"].map(is_refused), [false, false, true]);
    assert!(!warns_of_part_key());

    work.run(&format!("models unload 1 --force {endpoint}"));
    assert_eq!(["mix", "mix.a"].map(is_refused), [true, true]);
    assert!(warns_of_part_key());

    // the reason is listed only while calls arrive
    wait_until("the status names the pin", Duration::from_secs(120), || {
        is_refused("mix") && work.output(&format!("status {endpoint}")).1.contains("a key is pinned")
    });
}
