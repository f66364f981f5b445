//! Replaces the weights under each kind of reward file, with Gemma-2 in bf16.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use serde_json::{Value, json};
use tests::golden;

use crate::support::adapters::with_alpha;
use crate::support::assay::jsonl;
use crate::support::folder::{ModelFolder, StoredTensor, WEIGHTS};
use crate::support::up::UpServer;
use crate::support::workdir::Workdir;

/// A folder with the model `base`, the retrained `second` and `third`, and the adapters `lora` and `stronger`.
struct Lab {
    work: Workdir,
    _retrained: [ModelFolder; 2],
}

const MODEL: &str = "model = './base'\nsystem_message = 'join'";
const ADAPTER: &str = "model = './base'\nadapter = './lora'\nsystem_message = 'join'";
const PARTS: &str = "system_message = 'join'\n[parts]\nquality = { model = './base', weight = 3 }\nright.column = 'right'\nlong.length = { free = 1, limit = 50 }";
const TWO_MODELS: &str = "system_message = 'join'\n[parts]\nquality.model = './base'\nstyle.model = './other'";
const ONE_BASE: &str =
    "system_message = 'join'\n[parts]\na.model = './base'\nb = { model = './base', adapter = './lora' }";
const CHECKED: &str = "model = './base'\nsystem_message = 'join'\nchecks.second.model = './other'";

impl Lab {
    fn new() -> Self {
        let prompt = json!([{ "role": "system", "content": "Be brief." }, { "role": "user", "content": "12 - 4?" }]);
        let work =
            Workdir::with_rows([json!({ "prompt": prompt, "responses": ["It is 8.", "Sixteen"], "right": [1, 0] })]);
        symlink(golden("gemma2-v5"), work.path("base")).unwrap();
        with_alpha("gemma2-lora", 8.0, &work.path("lora"));
        with_alpha("gemma2-lora", 64.0, &work.path("stronger"));

        let retrained = [("second", 2), ("third", 3)].map(|(name, seed)| {
            let folder = ModelFolder::copy_golden("gemma2-v5").edit_tensors(WEIGHTS, |tensors| {
                let norm = tensors.get_mut("model.norm.weight").unwrap();
                *norm = StoredTensor::sines(&norm.shape, seed, 3.0);
            });
            symlink(folder.path(), work.path(name)).unwrap();
            folder
        });
        Self { work, _retrained: retrained }
    }

    fn serve(&mut self, reward: &str, flags: &str) -> UpServer {
        self.work.write("helpful.toml", reward);
        let server = self.work.serve(&format!("--reward helpful.toml --dtype bf16 --max-length 200 {flags}"));
        self.work.url = Some(server.url());
        server
    }

    /// Scores the rows without the server, and returns the scores.
    fn score(&self, reward: &str, output: &str) -> Value {
        self.work.write("intended.toml", reward);
        self.results("--reward intended.toml --dtype bf16 --threads 1", output)["scores"].take()
    }

    fn results(&self, flags: &str, output: &str) -> Value {
        let _ = fs::remove_file(self.work.path(output));
        self.work.run(&format!("score {flags} --input rows.jsonl --with-input --output {output}"));
        self.work.rows(output).remove(0)
    }

    /// Runs a command of `assay models`, and checks the served scores afterwards.
    #[track_caller]
    fn step(&self, command: &str, status: i32, text: &str, served: &Value) {
        self.work.check(&format!("models {command}"), status, text);
        assert_eq!(self.results("", "served.jsonl")["scores"], *served, "after {command}");
    }
}

#[test]
fn each_kind_of_reward_file_gets_new_weights_twice() {
    let kinds = [
        (MODEL, "--model helpful"),
        (ADAPTER, "--model helpful"),
        (PARTS, ""),
        (TWO_MODELS, "--model helpful.quality"),
        (CHECKED, ""),
    ];
    for (reward, name) in kinds {
        let mut lab = Lab::new();
        let _server = lab.serve(reward, "");
        let mut old = lab.score(reward, "intended.jsonl");

        for (generation, folder) in [(2, "./second"), (3, "./third")] {
            let new = lab.score(&reward.replace("./base", folder), "intended.jsonl");
            assert_ne!(new, old);
            let changes = format!("helpful changes with generation {generation}");

            lab.step(&format!("load {folder} {name}"), 0, &changes, &old);
            lab.step(&format!("verify {generation} intended.jsonl --tolerance 0 {name}"), 0, "", &old);
            lab.step(&format!("verify {generation} rows.jsonl {name}"), 1, "exceeds the tolerance", &old);
            lab.step(&format!("compare {generation} --input rows.jsonl {name}"), 0, "of 1 pair", &old);
            lab.step(&format!("promote {generation} {name}"), 0, &changes, &new);
            lab.step(&format!("rollback {name}"), 0, "is served again", &old);
            lab.step(&format!("promote {generation} {name}"), 0, &changes, &new);
            old = new;
        }
    }
}

#[test]
fn a_reward_that_a_generation_does_not_reach_is_named() {
    let mut lab = Lab::new();
    let _server = lab.serve(ADAPTER, "--system-message join");
    let scores = lab.score(ADAPTER, "intended.jsonl");
    lab.step("load --adapter ./stronger", 0, "helpful does not change", &scores);
    lab.step("verify 2 rows.jsonl", 1, "exceeds the tolerance", &scores);
    lab.step("promote 2", 0, "helpful does not change", &scores);

    let reward = "model = './other'\nchecks.second.model = './base'";
    let _server = lab.serve(reward, "");
    let scores = lab.score(reward, "intended.jsonl");
    lab.step("load ./second --promote --model helpful.second", 0, "helpful does not change", &scores);
}

#[test]
fn an_adapter_goes_on_its_own_base_or_is_refused() {
    let mut lab = Lab::new();
    let _server = lab.serve(MODEL, "");
    let promoted = lab.score(&MODEL.replace("./base", "./second"), "intended.jsonl");
    lab.step("load ./second --promote", 0, "", &promoted);

    let unknown = ModelFolder::adapter("gemma2-lora", Path::new("/gone/base"));
    lab.step(&format!("load --promote --adapter {}", unknown.path_str()), 2, "nothing is loaded", &promoted);

    for base in ["./second", "./base"] {
        let adapter = ModelFolder::adapter("gemma2-lora", &lab.work.path(base));
        let scores =
            lab.score(&ADAPTER.replace("./base", base).replace("./lora", adapter.path_str()), "intended.jsonl");
        lab.step(&format!("load --promote --adapter {}", adapter.path_str()), 0, "helpful changes", &scores);
    }
}

#[test]
fn a_verification_reads_each_format_and_never_passes_without_a_comparison() {
    let mut lab = Lab::new();
    let _server = lab.serve(MODEL, "");
    for file in ["scored.jsonl", "scored.csv", "scored.parquet"] {
        for (base, status) in [("./base", 0), ("./second", 1)] {
            lab.score(&MODEL.replace("./base", base), file);
            lab.work.check(&format!("models verify 1 {file}"), status, "greatest difference");
        }
    }

    lab.work.write("wrong.jsonl", &jsonl([json!({ "prompt": "p", "responses": ["a", "b"], "expected": [100, -100] })]));
    lab.work.check("models verify 1 wrong.jsonl", 1, "miss the known answers");
    lab.work.check("models verify 1 wrong.jsonl", 1, "the column `expected`");
    lab.work.write("sums.jsonl", &jsonl([json!({ "prompt": "12 - 4?", "responses": ["8", "9"], "expected": 8 })]));
    lab.work.check("models verify 1 sums.jsonl", 2, "the column `expected`");
    lab.work.write("null.jsonl", &jsonl([json!({ "prompt": "p", "response": "a", "expected": null })]));
    lab.work.check("models verify 1 null.jsonl", 1, "its expected score is null");
    lab.work.check("models verify 1 rows.jsonl", 2, "nothing to compare");
    lab.work.check("models verify 7 scored.jsonl", 2, "is not loaded");
}

#[test]
fn equal_fallbacks_agree_in_a_verification_and_are_no_known_answers() {
    for (reward, missing, name) in
        [(MODEL, "-50", "helpful"), (MODEL, "'lowest'", "helpful"), (PARTS, "-50", "helpful.quality")]
    {
        let mut lab = Lab::new();
        lab.work.write("rows.jsonl", &jsonl([json!({ "prompt": "12 - 4?", "responses": ["8", ""], "right": [1, 0] })]));
        let reward = format!("missing = {missing}\n{reward}");
        lab.score(&reward, "known.jsonl");
        let _server = lab.serve(&reward, "--known-answers known.jsonl");

        for file in ["scored.jsonl", "scored.csv", "scored.parquet"] {
            lab.score(&reward, file);
            lab.work.run(&format!("models verify 1 {file} --model {name}"));
        }
    }
}

#[test]
fn a_part_is_verified_by_its_own_score_where_another_part_has_failed() {
    let mut lab = Lab::new();
    let reward = "missing = -50\n[parts]\na.model = './base'\nb = { model = './second', max_length = 40 }";
    lab.work.write("rows.jsonl", &jsonl([json!({ "prompt": "p", "responses": ["8", "wait ".repeat(35)] })]));
    let _server = lab.serve(reward, "");
    lab.work.check("score --input rows.jsonl --with-input --output scored.jsonl", 1, "too_long");

    for part in ["a", "b"] {
        lab.work.run(&format!("models verify 1 scored.jsonl --model helpful.{part}"));
    }
}

#[test]
fn a_verification_compares_the_fallbacks_of_a_file_without_their_scores() {
    let mut lab = Lab::new();
    let reward = format!("missing = -50\nmax_length = 100\n{MODEL}");
    let _server = lab.serve(&reward, "");
    lab.score(&reward, "scored.jsonl");
    let scored = lab.work.rows("scored.jsonl").remove(0);
    let responses = ["", &"wait ".repeat(200)];
    let unscored = |reward: i32| json!({ "prompt": "p", "responses": responses, "scores": [null, null], "substitutes": [reward, reward] });

    for (rows, status, text) in [
        (vec![scored.clone(), unscored(-50)], 0, ""),
        (vec![scored, unscored(-5)], 1, "differs by 45"),
        (vec![unscored(-50)], 1, "no conversation to compare"),
    ] {
        lab.work.write("old.jsonl", &jsonl(rows));
        lab.work.check("models verify 1 old.jsonl", status, text);
    }
}

#[test]
fn an_unchanged_file_leaves_a_served_adapter_on_its_base() {
    let mut lab = Lab::new();
    let _server = lab.serve(MODEL, "");
    let adapter = ModelFolder::adapter("gemma2-lora", &lab.work.path("named"));
    lab.work.write("weights.toml", &format!("helpful.adapter = '{}'", adapter.path_str()));

    // the named base is absent, so the adapter goes on that of the settings, as every adapter did in 0.7.0
    lab.work.run("models apply weights.toml");
    let scores = lab.results("", "served.jsonl")["scores"].take();
    symlink(lab.work.path("second"), lab.work.path("named")).unwrap();
    lab.step("apply weights.toml", 0, "generation 2 is already served", &scores);
}

#[test]
fn known_answers_can_be_the_scores_of_each_kind_of_reward_file() {
    let mut lab = Lab::new();
    for reward in [MODEL, ADAPTER, PARTS, TWO_MODELS, ONE_BASE, CHECKED] {
        lab.score(reward, "known.jsonl");
        drop(lab.serve(reward, "--known-answers known.jsonl"));

        let (right, wrong) = if reward == ONE_BASE { ("./lora", "./stronger") } else { ("./base", "./second") };
        lab.score(&reward.replace(right, wrong), "known.jsonl");
        let flags = "--known-answers known.jsonl --port 0 --http none --threads 1 --prefix-cache 16MiB";
        lab.work.check(&format!("up --reward helpful.toml {flags}"), 2, "known.jsonl (response 1 of line 1: ");
    }
}

#[test]
fn two_names_of_the_same_weights_cannot_ask_for_different_ones() {
    let mut lab = Lab::new();
    let _server = lab.serve(MODEL, "");
    lab.work.write("weights.toml", "helpful.source = './second'\nbase.source = './third'");
    let (status, printed) = lab.work.output("models apply weights.toml");
    assert!(status != Some(0) && printed.contains("base and helpful share the weights"), "{printed}");

    lab.work.write("weights.toml", "helpful.source = './second'");
    let scores = lab.score(&MODEL.replace("./base", "./second"), "intended.jsonl");
    lab.step("apply weights.toml", 0, "generation 2 is served now", &scores);
}

#[test]
fn a_refused_load_is_audited_whichever_question_it_begins_with() {
    let mut lab = Lab::new();
    let key = lab.work.run("keys create --file keys.toml --tenant team");
    let key = key.lines().next().unwrap();
    lab.work.write("gateway.toml", "[keys]\nfile = 'keys.toml'\naudit = 'audit.jsonl'");
    lab.work.write("weights.toml", "helpful.source = './second'");
    let server = lab.serve(MODEL, "--config gateway.toml");

    let commands = [
        ("load ./second", "load"),
        ("load ./second --replace", "load"),
        ("load --adapter ./lora --expect 1", "load"),
        ("apply weights.toml", "load"),
        ("promote 1 --expect 1", "promote"),
        ("wake", "wake"),
    ];
    for (command, _) in commands {
        let (status, printed) = lab.work.output(&format!("models {command} --api-key {key}"));
        assert!(status != Some(0) && printed.contains("may not manage models"), "{command}: {printed}");
    }
    server.terminate();
    let refused = Vec::from_iter(lab.work.rows("audit.jsonl").iter().map(|line| line["refused"].clone()));
    assert_eq!(refused, commands.map(|(_, action)| action));
}

#[test]
fn a_comparison_names_its_reward_and_advises_one_of_several() {
    let mut lab = Lab::new();
    lab.work.write("strict.toml", &format!("{MODEL}\nreasoning = 'drop'"));
    lab.work.write("plain.jsonl", &jsonl([json!({ "prompt": "12 - 4?", "responses": ["It is 8.", "Sixteen"] })]));

    for (flags, scoring) in
        [("", "scoring with the reward helpful"), ("--reward strict.toml", "scoring with the model base")]
    {
        let _server = lab.serve(MODEL, flags);
        lab.work.run("models load ./second");
        for command in ["models compare 2 --input plain.jsonl", "models verify 2 plain.jsonl --tolerance 99"] {
            let printed = lab.work.check(command, 0, scoring);
            assert_eq!(printed.contains("pass --model with one of helpful, strict"), !flags.is_empty(), "{printed}");
            let named = lab.work.check(&format!("{command} --model helpful"), 0, "scoring with the reward helpful");
            assert!(!named.contains("--model"), "{named}");
        }
    }
}

#[test]
fn a_promotion_without_etcd_says_that_a_restart_undoes_it() {
    let mut lab = Lab::new();
    let _server = lab.serve(MODEL, "");
    lab.work.check("models load ./second --promote", 0, "a restart undoes the promotion");
    assert!(!lab.work.run("models rollback").contains("restart"));
}

#[test]
fn a_loaded_generation_is_scored_and_recorded_as_after_its_promotion() {
    for reward in [MODEL, ADAPTER, PARTS, ONE_BASE, CHECKED] {
        let mut lab = Lab::new();
        let _server = lab.serve(reward, "");
        lab.work.run("models load ./second");
        let record = |flags: &str| {
            let scores = lab.results(flags, "out.jsonl")["scores"].take();
            let manifest = lab.work.manifest("out.jsonl");
            assert!(manifest["fingerprint"].is_string() && manifest["reward"].is_object(), "{manifest}");
            json!([scores, manifest["fingerprint"], manifest["reward"]])
        };

        let served = record("");
        let loaded = record("--generation 2");
        assert!((0..3).all(|field| loaded[field] != served[field]), "{loaded} {served}");
        assert_eq!(record("--generation 1"), served, "{reward}");

        lab.work.run("models promote 2");
        assert_eq!(record(""), loaded, "{reward}");
        assert_eq!(record("--generation 1"), served, "{reward}");
    }
}

#[test]
fn a_loaded_generation_of_a_judge_has_the_digest_of_its_promotion() {
    let mut work = Workdir::with_plain_pairs();
    let retrained = ModelFolder::copy_golden("language-model").flip_unsampled_bit();
    let server = work.serve("--model judge --judge pairwise");
    work.url = Some(server.url());
    work.run(&format!("models load {}", retrained.path_str()));
    let record = |flags: &str| {
        // the random model may give no verdict
        let (status, log) = work.output(&format!("score --input rows.jsonl --output out.jsonl {flags}"));
        assert!(matches!(status, Some(0 | 1)), "{log}");
        let manifest = work.manifest("out.jsonl");
        json!([manifest["fingerprint"], manifest["reward"]])
    };

    let loaded = record("--generation 2");
    assert_ne!(loaded, record(""));
    work.run("models promote 2");
    assert_eq!(loaded, record(""));
}

#[test]
fn reports_name_a_loaded_generation_and_no_job_continues_with_another() {
    let mut lab = Lab::new();
    let _server = lab.serve(MODEL, "");
    let work = &lab.work;
    work.write("pairs.jsonl", &jsonl([json!({ "prompt": "12 - 4?", "chosen": "It is 8.", "rejected": "Sixteen" })]));
    work.check("eval pairs pairs.jsonl --generation 2", 2, "generation 2 of base is not loaded");
    work.check("score ./base --threads 1 --input rows.jsonl --generation 2", 2, "--endpoint");
    work.run("models load ./second");

    work.run("score --input rows.jsonl --generation 2 --output out.jsonl");
    fs::rename(work.path(".out.jsonl.done"), work.path("out.jsonl.run")).unwrap();
    work.check("score --input rows.jsonl --output out.jsonl", 2, "fingerprint");
    work.run("score --input rows.jsonl --generation 2 --output out.jsonl");

    for (benchmark, input) in [("pairs", "pairs.jsonl"), ("samples", "rows.jsonl --label right")] {
        work.check(
            &format!("eval {benchmark} {input} --generation 2 --output {benchmark}"),
            0,
            "helpful (generation 2)",
        );
    }
    work.check("eval pairs pairs.jsonl --output pairs", 2, "choose another --output");

    let digest = work.manifest("out.jsonl")["reward"]["digest"].take();
    for report in ["pairs/report.html", "samples/report.html"] {
        assert!(fs::read_to_string(work.path(report)).unwrap().contains(digest.as_str().unwrap()), "{report}");
    }
}
