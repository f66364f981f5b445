//! Tests `assay fit` on golden backbones: the head is scikit-learn's optimum, and the new checkpoint scores with it.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;
use tests::{golden, repo_root};

use crate::support::assay::{CommandOutput, assay, score};
use crate::support::features::{dot_product, head, language_model};
use crate::support::folder::{ModelFolder, check_score};
use crate::support::pairs::{pairs, random_pairs};
use crate::support::tools::python_with;
use crate::support::workdir::Workdir;

/// Fits a head to the pairs of a folder and writes it to `out` in the same folder.
fn fit(model: &Path, folder: &TempDir, flags: &[&str]) -> CommandOutput {
    let [pairs, output] = ["pairs.jsonl", "out"].map(|name| folder.path().join(name).to_str().unwrap().to_owned());
    assay(&[&["fit", "--model", model.to_str().unwrap(), "--pairs", &pairs, "--output", &output], flags].concat(), b"")
}

fn report(folder: &TempDir) -> Value {
    serde_json::from_slice(&fs::read(folder.path().join("out/fit.json")).unwrap()).unwrap()
}

#[test]
fn a_fitted_model_scores_its_features_whatever_head_its_backbone_has() {
    let openrlhf = json!({"architectures": ["RewardModel"], "value_head_prefix": "score", "normalize_reward": false});
    for fields in [openrlhf, json!({"reward_head": "lm_head"})] {
        let backbone = ModelFolder::copy_golden(tests::EOS_PAD).set("config.json", &fields);
        let folder = pairs(20);
        let call = fit(backbone.path(), &folder, &[]);
        assert_eq!(call.status, Some(0), "{}", call.stderr);

        let fitted = folder.path().join("out");
        let scored = score(&fitted, &[], fs::read_to_string(folder.path().join("pairs.jsonl")).unwrap());
        let features = fs::read_to_string(fitted.join("features.jsonl")).unwrap();
        let features: Value = serde_json::from_str(features.lines().next().unwrap()).unwrap();
        check_score(scored.all_scores()[0], dot_product(&features["features"][0], &head(&fitted)));
    }
}

#[test]
fn the_pad_token_of_a_model_that_reads_images_is_written_to_its_text_config() {
    let backbone = ModelFolder::copy_golden("qwen3_5-images")
        .edit("config.json", |config| config["text_config"]["pad_token_id"] = Value::Null);
    let folder = pairs(20);

    assert_eq!(fit(backbone.path(), &folder, &[]).status, Some(0));
    let config: Value = serde_json::from_slice(&fs::read(folder.path().join("out/config.json")).unwrap()).unwrap();
    assert_eq!(config["text_config"]["pad_token_id"], 0);
}

#[test]
fn the_fitted_checkpoint_scores_with_its_head() {
    let model = language_model();
    let folder = pairs(120);
    let call = fit(model.path(), &folder, &[]);
    assert_eq!((call.status, call.stderr.as_str()), (Some(0), ""), "{}", call.stdout);
    assert!(
        ["the head", "shorter wins", "longer wins", "CHOSEN - REJECTED"].iter().all(|text| call.stdout.contains(text))
    );

    let report = report(&folder);
    assert!(report["rest"].as_f64().unwrap() < 1e-4, "{report}");
    assert_eq!((&report["held_out"]["pairs"], &report["loss"]), (&json!(120), &json!("bradley-terry")));

    let fitted = folder.path().join("out");
    let input = fs::read_to_string(folder.path().join("pairs.jsonl")).unwrap();
    let scored = score(&fitted, &[], &input);
    assert_eq!(scored.call.stderr, "", "all tensors are used");
    let scores = scored.all_scores();
    let head = head(&fitted);

    let features = fs::read_to_string(fitted.join("features.jsonl")).unwrap();
    let features: Vec<Value> = features.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let products = features
        .iter()
        .flat_map(|line| line["features"].as_array().unwrap())
        .map(|features| dot_product(features, &head));
    for (score, product) in scores.iter().zip(products) {
        assert!((f64::from(*score) - product).abs() < 1e-4 * product.abs().max(1.0), "{score} {product}");
    }

    let correct = scores.chunks(2).filter(|pair| pair[0] > pair[1]).count();
    assert!(correct > 70, "{correct} of 120 pairs that it has seen");
}

#[test]
fn transformers_can_pad_batches_for_the_fitted_checkpoint() {
    let folder = pairs(20);
    let end_of_turn = "<|eot_id|>";
    // as Llama 3 is published: without a padding token, and with an end of turn that is also the end of text
    let model = language_model();
    let change = |file: &str, change: &dyn Fn(&mut Value)| {
        let path = model.path().join(file);
        let mut json: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        change(&mut json);
        fs::write(path, json.to_string()).unwrap();
    };
    change("config.json", &|json| json["pad_token_id"] = Value::Null);
    change("tokenizer_config.json", &|json| drop(json.as_object_mut().unwrap().remove("pad_token")));

    let call = fit(model.path(), &folder, &[]);
    assert!(call.status == Some(0) && !call.stderr.contains("pad"), "{}", call.stderr);

    let read = |file: &str| -> Value {
        serde_json::from_slice(&fs::read(folder.path().join("out").join(file)).unwrap()).unwrap()
    };
    let config = read("config.json");
    let tokenizer = read("tokenizer_config.json");
    assert_eq!((&config["pad_token_id"], &tokenizer["pad_token"]), (&json!(5), &json!("[PAD]")));
    assert_eq!(tokenizer["eos_token"], end_of_turn);

    // trl would use the end of a turn for padding, too
    let [pairs, output] = ["pairs.jsonl", "train"].map(|name| folder.path().join(name).to_str().unwrap().to_owned());
    for (model, line) in [(model.path(), "\npad_token: \"[PAD]\"\n"), (golden("llama-sharded").as_path(), "")] {
        let model = model.to_str().unwrap();
        let call = assay(&["recipe", "export", "trl", "--model", model, "--pairs", &pairs, "--output", &output], b"");
        assert_eq!((call.status, call.stderr.as_str()), (Some(0), ""));
        let settings = fs::read_to_string(Path::new(&output).join("reward.yaml")).unwrap();
        assert!(settings.contains(line) && settings.contains("pad_token") != line.is_empty(), "{settings}");
    }
}

#[test]
fn features_are_computed_once() {
    let model = golden("qwen2");
    let folder = pairs(20);
    assert_eq!(fit(&model, &folder, &[]).status, Some(0));
    let written = || fs::metadata(folder.path().join("out/features.jsonl")).unwrap().modified().unwrap();
    let before = written();
    let first = report(&folder);

    for loss in ["hinge", "margin-mse", "cross-entropy"] {
        let call = fit(&model, &folder, &["--loss", loss, "--l2", "1"]);
        assert_eq!((call.status, report(&folder)["loss"].as_str()), (Some(0), Some(loss)), "{}", call.stderr);
    }
    assert_eq!(before, written());

    // changed pairs need new features, and an invalid row is listed
    let mut rows = fs::OpenOptions::new().append(true).open(folder.path().join("pairs.jsonl")).unwrap();
    writeln!(rows, "{}", json!({"prompt": "a", "chosen": "b"})).unwrap();
    let call = fit(&model, &folder, &[]);
    assert_eq!(call.status, Some(1), "{}", call.stderr);
    assert!(call.stderr.contains("1 rows cannot be used") && call.stderr.contains("pairs.jsonl:21"), "{}", call.stderr);
    let second = report(&folder);
    assert_eq!((&second["held_out"], &second["bad_rows"]["count"]), (&first["held_out"], &json!(1)));
}

#[test]
fn cached_features_are_not_reused_for_other_pairs_or_models() {
    let model = golden("qwen2");
    let folder = pairs(20);
    let fresh = pairs(20);
    let read = |folder: &TempDir| fs::read_to_string(folder.path().join("pairs.jsonl")).unwrap();
    assert_eq!(fit(&model, &folder, &[]).status, Some(0));

    // the same numbers of rows and bytes, but another order
    let reversed: String = read(&folder).lines().rev().map(|line| format!("{line}\n")).collect();
    for folder in [&folder, &fresh] {
        fs::write(folder.path().join("pairs.jsonl"), &reversed).unwrap();
    }

    let weights = |folder: &TempDir| {
        assert_eq!(fit(&model, folder, &[]).status, Some(0));
        head(&folder.path().join("out"))
    };
    assert_eq!(weights(&folder), weights(&fresh));

    // another backbone in the same folder replaces all files of the first
    let other = fit(&golden("llama-sharded"), &folder, &[]);
    assert!(other.status == Some(0) && other.stderr.contains("the backbone's files have changed"), "{}", other.stderr);
    assert_eq!(fit(&golden("llama-sharded"), &fresh, &[]).status, Some(0));
    let scores = |folder: &TempDir| score(&folder.path().join("out"), &[], &reversed).all_scores();
    assert_eq!(scores(&folder), scores(&fresh));

    // a model that this command has not created is not overwritten
    let existing_model = folder.path().join("out");
    let call = fit(&existing_model, &folder, &[]);
    assert!(call.status == Some(2) && call.stderr.contains("this folder already contains a model"), "{}", call.stderr);
}

#[test]
fn features_outlast_another_path_and_a_run_that_cannot_replace_them() {
    let pair = |number| json!({"prompt": format!("{number}?"), "chosen": "Yes", "rejected": format!("No {number}")});
    let work = Workdir::with_rows(
        (0..12).map(pair).chain([json!({"prompt": "a", "chosen": "b ".repeat(99), "rejected": "c"})]),
    );
    let line = "fit --model other --output out --max-length 64 --pairs";
    let written = || fs::metadata(work.path("out/features.jsonl")).unwrap().modified().unwrap();
    work.check(&format!("{line} rows.jsonl"), 1, "rows.jsonl:13");
    let first = written();

    fs::rename(work.path("rows.jsonl"), work.path("moved.jsonl")).unwrap();
    let log = work.check(&format!("{line} ./moved.jsonl"), 1, "moved.jsonl:13");
    assert!(!log.contains("rows.jsonl"), "{log}");

    work.write("no-pairs.jsonl", r#"{"text": "a"}"#);
    work.check(&format!("{line} no-pairs.jsonl"), 2, "the pairs have changed");
    work.check(&format!("{line} moved.jsonl --truncation left --endpoint 127.0.0.1:1 --retry-for 1ms"), 2, "now --max");
    work.write("few.jsonl", &pair(0).to_string());
    work.check(&format!("{line} few.jsonl"), 2, "only 1 different");
    work.check(&format!("{line} moved.jsonl"), 1, "features.new is left");
    assert_eq!(written(), first);

    work.check(&format!("{line} moved.jsonl --truncation left"), 0, "--truncate left");
    assert!(written() != first && !work.path("out/features.new").exists());
}

#[test]
fn features_outlast_a_fit_without_room() {
    let work = Workdir::with_plain_pairs();
    let fit = "fit --model other --pairs rows.jsonl --output out";
    let written = || fs::metadata(work.path("out/features.jsonl")).unwrap().modified().unwrap();
    work.run(fit);
    let first = written();

    work.fail_without_room(&format!("{fit} --l2 1"));
    assert!(!work.path("out/features.note.json.new").exists());

    work.run(&format!("{fit} --l2 1"));
    assert_eq!(written(), first);
}

#[test]
fn a_server_with_other_weights_is_refused_and_nothing_is_stored() {
    let work = Workdir::with_plain_pairs();
    let own = ModelFolder::copy_golden("qwen2");
    let other = ModelFolder::copy_golden("qwen2").flip_unsampled_bit();
    for (day, model) in [("monday", &other), ("tuesday", &own)] {
        fs::create_dir(work.path(day)).unwrap();
        fs::rename(model.path(), work.path(day).join("final")).unwrap();
    }
    let fit = "fit --model tuesday/final --pairs rows.jsonl --output out";
    let monday = work.serve("monday/final --output-kind features");
    let refuse = |flags: &str| work.check(&format!("{fit} --endpoint {} {flags}", monday.url()), 2, "other weights");

    refuse("");
    assert!(!work.path("out").exists());

    // neither the path nor the number format makes other weights
    fs::create_dir(work.path("copy")).unwrap();
    fs::rename(ModelFolder::copy_golden("qwen2").path(), work.path("copy/final")).unwrap();
    let copy = work.serve("copy/final --output-kind features --dtype bf16");
    let log = work.run(&format!("{fit} --endpoint {}", copy.url()));
    assert!(!log.contains("cannot check"), "{log}");

    let features = fs::read(work.path("out/features.jsonl")).unwrap();
    refuse("--max-length 64");
    assert!(fs::read(work.path("out/features.jsonl")).unwrap() == features && !work.path("out/features.new").exists());

    // stored features need no server
    let url = copy.url();
    drop(copy);
    work.run(&format!("{fit} --endpoint {url} --l2 1"));
}

#[test]
fn a_server_that_does_not_tell_its_weights_is_used_with_a_warning() {
    let work = Workdir::with_plain_pairs();
    let created = work.run("keys create --file keys.toml --tenant team");
    let key = created.lines().next().unwrap();
    let server = work.serve("other --output-kind features --keys keys.toml");

    let fit = format!("fit --model other --pairs rows.jsonl --output out --endpoint {} --api-key {key}", server.url());
    work.check(&fit, 0, "cannot check that the gateway has the weights");
}

#[test]
fn random_labels_cause_a_warning_and_the_default_head_is_not_overconfident() {
    let mut warnings = 0;
    for seed in 0..10 {
        let work = Workdir::with_rows(random_pairs(80, seed));
        warnings +=
            usize::from(work.run("fit --model judge --pairs rows.jsonl --output out").contains("no better than"));
    }
    assert!(warnings >= 9, "{warnings}");

    let work = Workdir::with_rows(random_pairs(80, 0));
    let loss = |flags: &str, text: &str| {
        work.check(&format!("fit --model judge --pairs rows.jsonl --output out {flags}"), 0, text);
        let report: Value = serde_json::from_slice(&fs::read(work.path("out/fit.json")).unwrap()).unwrap();
        report["held_out"]["loss"].as_f64().unwrap()
    };
    assert!(loss("--l2 0.1", "pass --l2 auto") > 0.75);
    assert!(loss("", "it is lowest with --l2") < 0.7);
}

#[test]
fn a_penalty_that_does_not_converge_ends_the_search_and_not_the_fit() {
    let work = Workdir::with_plain_pairs();
    // beside this term, a weak penalty is lost in rounding errors
    let fit = "fit --model other --pairs rows.jsonl --output out --centring 1e10";

    work.check(&format!("{fit} --l2 0.001"), 2, "did not converge");
    work.check(fit, 0, "it is lowest with --l2");
    work.run("score --model out --input rows.jsonl");
}

#[test]
fn invalid_fit_options_are_refused_by_name() {
    let folder = pairs(4);
    for (flags, message) in [
        (&["--loss", "focal"][..], "focal: is not convex"),
        (&["--loss", "hinge", "--temperature", "2"], "--temperature applies to bradley-terry"),
        (&["--l2", "0"], "l2 must be above 0"),
        (&["--l2", "best"], "expected a number or auto"),
        (&["--folds", "5"], "the pairs have only 4 different prompts"),
    ] {
        let call = fit(&golden("qwen2"), &folder, flags);
        assert!(call.status == Some(2) && call.stderr.contains(message), "{flags:?}: {}", call.stderr);
    }
}

// === scikit-learn ===

#[test]
fn the_head_is_scikit_learns_optimum() {
    let Some(python) = python_with("test") else { return };
    // fewer pairs than features, and more
    for (count, l2) in [(40, "0.01"), (300, "0.1")] {
        let folder = pairs(count);
        assert_eq!(fit(&golden("qwen3"), &folder, &["--l2", l2]).status, Some(0));

        let script = repo_root().join("tests/oracles/fit_optimum.py");
        let output = Command::new(&python).arg(script).arg(folder.path().join("out")).arg(l2).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

        let distance: f64 = String::from_utf8(output.stdout).unwrap().trim().parse().unwrap();
        assert!(distance < 1e-3, "{count} pairs: {distance:e} of the head's length");
    }
}
