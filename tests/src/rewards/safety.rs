//! Tests that calibrated rewards and verifiers are safe to train on.

use std::time::Duration;
use std::{fs, thread};

use fastrand::Rng;
use serde_json::{Value, json};

use crate::support::assay::jsonl;
use crate::support::http::post;
use crate::support::workdir::Workdir;

const CALIBRATE: &str = "calibrate --scores rows.jsonl --reward draft.toml --output mix.toml";

/// Returns the scores of pairs for a good part, a weak and narrow one, and a guard.
fn pairs(seed: u64, count: usize) -> impl Iterator<Item = Value> {
    let mut random = Rng::with_seed(seed);
    let width = 0.01 + random.f64();
    let mut pair =
        move |level: f64, lead: f64, spread: f64| [lead, 0.0].map(|lead| level + spread * (lead + random.f64()));
    (0..count).map(move |_| json!({ "good": pair(-5.0, 0.9, 9.0), "narrow": pair(9.0, 0.2, width), "guard": [1, 1] }))
}

fn workdir(seed: u64, count: usize) -> Workdir {
    let work = Workdir::with_rows(pairs(seed, count));
    let parts = "good.model = './model'\nnarrow.column = 'narrow'\nguard = { column = 'guard', weight = 2 }";
    work.write("draft.toml", &format!("missing = 0\n[parts]\n{parts}"));
    work
}

#[test]
fn on_other_scores_each_part_stays_within_its_bound_and_above_the_fallback() {
    for seed in 0..fuzz::by_depth(3, 30) {
        let work = workdir(seed, 200);
        work.check(CALIBRATE, 0, "missing is lowered from 0");
        let server = work.serve("--reward mix.toml");
        let mut random = Rng::with_seed(seed);
        let mut narrow = Vec::from_iter((0..40).map(|_| 9.0 + 40.0 * (random.f64() - 0.5).powi(3)));
        narrow.sort_by(f64::total_cmp);
        let responses = Vec::from_iter((0..40).map(|_| random.u16(..).to_string()));
        let row = json!({ "prompt": "p", "responses": responses, "narrow": narrow, "guard": vec![0; 40] });
        let (_, answer) = post(&server.endpoint, "/assay/v1/score", &json!({ "items": [row] }));
        let results = answer["items"][0]["results"].as_array().unwrap();

        let path = work.path("mix.toml");
        let file: Value = runtime::config::parse(&path, &fs::read_to_string(&path).unwrap()).unwrap();
        assert!(results.iter().all(|result| result["score"].as_f64() > file["missing"].as_f64()), "{answer}");
        for name in ["good", "narrow"] {
            let [weight, offset, scale, low, high] = ["/weight", "/offset", "/scale", "/range/0", "/range/1"]
                .map(|key| file["parts"][name].pointer(key).unwrap().as_f64().unwrap());
            let bound = weight * ((high - offset).max(offset - low) + (high - low) / 4.0) / scale;
            let values = Vec::from_iter(results.iter().map(|result| result["part_values"][name].as_f64().unwrap()));
            // in some samples, the weak part adds nothing to the good one
            if name == "narrow" && weight == 0.0 {
                assert!(values.iter().all(|value| *value == 0.0), "seed {seed}: {values:?}");
                continue;
            }
            assert!(values.iter().all(|value| value.abs() < bound), "seed {seed}: {name} {values:?}");
            assert!(name == "good" || values.is_sorted_by(|a, b| a < b), "seed {seed}: {values:?}");
        }
    }
}

#[test]
fn scores_outside_a_range_or_below_the_fallback_reach_the_summary_the_status_and_the_trainer() {
    let work = workdir(0, 200);
    work.check(CALIBRATE, 0, "guard has no range: if its score leaves 0.0 to 1.0");
    let server = work.serve("--reward mix.toml");
    let row = json!({ "prompt": "p", "response": "r", "narrow": -8, "guard": -1000 });
    work.write("rollouts.jsonl", &jsonl(vec![row.clone(); 20]));

    let endpoint = format!("--endpoint {}", server.url());
    let printed = work.check(&format!("score --input rollouts.jsonl {endpoint}"), 0, "range of the part narrow");
    assert!(printed.contains("20 of 20 conversations scored below the fallback"), "{printed}");
    for warning in ["the part narrow of mix scores outside its calibrated range: 100 %", "lie below its fallback"] {
        work.check(&format!("status {endpoint}"), 0, warning);
        let is_told = (0..600).any(|_| {
            thread::sleep(Duration::from_millis(100));
            post(&server.endpoint, "/assay/v1/score", &json!({ "items": [row] })).1.to_string().contains(warning)
        });
        assert!(is_told, "{warning}");
    }
}

#[test]
fn the_report_names_a_guard_and_recommends_one_part_only_with_enough_pairs() {
    workdir(0, 10).check(CALIBRATE, 0, "too few pairs to tell");

    let work = workdir(0, 500);
    let printed = work.check(CALIBRATE, 0, "Keep narrow if it verifies answers");
    assert!(printed.contains("guard ties on all pairs") && !printed.contains("Recommended"), "{printed}");
    assert!(fs::read_to_string(work.path("mix.toml")).unwrap().contains("guard = { column = 'guard', weight = 2 }"));

    let work = workdir(0, 500);
    work.write("draft.toml", "[parts]\ngood.model = './model'\nnarrow.model = './model'");
    work.check(CALIBRATE, 0, "Recommended: use good alone, without narrow.");
}

#[test]
fn the_written_file_has_relative_paths_and_survives_a_failed_write() {
    let work = workdir(0, 10);
    fs::create_dir(work.path("out")).unwrap();
    work.run(&CALIBRATE.replace("mix", "out/mix"));
    let back = CALIBRATE.replace("draft", "out/mix");
    work.run(&back);
    let read = |name| fs::read_to_string(work.path(name)).unwrap();
    let written = read("mix.toml");
    assert!(read("out/mix.toml").contains(r#""../model""#) && written.contains(r#""./model""#), "{written}");

    // a folder takes the place of the temporary file
    fs::create_dir(work.path("mix.toml.part")).unwrap();
    work.check(&format!("{back} --ranges"), 2, "mix.toml");
    assert_eq!(read("mix.toml"), written);
}

#[test]
fn scored_samples_without_preferences_are_refused() {
    let work =
        Workdir::with_rows((0..10).map(|number| json!({ "prompt": number.to_string(), "responses": ["a", "b"] })));
    work.write("draft.toml", "parts.a.model = 'model'");
    let calibrate = CALIBRATE.replace("rows", "scored");
    for flag in ["", "--with-input"] {
        work.run(&format!("score --reward draft.toml --input rows.jsonl --output scored.jsonl {flag}"));
        work.check(&calibrate, 2, "samples without preferences");
    }
    fs::remove_file(work.path(".scored.jsonl.done")).unwrap();
    work.check(&calibrate, 2, "samples without preferences");
}

#[test]
fn a_formula_that_cannot_be_meant_gets_a_warning_until_its_remedy_is_applied() {
    let work = Workdir::with_rows([]);
    let length = "parts.a.model = 'model'\nparts.long.length = { free = 1, limit = 9 }";
    let verifier = "parts.a.model = 'model'\nparts.b.column = 'right'";
    let judge = "model = 'judge'\njudge = 'default'";
    for (keys, mistake, remedy, warning) in [
        (length, "combine = 'min'", "combine = 'min'\nparts.long.offset = -0.9", "length long caps every reward at 0"),
        (length, "parts.long.weight = -2", "parts.long.weight = 2", "rewards long responses"),
        (verifier, "combine = 'min'", "", "column b caps every reward at 1"),
        (verifier, "checks.c.column = 'Right'", "checks.c.column = 'other'", "c reads the column of the part b"),
        (judge, "missing = 0.5", "missing = 0", "r.toml:1: missing: real rewards can be as low as 0"),
    ] {
        for (line, warns) in [(mistake, true), (remedy, false)] {
            work.write("r.toml", &format!("{line}\n{keys}"));
            assert_eq!(work.run("inspect --reward r.toml").contains(warning), warns, "{line}");
        }
    }
}

#[test]
fn eval_says_how_to_leave_a_verifier_out_and_has_no_score_for_no_rows() {
    let work = Workdir::with_rows([json!({ "prompt": "p", "chosen": "a", "rejected": "b" })]);
    work.write("r.toml", "[parts.a]\nmodel = 'model'\n[parts.tidy]\ncolumn = 'tidy'");
    work.check("eval pairs rows.jsonl --reward r.toml --output out", 2, "without [parts.tidy]");

    work.write("r.toml", "max_length = 2\n[parts.a]\nmodel = 'model'");
    work.check("eval pairs rows.jsonl --reward r.toml --output out", 1, "no row has a score");
    assert!(!work.path("out/table.md").exists());
}
