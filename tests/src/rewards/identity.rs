//! Tests that a reward's digest changes with everything that changes a score, and that runs compare it.

use serde_json::{Value, json};

use super::entrances::{command_rewards, model, options, rows, to_toml};
use crate::support::folder::{ModelFolder, WEIGHTS};
use crate::support::http::post;
use crate::support::up::get;
use crate::support::workdir::Workdir;

/// The rewards that were tried, which must all differ in their scores and in their digests.
struct Trials {
    work: Workdir,
    scores: Vec<Vec<Option<f32>>>,
    digests: Vec<Value>,
}

impl Trials {
    fn run(&self, model: &ModelFolder, lines: &str, flags: &str) -> (Vec<Option<f32>>, Value) {
        self.work.write("r.toml", &format!("model = {:?}\n{lines}", model.path_str()));
        let scores = command_rewards(&self.work, &format!("--reward r.toml {flags}"));
        (scores, self.work.manifest("scores.jsonl")["reward"]["digest"].take())
    }

    #[track_caller]
    fn check_new(&mut self, model: &ModelFolder, lines: &str, flags: &str) {
        let (scores, digest) = self.run(model, lines, flags);
        assert!(!self.scores.contains(&scores), "the case changes no score: {lines} {flags}");
        assert!(digest.is_string() && !self.digests.contains(&digest), "the digest misses: {lines} {flags}");
        self.scores.push(scores);
        self.digests.push(digest);
    }
}

fn other_weights() -> ModelFolder {
    model().edit_tensors(WEIGHTS, |tensors| tensors.get_mut("score.weight").unwrap().data.rotate_left(8))
}

#[test]
fn the_digest_changes_with_each_input_that_changes_a_score() {
    let mut trials = Trials { work: Workdir::with_rows(rows()), scores: Vec::new(), digests: Vec::new() };
    let base = model();
    trials.check_new(&base, "", "");
    let alike =
        trials.run(&model(), "reasoning = 'keep'\nnormalize = false", "--tensor-parallel 2 --max-batch-tokens 64");
    assert_eq!(alike, (trials.scores[0].clone(), trials.digests[0].clone()), "paths and named defaults do not count");

    for options in options() {
        trials.check_new(&base, &to_toml(&options), "");
    }
    for flags in ["--dtype int16", "--truncate left --max-batch-tokens 64", "--truncate left --max-batch-tokens 80"] {
        trials.check_new(&base, "", flags);
    }
    trials.check_new(&other_weights(), "", "");
    trials.check_new(&model().set("config.json", &json!({ "mean": 3 })), "normalize = true", "");
    trials.check_new(&model().edit("tokenizer.json", |file| file["model"]["merges"] = json!([])), "", "");

    let language_model = ModelFolder::copy_golden("language-model");
    let mut adapter = ModelFolder::adapter("gemma2-lora", base.path());
    for number in [3, 5] {
        trials.work.write("t.jinja", &format!("{{% for m in messages %}}{number}{{{{ m.content }}}}{{% endfor %}}"));
        trials.check_new(&base, "chat_template = 't.jinja'", "");

        adapter = adapter.set("adapter_config.json", &json!({ "lora_alpha": number }));
        trials.check_new(&base, &format!("adapter = {:?}", adapter.path_str()), "");

        trials.work.write("j.toml", &format!("extends = 'default'\nmin_mass = 0\ncriteria = ['It is {number}.']"));
        trials.check_new(&language_model, "judge = 'j.toml'\nrubric_lines = 'text'", "");
    }
    trials.check_new(&language_model, "judge = 'j.toml'\nrubric_lines = 'criteria'", "");
    trials.check_new(&base, "chat_template = 't.jinja'\nbos = 'as-written'", "");
}

#[test]
fn finished_parts_and_select_compare_the_effective_length() {
    let work = Workdir::with_rows(vec![json!({ "prompt": "What is 12 - 4? ".repeat(30), "response": "8" }); 2]);
    let part = |index, flags: &str| {
        format!(
            "score model --input rows.jsonl --with-input --skip-finished --truncate left --part {index}/2 --output {index}.jsonl {flags}"
        )
    };
    work.run(&part(0, "--max-batch-tokens 128"));
    work.run(&part(1, "--max-batch-tokens 64"));
    work.check("select best 0.jsonl 1.jsonl --output best.jsonl", 2, "has max_length 64, but 0.jsonl has 128");
    work.check(&part(0, "--max-batch-tokens 64"), 0, "a different max_length: scoring it again");
    work.check(&part(0, "--max-length 64"), 0, "skipping it");

    let mut released = work.manifest("0.jsonl");
    released.as_object_mut().unwrap().remove("reward").unwrap();
    work.write(".0.jsonl.done", &released.to_string());
    work.check(&part(0, "--max-batch-tokens 64"), 0, "skipping it");
    work.run("select best 0.jsonl 1.jsonl --output best.jsonl");

    let whole = "score model --input rows.jsonl --output whole.jsonl --skip-finished";
    work.check(&format!("{whole} --max-batch-tokens 64 --prefix-cache 0B"), 1, "exceed");
    work.check(whole, 0, "which the replicas may hold now");
}

#[test]
fn check_names_gateways_that_disagree_and_the_digest_follows_a_promotion() {
    let [base, promoted] = [model(), other_weights()];
    let mut work = Workdir::with_rows([]);
    let write = |model: &ModelFolder| work.write("r.toml", &format!("model = {:?}", model.path_str()));
    write(&base);
    let [first, second] = ["", "--missing -50"].map(|flags| work.serve(&format!("--reward r.toml {flags}")));
    write(&promoted);

    let finding =
        format!("r: {} gives other rewards than {}: missing is -50 instead of raise", second.url(), first.url());
    work.check(&format!("check --endpoint {},{}", first.url(), second.url()), 1, &finding);

    let inspected: Value = serde_json::from_str(&work.run("inspect --reward r.toml --json")).unwrap();
    let is_served =
        || get(&first.endpoint, "/assay/v1/models", "localhost").1.contains(&inspected["reward"].to_string());
    assert!(!is_served());
    work.url = Some(first.url());
    work.run(&format!("models load {} --promote", promoted.path_str()));
    assert!(is_served());
    let (_, scored) = post(&first.endpoint, "/assay/v1/score", &json!({ "items": rows() }));
    assert_eq!(scored["items"][0]["results"][0]["fingerprint"], inspected["reward"]["inputs"]["fingerprint"]);
}

/// Lengths change scores, and follow from the size of a step and from the other parts.
#[test]
fn a_server_and_local_scoring_choose_the_same_lengths() {
    let work = Workdir::with_rows(rows());
    work.write("one.toml", "truncation = 'left'\nmodel = 'model'");
    work.write(
        "mix.toml",
        "truncation = 'left'\n[parts.a]\nmodel = 'model'\n[parts.b]\nmodel = 'other'\nmax_length = 200",
    );
    let server = work.serve("--reward one.toml --reward mix.toml --max-batch-tokens 64");

    for name in ["one", "mix"] {
        let local = format!("--reward {name}.toml --max-batch-tokens 64");
        let served = format!("--endpoint {} --model {name}", server.url());
        let [local, served] = [local, served]
            .map(|flags| (command_rewards(&work, &flags), work.manifest("scores.jsonl")["reward"].take()));
        assert_eq!(local, served);
        assert_eq!(work.rows("scores.jsonl")[3]["status"][0], "truncated");
    }
}
