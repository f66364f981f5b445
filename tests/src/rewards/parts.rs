//! Tests rewards of several parts with real models: the formula, the caller's numbers, and mistakes in the file.

use std::time::Duration;

use serde_json::{Value, json};
use tests::golden;

use super::entrances::{command_rewards, rows, served_rewards};
use crate::support::adapters::adapter;
use crate::support::assay::wait_until;
use crate::support::http::post;
use crate::support::up::get;
use crate::support::workdir::Workdir;

const OPTIONS: &str = "policy_format = 'chatml'\nsystem_message = 'join'\nrubric_lines = 'text'\n";

#[tokio::test(flavor = "multi_thread")]
async fn the_reward_is_the_formula_over_its_parts_at_every_entrance() {
    let work = Workdir::with_rows(rows());
    work.write("brief.toml", "extends = 'default'\nmin_mass = 0\ncriteria = ['It is brief.']");
    let models = [
        format!("model = {:?}\nadapter = {:?}\n", golden("gemma2-v5"), adapter("gemma2-lora")),
        "model = 'other'\ntruncation = 'left'\nmax_length = 60\n".to_owned(),
        "model = 'judge'\njudge = 'brief.toml'\n".to_owned(),
    ];
    let [a, b, c] = models.each_ref().map(|model| {
        let options =
            if model.contains("judge") { OPTIONS } else { OPTIONS.trim_end_matches("rubric_lines = 'text'\n") };
        work.write("alone.toml", &format!("{options}{model}"));
        Vec::from_iter(command_rewards(&work, "--reward alone.toml").into_iter().map(|score| f64::from(score.unwrap())))
    });
    let lengths = [-4.0 / 32.0, -13.0 / 32.0, -1.0 / 32.0, -1.0, 0.0];
    let values = |row: usize| [(a[row] + 4.1) / 5.3, b[row], 0.5 * c[row], 3.0 * lengths[row]];

    let [first, second, third] = &models;
    let parts = format!(
        "{OPTIONS}[parts.d]\nlength = {{ free = 4, limit = 36 }}\nweight = 3\n[parts.a]\n{first}offset = -4.1\nscale = 5.3\n\
         [parts.b]\n{second}[parts.c]\n{third}weight = 0.5\n"
    );
    work.write(
        "sum.toml",
        &format!("{parts}[checks.second]\nmodel = 'model'\nshare = 1\n[checks.right]\ncolumn = 'right'"),
    );
    work.write("min.toml", &format!("combine = 'min'\n{parts}"));
    let server = work.serve("--reward sum.toml --reward min.toml");

    let sums = Vec::from_iter((0..5).map(|row| Some(values(row).iter().sum::<f64>() as f32)));
    let lowest = Vec::from_iter((0..5).map(|row| Some(values(row).into_iter().fold(f64::MAX, f64::min) as f32)));
    assert_eq!(served_rewards(&work, &server, "sum", true).await, sums);
    assert_eq!(served_rewards(&work, &server, "min", true).await, lowest);
    assert_eq!(command_rewards(&work, "--reward sum.toml"), sums);
    assert_eq!(work.rows("scores.jsonl")[3]["part_scores"][0]["d"], -1.0);

    // the server, the command and its description have one digest
    let described: Value = work.run("inspect --reward sum.toml --json --log off").parse().unwrap();
    let digest = described["reward"]["digest"].as_str().unwrap();
    assert!(get(&server.endpoint, "/assay/v1/models", "localhost").1.contains(digest), "{}", described["reward"]);
    assert!(std::fs::read_to_string(work.path(".scores.jsonl.done")).unwrap().contains(digest));

    let listed = get(&server.endpoint, "/v1/models", "localhost").1;
    assert!(listed.contains(r#""root":"sum","parent":"gemma2-v5","max_model_len":60"#), "{listed}");

    let refusal = |query: &str, item: Value| {
        post(&server.endpoint, &format!("/assay/v1/score?model=sum{query}"), &json!({ "items": [item] })).1.to_string()
    };
    assert!(refusal("", json!({ "input_ids": [1, 2] })).contains("of the reward's parts differ: send messages"));
    assert!(refusal("&generation=1", rows().remove(0)).contains("name one of sum.a, sum.b, sum.c"));
    work.check(&format!("models sleep --model sum --endpoint {}", server.url()), 2, "sum has several models");
}

#[test]
fn each_response_gets_its_own_number_or_no_reward() {
    let call = json!([{ "role": "assistant", "content": "c", "reasoning_content": "r" }]);
    let rows = [
        json!({ "prompt": "p", "responses": ["a", "b"], "right": [true, 0.25] }),
        json!({ "prompt": "q", "responses": [null, "b", call, "d"], "metadata": { "right": "[1, 2, 3, None]" } }),
        json!({ "prompt": "r", "responses": ["a", call], "right": 1 }),
        json!({ "prompt": "s", "chosen": "a", "rejected": "b", "right": [5, 4] }),
        json!({ "input_ids": [1, 2], "right": "7" }),
    ];
    let expected = json!([[1.0, 0.25], [null, 2.0, 3.0, null], [null, null], [5.0, 4.0], [7.0]]);
    let work = Workdir::with_rows(rows.clone());
    work.write("mix.toml", "missing = -9\n[parts.a]\nmodel = 'model'\nweight = 0\n[parts.verifier]\ncolumn = 'right'");

    work.check("score --reward mix.toml --input rows.jsonl --output scores.jsonl --with-input", 1, "");
    let lines = work.rows("scores.jsonl");
    assert_eq!(Value::from_iter(lines.iter().map(|line| line["scores"].clone())), expected);
    assert!(
        lines[2]["errors"][0].to_string().contains("the part verifier has no score: the row needs the column right")
    );
    assert_eq!(lines[2].get("substitutes"), None);

    let server = work.serve("--reward mix.toml");
    let response = post(&server.endpoint, "/assay/v1/score", &json!({ "items": rows })).1;
    let scores =
        |item: &Value| Value::from_iter(item["results"].as_array().unwrap().iter().map(|it| it["score"].clone()));
    assert_eq!(Value::from_iter(response["items"].as_array().unwrap().iter().map(scores)), expected);
    let rollouts = json!({ "query": ["Q a", "Q b"], "prompts": ["Q", "Q"], "metadata": { "right": [3, 2] } });
    let logs = post(&server.endpoint, "/get_reward", &rollouts).1["extra_logs"].take();
    assert_eq!(logs["reward_generation"], json!([1.0, 1.0]));
    assert_eq!((&logs["part_verifier"], &logs["reward_warnings"]), (&json!([3.0, 2.0]), &json!([0.0, 0.0])));

    work.write("pair.jsonl", &rows[3].to_string());
    work.check("eval pairs pair.jsonl --reward mix.toml", 0, "100.0");
    work.write("group.jsonl", &lines[0].to_string());
    work.run("select best group.jsonl --rank-by part_scores.verifier --output best.jsonl");
    assert!(work.rows("best.jsonl")[0].to_string().contains(r#""content":"a""#));
}

#[test]
fn a_row_with_a_failed_part_gives_known_answers_for_its_other_responses() {
    let work = Workdir::with_rows([json!({"prompt": "Is it late?", "responses": ["No.", "Yes. ".repeat(100)]})]);
    let parts = "[parts.a]\nmodel = 'model'\nweight = 100\n[parts.b]\nlength = { free = 1, limit = 2 }";
    work.write("mix.toml", &format!("max_length = 100\nmissing = -50\n{parts}"));
    work.output("score --reward mix.toml --input rows.jsonl --with-input --output known.jsonl");
    let known = &work.rows("known.jsonl")[0];
    assert!(known["part_scores"][0]["a"].is_number() && known["part_scores"][1]["a"].is_null(), "{known}");

    let server = work.serve("--reward mix.toml --known-answers known.jsonl");
    let status = work.run(&format!("status --endpoint {}", server.endpoint));
    assert!(status.contains("known answers") && !status.contains("WARNING"), "{status}");
}

#[test]
fn a_mistake_in_a_part_or_a_check_names_its_line() {
    let work = Workdir::with_rows([]);
    for (text, expected) in [
        ("[parts.a]\nmodel = 'model'\nwieght = 1", ":3: parts.a.wieght: unknown field"),
        ("[parts.a]\nmodel = 'model'\nscale = 0", ":3: scale: expected a number above 0"),
        ("[parts.a]\nmodel = 'model'\nweight = nan", ":3: weight: expected a finite number"),
        ("[parts.a]\nmodel = 'model'\ncolumn = 'b'", ":3: column: a column has no model"),
        ("[parts.a]\nlength = { free = 2, limit = 2 }", ":2: length: limit must be above free"),
        ("[parts.a]\ncolumn = 'score'", ":2: column: score has another meaning"),
        ("[parts.a]\ncolumn = 'scores'", ":2: column: scores has another meaning"),
        ("[parts.a]\ncolumn = 'margin'", ":2: column: margin has another meaning"),
        ("[parts.a]\ncolumn = 'rubric'", ":2: column: rubric has another meaning"),
        ("[parts.a]\ncolumn = 'checklist'", ":2: column: checklist has another meaning"),
        ("[parts.a]\ncolumn = 'nan'", ":2: column: nan has another meaning"),
        ("[parts.a]\nmodel = 'model'\n[checks.b]\ncolumn = 'Tokens_2'", ":4: column: Tokens_2 has another meaning"),
        ("[parts.a]\ncolumn = 'b,c'", ":2: column: expected one name"),
        ("[parts.a]\ncolumn = 'b'", ":1: parts: no part has a model"),
        ("\n[parts.a]\nweight = 1", ":2: model: it is missing"),
        ("[parts.'a b']\nmodel = 'model'", ":1: parts.a b: expected a name"),
        ("[parts.a]\nmodel = 'model'\n[parts.b]\nmodel = './none'", ":4: model: "),
        ("model = 'model'\n[parts.a]\ncolumn = 'b'", ":1: model: a reward with parts has no model of its own"),
        ("model = 'model'\ncombine = 'min'", ":2: combine: the reward has no parts"),
        ("model = 'model'\n[checks.a]\nmodel = 'other'\nshare = 10", ":4: share: expected a number above 0"),
        ("[parts.a]\nmodel = 'model'\n[checks.a]\ncolumn = 'b'", ":3: checks: a is also a part"),
    ] {
        work.write("mix.toml", text);
        work.check("score --reward mix.toml --input rows.jsonl", 2, &format!("mix.toml{expected}"));
    }
}

#[test]
fn a_number_follows_its_response_through_select() {
    let work = Workdir::with_rows([
        json!({ "prompt": "p", "responses": ["a", "b", "c"], "right": [0, 900, 500], "other": [1, 2, 3] }),
        json!({ "prompt": "o", "responses": ["a", "b"], "extra_info": r#"{"right":[0,900]}"#, "other": [0, 900] }),
        json!({ "prompt": "q", "responses": ["a", "b"], "metadata": { "right": [0, 900] } }),
        json!({ "prompt": "r", "response": "a", "right": 0 }),
        json!({ "prompt": "r", "response": "b", "right": 900 }),
    ]);
    work.write("mix.toml", "[parts.a]\nmodel = './model'\nweight = 0\n[parts.b]\ncolumn = 'right'");
    work.run("score --reward mix.toml --input rows.jsonl --output scored.jsonl --with-input");

    // a copy has no manifest, and a corrected number no longer equals its part's score
    let scored = std::fs::read_to_string(work.path("scored.jsonl")).unwrap();
    assert!(scored.contains("[0,900,500]"));
    work.write("edited.jsonl", &scored.replace("[0,900,500]", "[0,900,501]"));

    for file in ["scored.jsonl", "edited.jsonl"] {
        work.check(&format!("select pairs {file} --output pairs.jsonl"), 0, "the numbers in other keep the order");
        let pairs = work.rows("pairs.jsonl");
        assert_eq!(pairs[1]["extra_info"], r#"{"right":[900.0,0.0]}"#);
        assert_eq!(pairs[1]["other"], json!([0, 900]));
        assert_eq!(pairs[2]["metadata"], json!({ "right": [900.0, 0.0] }));
        assert_eq!(pairs[2].get("right"), None);

        work.run(&format!("score --reward mix.toml --input pairs.jsonl --output again-{file}"));
        let scores = Vec::from_iter(work.rows(&format!("again-{file}")).iter().map(|row| row["scores"].clone()));
        assert_eq!(scores, vec![json!([900.0, 0.0]); 4]);
    }
}

#[test]
fn the_rows_of_each_format_name_the_numbers_of_parts_and_checks() {
    let work = Workdir::with_rows([json!({ "prompt": "p", "responses": ["a", "b"], "right": [0, 9], "safe": [1, 2] })]);
    work.write(
        "mix.toml",
        "parts.a = { model = './model', weight = 0 }\nparts.b.column = 'right'\nchecks.c.column = 'safe'",
    );
    let server = work.serve("--reward mix.toml");

    for format in ["jsonl", "csv", "parquet"] {
        work.run(&format!(
            "score --endpoint {} --input rows.jsonl --output scored.{format} --with-input",
            server.endpoint
        ));
        std::fs::remove_file(work.path(&format!(".scored.{format}.done"))).unwrap();
        work.run(&format!("select pairs scored.{format} --output pairs.jsonl"));

        let pair = &work.rows("pairs.jsonl")[0];
        assert_eq!([&pair["right"], &pair["safe"]], [&json!([9.0, 0.0]), &json!([2.0, 1.0])], "{format}");
        assert_eq!(pair.get("reward_numbers"), None);
    }
}

#[test]
fn a_row_can_name_more_numbers_than_its_reward_reads() {
    let names = ["safe", "typo"];
    let work = Workdir::with_rows([
        json!({ "prompt": "p", "responses": ["a", "b"], "right": [0, 9], "safe": [1, 2], "reward_numbers": names }),
    ]);
    work.write("mix.toml", "[parts.a]\nmodel = './model'\nweight = 0\n[parts.b]\ncolumn = 'right'");
    work.run("score --reward mix.toml --input rows.jsonl --output scored.jsonl --with-input");

    work.check("select pairs scored.jsonl --output pairs.jsonl", 0, "expected 2 in typo");
    let pair = &work.rows("pairs.jsonl")[0];
    assert_eq!([&pair["right"], &pair["safe"]], [&json!([9.0, 0.0]), &json!([2.0, 1.0])]);
    assert_eq!(pair.get("typo"), None);
}

#[test]
fn a_number_follows_its_response_from_a_sample_to_a_pair() {
    let work = Workdir::with_rows([]);
    work.write("mix.toml", "[parts.a]\nmodel = './model'\nweight = 0\n[parts.b]\ncolumn = 'right'");
    let server = work.serve("--reward mix.toml --keep-samples");
    let row = json!({ "prompt": "p", "responses": ["a", "b"], "right": [0, 9] });
    assert_eq!(post(&server.endpoint, "/assay/v1/score", &json!({ "items": [row] })).0, 200);

    let download = || get(&server.endpoint, "/api/samples", "localhost").1;
    wait_until("a sample", Duration::from_secs(30), || download().contains("responses"));
    work.write("samples.jsonl", download().lines().find(|line| line.starts_with('{')).unwrap());

    work.run("select pairs samples.jsonl --output pairs.jsonl");
    assert_eq!(work.rows("pairs.jsonl")[0]["metadata"], json!({ "right": [9.0, 0.0] }));
}

#[test]
fn a_repeated_run_names_the_part_that_has_changed() {
    let work = Workdir::with_rows([json!({ "prompt": "p", "chosen": "a", "rejected": "b" })]);
    for (weight, status, expected) in [(1, 0, ""), (2, 2, "parts.a is ")] {
        work.write("mix.toml", &format!("[parts.a]\nmodel = './model'\nweight = {weight}"));
        work.check("eval pairs rows.jsonl --reward mix.toml --output out", status, expected);
    }
}

#[test]
fn each_model_and_the_policy_can_be_pinned_to_a_commit() {
    let work = Workdir::with_rows([json!({"prompt": "Why?", "response": "8"})]);
    let sources = [("qwen3", "a"), ("qwen2", "b")].map(|(name, digit)| {
        let commit = digit.repeat(40);
        let snapshots = work.path(&format!("cache/models--lab--{name}/snapshots"));
        std::fs::create_dir_all(&snapshots).unwrap();
        std::os::unix::fs::symlink(tests::golden(name), snapshots.join(&commit)).unwrap();
        [format!("lab/{name}@{commit}"), tests::golden(name).display().to_string()]
    });

    let [pinned, local] = [0, 1].map(|kind| {
        let [a, b] = sources.each_ref().map(|source| &source[kind]);
        work.write("mix.toml", &format!("policy = '{a},turns'\nparts.a.model = '{a}'\nparts.b.model = '{b}'"));
        work.run(&format!(
            "score --reward mix.toml --input rows.jsonl --output {kind}.jsonl --cache-dir cache --offline"
        ));
        (work.rows(&format!("{kind}.jsonl")), work.manifest(&format!("{kind}.jsonl"))["reward"].take())
    });
    assert_eq!(pinned, local);
}
