//! Tests `assay models compare --input` and `verify` against the scores that `assay score` gives with each version.

use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{assay, jsonl, score};
use crate::support::up::{UpServer, get};
use crate::support::workdir::Workdir;

const RESPONSES: [&str; 3] = ["Yes.", "No, it is \x1b[2J not.", "2 + 2 = 4"];
const GROUPS: usize = 12;

fn winner(scores: &[f32]) -> &'static str {
    RESPONSES[(0..scores.len()).max_by(|a, b| scores[*a].total_cmp(&scores[*b])).unwrap()]
}

#[test]
fn compare_shows_the_groups_whose_winner_changes() {
    let prompts: Vec<_> = (0..GROUPS).map(|number| format!("Is it {}?", number * 137)).collect();
    // each group has two rows, as samples of several calls do
    let rows = jsonl(prompts.iter().flat_map(|prompt| {
        RESPONSES
            .chunks(2)
            .map(move |part| json!({ "prompt": prompt, "responses": part, "sample": { "group": prompt } }))
    }));
    let model = golden("qwen3_5");
    let adapter = golden("adapters/qwen3_5-lora").display().to_string();
    let before = score(&model, &[], &rows).all_scores();
    let now = score(&model, &["--adapter", &adapter], &rows).all_scores();

    let winners = before.chunks(RESPONSES.len()).map(winner).zip(now.chunks(RESPONSES.len()).map(winner));
    let expected: Vec<_> = prompts.iter().zip(winners).filter(|(_, (before, now))| before != now).collect();
    assert!((2..GROUPS).contains(&expected.len()), "{expected:?}");

    let up = UpServer::start(&model, &["--keep-samples"]);
    let models = |arguments: &[&str]| {
        let output = assay(&[&["models"], arguments, &["--endpoint", &up.url()]].concat(), b"");
        assert_eq!(output.status, Some(0), "{}", output.stderr);
        output.stdout
    };
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("samples.jsonl").display().to_string();
    std::fs::write(&file, rows + "{\"prompt\": \"p\", \"responses\": [7, \"r\"]}\n").unwrap();
    models(&["load", "--adapter", &adapter]);

    let report: Value = models(&["compare", "2", "--input", &file, "--show", "99", "--json"]).parse().unwrap();
    assert_eq!([&report["groups"], &report["changed_groups"], &report["failed"]], [GROUPS, expected.len(), 1]);
    for (prompt, (before, now)) in &expected {
        let change = report["changes"].as_array().unwrap().iter().find(|change| change["prompt"] == **prompt).unwrap();
        assert_eq!([&change["before"]["text"], &change["now"]["text"]], [*before, *now]);
    }

    let text = models(&["compare", "2", "--input", &file]);
    assert!(text.contains(&format!("another response wins in {} of {GROUPS} groups", expected.len())), "{text}");
    assert!(text.contains("[2J") && !text.contains('\x1b'), "{text}");

    // the comparison is no part of the run
    assert!(!get(&up.endpoint, "/api/samples", "localhost").1.contains("Is it"));
}

#[test]
fn comparisons_name_the_dtype_and_group_single_responses_by_their_prompt() {
    let prompts = Vec::from_iter((0..GROUPS).map(|number| format!("Is it {}?", number * 137)));
    let mut work = Workdir::with_rows(prompts.iter().map(|prompt| json!({ "prompt": prompt, "responses": RESPONSES })));
    // the rows of a group are not adjacent
    let rollouts = Vec::from_iter(
        RESPONSES.iter().flat_map(|text| prompts.iter().map(move |it| json!({ "prompt": it, "completion": text }))),
    );
    work.write("singles.jsonl", &jsonl(rollouts[..GROUPS].to_vec()));
    work.write("rollouts.jsonl", &jsonl(rollouts));

    let server = work.serve(&format!("{} --dtype int8", golden("qwen3_5").display()));
    work.url = Some(server.url());
    work.run(&format!("models load --adapter {}", golden("adapters/qwen3_5-lora").display()));

    for command in [
        "status",
        "models list",
        "models verify 2 --tolerance 99 rows.jsonl",
        "models compare 2 --input rows.jsonl",
        "models compare 2 --duration 1ms",
    ] {
        work.check(command, 0, "  int8");
        work.check(&format!("{command} --json"), 0, r#""dtype": "int8""#);
    }

    for command in ["models verify 2 --tolerance 99", "models compare 2 --show 0 --input"] {
        let figures = |file: &str| {
            let printed = work.run(&format!("{command} {file}"));
            let labels = ["same order", "groups", "error within groups", "advantages flipped", "another response"];
            let lines = printed.lines().filter(|line| labels.iter().any(|label| line.starts_with(label)));
            Vec::from_iter(lines.flat_map(str::split_whitespace)).join(" ")
        };

        let expected = figures("rows.jsonl");
        assert!(
            expected.contains("of 36 pairs groups 12, with a spread") && expected.contains("% of the spread"),
            "{expected}"
        );
        assert_eq!(figures("rollouts.jsonl"), expected);
        assert_eq!(figures("singles.jsonl"), "groups none: no prompt has several responses");
    }
}
