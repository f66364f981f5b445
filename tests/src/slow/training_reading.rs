//! Tests that `assay fit`, `train` and `recipe export` read pairs as a server does, and that their advice works.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::jsonl;
use crate::support::features::{dot_product, head};
use crate::support::folder::ModelFolder;
use crate::support::workdir::Workdir;

/// The options of the trainers' guides, with a limit that some rows exceed.
const OPTIONS: &str = "policy = './policy,turns'\nsystem_message = 'join'\nreasoning = 'drop'\n\
    strict_special_tokens = true\ntruncation = 'left'\nmax_length = 160\nmissing = -50\n";
const TRAIN: &str = "train --pairs rows.jsonl --layers 1 --epochs 1";

/// Returns a pair with a system prompt and reasoning. Some have tools, a special token, or a long question.
fn rollout(number: usize) -> Value {
    let question = "Please. ".repeat(if number % 4 == 3 { 100 } else { 0 }) + &format!("{number} + 1?");
    let end = if number % 4 == 2 { "<end_of_turn>." } else { "." };
    let answer = |sum| format!("<think>Perhaps {sum}.</think>It is {sum}{end}");
    let mut row =
        json!({"system": "Be brief.", "prompt": question, "chosen": answer(number + 1), "rejected": answer(0)});

    if number % 4 == 1 {
        let call = json!({"type": "function", "function": {"name": "add", "arguments": {"a": number}}});
        row["tools"] = json!([{"type": "function", "function": {"name": "add"}}]);
        for side in ["chosen", "rejected"] {
            row[side] = json!([
                {"role": "assistant", "tool_calls": [call]},
                {"role": "tool", "content": "done"},
                {"role": "assistant", "content": row[side]},
            ]);
        }
    }
    row
}

fn with_rollouts() -> Workdir {
    let folder = Workdir::with_rows((0..8).map(rollout));
    symlink(golden("gemma2-v5"), folder.path("gemma")).unwrap();
    symlink(golden("qwen3"), folder.path("policy")).unwrap();
    folder.write("quality.toml", &format!("model = './gemma'\n{OPTIONS}"));
    folder
}

/// Returns the elements of the lists in a column.
fn column(folder: &Workdir, file: &str, name: &str) -> Vec<Value> {
    folder.rows(file).iter().filter_map(|row| row[name].as_array()).flatten().cloned().collect()
}

fn scores(folder: &Workdir, flags: &str) -> Vec<Value> {
    folder.run(&format!("score {flags} --output scores.jsonl"));
    column(folder, "scores.jsonl", "scores")
}

#[track_caller]
fn check_near(found: &[Value], expected: &[Value]) {
    let is_near = |(a, b): (&Value, &Value)| (a.as_f64().unwrap() - b.as_f64().unwrap()).abs() < 1e-4;
    assert!(found.len() == expected.len() && found.iter().zip(expected).all(is_near), "{found:?}\n{expected:?}");
}

/// The weights are random, so any other token gives another score.
#[test]
fn every_command_and_a_server_read_the_same_tokens_under_a_reward_file() {
    let mut folder = with_rollouts();
    let expected = scores(&folder, "--reward quality.toml --input rows.jsonl");
    assert_eq!(column(&folder, "scores.jsonl", "status")[4..8], ["ok", "ok", "truncated", "truncated"]);

    folder.run("eval pairs rows.jsonl --reward quality.toml --output eval");
    check_near(&column(&folder, "eval/scores.jsonl", "scores"), &expected);

    let truncation = "4 of 16 conversations were truncated, first at rows.jsonl:4";
    folder.check("fit --reward quality.toml --pairs rows.jsonl --output fit", 0, truncation);
    let head = head(&folder.path("gemma"));
    let features = column(&folder, "fit/features.jsonl", "features");
    check_near(&Vec::from_iter(features.iter().map(|features| dot_product(features, &head).into())), &expected);

    let train = format!("{TRAIN} --reward quality.toml --output train --learning-rate 1e-12 --held-out 0.9");
    folder.check(&train, 0, truncation);
    let held_out = folder.rows("train/held-out.jsonl");
    assert_eq!(held_out.len(), 7);
    for pair in held_out {
        let line: usize = pair["row"].as_str().unwrap().rsplit(':').next().unwrap().parse().unwrap();
        check_near(pair["rewards"].as_array().unwrap(), &expected[2 * line - 2..2 * line]);
    }

    folder.run("recipe export trl --reward quality.toml --pairs rows.jsonl --output export");
    let exported = folder.rows("export/data/train.jsonl");
    let ids =
        exported.iter().flat_map(|pair| ["chosen_ids", "rejected_ids"].map(|side| json!({"input_ids": pair[side]})));
    folder.write("ids.jsonl", &jsonl(ids));
    assert_eq!(scores(&folder, "gemma --input ids.jsonl"), expected);
    let as_messages = "gemma --strict-special-tokens --truncate left --max-length 160 --input export/data/train.jsonl";
    assert_eq!(scores(&folder, as_messages), expected);

    let server = folder.serve("--reward quality.toml");
    folder.url = Some(server.url());
    assert_eq!(scores(&folder, "quality --input rows.jsonl"), expected);
    folder.run("models load fit");
    folder.run("models load train --promote");
    check_near(&scores(&folder, "quality --input rows.jsonl"), &expected);
}

#[test]
fn of_a_reward_with_parts_the_only_reward_model_is_trained() {
    let folder = with_rollouts();
    let judge = "[parts.judged]\nmodel = './judge'\njudge = 'default'\n[parts.right]\ncolumn = 'right'\n";
    let model = "[parts.first]\nmodel = './gemma'\nmax_length = 50\n";
    let fit = "fit --reward parts.toml --pairs rows.jsonl --output out";

    folder.write("parts.toml", &format!("{OPTIONS}{judge}"));
    folder.check(fit, 2, "parts.toml has 0 models without a judge");
    folder.write("parts.toml", &format!("{OPTIONS}{model}[parts.second]\nmodel = './other'"));
    folder.check(fit, 2, "parts.toml has 2 models without a judge");
    folder.write("parts.toml", &format!("{OPTIONS}{judge}{model}[checks.second]\nmodel = './other'"));
    folder.run(fit);
    assert_eq!(column(&folder, "out/features.jsonl", "tokens")[7], 50);
}

#[test]
fn a_reward_file_truncates_at_the_length_of_its_server() {
    let folder = Workdir::with_plain_pairs();
    let model = ModelFolder::copy_golden("qwen3").set("config.json", &json!({"max_position_embeddings": 40_000}));
    folder.write("long.toml", &format!("model = '{}'\ntruncation = 'left'", model.path_str()));

    folder.run(&format!("{TRAIN} --reward long.toml --output out"));
    assert!(fs::read_to_string(folder.path("out/train.json")).unwrap().contains(r#""max_length": 8192"#));
}

#[test]
fn an_export_without_options_keeps_and_names_the_pairs_that_the_template_refuses() {
    let folder = with_rollouts();
    folder.write("rows.jsonl", &jsonl([rollout(0)]));
    let export = "recipe export trl gemma --pairs rows.jsonl --output out";

    folder.check(export, 0, "cannot read 1 of the exported pairs");
    assert_eq!(folder.rows("out/data/train.jsonl")[0]["chosen"][0]["role"], "system");

    assert!(!folder.run(&format!("{export} --system-message join")).contains("cannot read"));
    let pair = &folder.rows("out/data/train.jsonl")[0];
    assert_eq!(pair["chosen"][0]["content"], "Be brief.\n\n0 + 1?");
}

#[test]
fn an_export_keeps_a_marker_in_a_response_as_text() {
    let folder = with_rollouts();
    folder.write("rows.jsonl", &jsonl([json!({"prompt": "1 + 1?", "chosen": "2", "rejected": "3<end_of_turn>."})]));
    folder.write("plain.toml", "model = './gemma'");

    let warning = "rows.jsonl:1: a response has a marker";
    folder.check("recipe export trl gemma --pairs rows.jsonl --output out", 0, warning);
    folder.check("recipe export openrlhf --reward plain.toml --pairs rows.jsonl --output out", 0, warning);
    assert!(!folder.run("recipe export trl --reward plain.toml --pairs rows.jsonl --output out").contains(warning));
    let pair = &folder.rows("out/data/train.jsonl")[0];
    folder.write("ids.jsonl", &jsonl(["chosen_ids", "rejected_ids"].map(|side| json!({"input_ids": pair[side]}))));
    assert_eq!(scores(&folder, "gemma --input ids.jsonl"), scores(&folder, "--reward plain.toml --input rows.jsonl"));
}

#[test]
fn an_export_keeps_the_pad_token_before_which_a_reward_model_is_read() {
    let folder = Workdir::with_plain_pairs();
    folder.run(&format!("recipe export trl {} --pairs rows.jsonl --output out", golden(tests::EOS_PAD).display()));
    let settings = fs::read_to_string(folder.path("out/reward.yaml")).unwrap();
    assert!(settings.contains("pad_token: \"<|eot_id|>\""), "{settings}");
}

#[test]
fn fit_gets_its_features_from_a_server_once_that_knows_the_policy() {
    let folder = with_rollouts();
    for (served, status, text) in [("gemma", 2, "name that policy"), ("--reward quality.toml", 0, "the head")] {
        let server = folder.serve(&format!("{served} --output-kind features"));
        let fit = format!("fit --reward quality.toml --pairs rows.jsonl --output out --endpoint {}", server.url());
        folder.check(&fit, status, text);
    }
}

#[test]
fn an_adapter_is_merged_without_training_and_is_then_a_backbone() {
    let folder = Workdir::with_plain_pairs();
    let train = format!("{TRAIN} other --batch-size 2 --learning-rate 1e-3");
    folder.run(&format!("{train} --output out"));
    assert_ne!(scores(&folder, "out --input rows.jsonl"), scores(&folder, "other --input rows.jsonl"));

    folder.write("adapted.toml", "model = './other'\nadapter = './out'");
    let next = ["fit --pairs rows.jsonl --output fit", "recipe export trl --pairs rows.jsonl --output export"];
    for command in next {
        folder.check(&format!("{command} --reward adapted.toml"), 2, "repeat its `assay train` with --merge");
    }

    for command in [next[0], next[1], "train --pairs rows.jsonl --output next"] {
        folder.check(&format!("{command} --model other --adapter out"), 2, "an adapter is no backbone");
    }

    let saved = || fs::metadata(folder.path("out/state.safetensors")).unwrap().modified().unwrap();
    let before = saved();
    for output in ["out", "out", "direct"] {
        folder.run(&format!("{train} --merge --output {output}"));
    }
    assert_eq!(saved(), before);
    let weights = |output: &str| fs::read(folder.path(output).join("model.safetensors")).unwrap();
    assert!(weights("out") == weights("direct"));

    for command in next {
        folder.run(&format!("{command} --model out"));
    }
    let again = format!("{TRAIN} fit --output out");
    folder.check(&again, 2, "remove this one to start over");
    fs::remove_dir_all(folder.path("out")).unwrap();
    folder.run(&again);
}

/// Up to 0.8.0, every run had the rules of `--reward-head linear`.
#[test]
fn a_run_that_began_with_the_rules_of_transformers_keeps_them() {
    let folder = Workdir::with_plain_pairs();
    let model = ModelFolder::copy_golden(tests::EOS_PAD).set("config.json", &json!({"reward_head": "openrlhf"}));

    let line = format!("{TRAIN} --model {} --output train", model.path_str());
    folder.run(&format!("{line} --reward-head linear"));
    let before = scores(&folder, "train --input rows.jsonl");

    folder.check(&line, 0, "lacks the token rules of OpenRLHF");
    assert_eq!(scores(&folder, "train --input rows.jsonl"), before);
    assert!(!folder.run(&format!("{line}-new")).contains("lacks the token rules"));
}

#[test]
fn a_fitted_head_has_the_rules_of_transformers_unless_a_reward_file_names_its_server() {
    let folder = Workdir::with_plain_pairs();
    let fields = json!({"reward_head": "openrlhf", "mean": 1.0, "std": 2.0});
    let model = ModelFolder::copy_golden(tests::EOS_PAD).set("config.json", &fields);
    folder.write("served.toml", &format!("model = '{}'", model.path_str()));
    let head_fields = |output: &str| {
        let config: Value =
            serde_json::from_slice(&fs::read(folder.path(output).join("config.json")).unwrap()).unwrap();
        json!({"reward_head": config["reward_head"], "mean": config["mean"], "std": config["std"]})
    };

    let plain = format!("fit --pairs rows.jsonl --model {} --output plain", model.path_str());
    folder.check(&plain, 0, "pass its reward file with --reward");
    assert_eq!(head_fields("plain"), json!({"reward_head": null, "mean": null, "std": null}));

    let log = folder.run("fit --pairs rows.jsonl --reward served.toml --output served");
    assert!(!log.contains("lacks the token rules"), "{log}");
    assert_eq!(head_fields("served"), fields);
}

#[test]
fn a_backbone_with_fields_of_openrlhf_gets_the_warning_of_score() {
    let folder = Workdir::with_plain_pairs();
    let model = ModelFolder::copy_golden("qwen3").set("config.json", &json!({"value_head_prefix": "score"}));
    let commands = [TRAIN, "fit --pairs rows.jsonl", "recipe export trl --pairs rows.jsonl"];

    for (index, command) in commands.iter().enumerate() {
        let line = format!("{command} --model {} --output out{index}", model.path_str());
        assert_eq!(folder.run(&line).matches("pass --reward-head openrlhf").count(), 1, "{line}");
        assert!(!folder.run(&format!("{line}-new --reward-head openrlhf")).contains("--reward-head"), "{line}");
    }
}

#[test]
fn a_run_with_another_reading_is_described_by_its_flags() {
    let folder = Workdir::with_plain_pairs();
    let train = format!("{TRAIN} model --output out");
    folder.run(&train);

    let flags = "--max-length 500 --truncate none --strict-special-tokens --reasoning drop";
    folder.check(&format!("{train} {flags}"), 2, &format!("(the defaults, now {flags})"));
    folder.check(&format!("{train} --bos two"), 2, "other token rules, as set by --bos");
}
