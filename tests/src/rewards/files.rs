//! Tests reward files: their names, their shared replicas, and their mistakes.

use serde_json::{Value, json};
use tests::golden;

use crate::support::adapters::adapter;
use crate::support::folder::ModelFolder;
use crate::support::http::post;
use crate::support::workdir::Workdir;

fn pair() -> Value {
    json!({ "prompt": "What is 12 - 4? ".repeat(9), "chosen": "8", "rejected": "9" })
}

#[test]
fn a_mistake_ends_every_command_with_its_file_and_line() {
    let work = Workdir::with_rows([pair()]);
    for (text, error) in [
        ("model = 'model'\n\ntruncate = 'left'", "3: truncate: unknown field `truncate`, expected one of `model`"),
        ("model = 'model'\nreasoning = 'no'", "2: reasoning: unknown variant `no`, expected `keep` or `drop`"),
        ("model = 'model'\nmissing = nan", "2: missing: expected raise, lowest or a finite number"),
        ("truncation = 'left'", "1: model: it is missing"),
        ("# ours\nmodel = 'nowhere'", "2: model: "),
        ("model = 'model'\nadapter = './nowhere'", "2: adapter: "),
        ("model = 'judge'\njudge = 'nowhere.toml'", "2: judge: "),
        ("model = 'model'\nnormalize = true", "2: normalize: the model's config.json has no mean and std"),
        ("model = 'model'\nmax_length = 9999999", "2: max_length: expected 1 to"),
        ("model = 'model'\nrubric_lines = 'text'", "2: rubric_lines: only a judge reads rubrics"),
        ("model = 'model'\nunread = 'refuse'", "2: unread: the reward r sets it to refuse, so it cannot be warn"),
    ] {
        work.write("r.toml", text);
        for command in ["up --port 0", "score --input rows.jsonl", "inspect"] {
            work.check(&format!("{command} --reward r.toml --unread warn"), 2, &format!("error: r.toml:{error}"));
        }
    }

    work.write("r.toml", "model = 'judge'");
    work.write("j.toml", "model = 'judge'\njudge = 'default'");
    work.check("up --reward r.toml --reward j.toml", 2, "r.toml:1: model: judge is served as a judge");
    work.check("up model --name judge --reward r.toml", 2, "the name judge is already in use for other weights");
    work.check("up --reward j.toml --reward j.toml", 2, "j.toml: the name j is already in use");
    work.check("score --reward j.toml --input rows.jsonl --output j.toml", 2, "would be overwritten");
}

#[test]
fn rewards_of_one_model_share_its_replica_and_score_alike_in_every_command() {
    let mut work = Workdir::with_rows([pair()]);
    let model = format!("\u{feff}model = {:?}\r\ntruncation = 'left'\r\nmax_length = 24\r\n", golden("qwen3"));
    work.write("short.toml", &model);
    work.write("tuned.toml", &format!("{model}adapter = {:?}", adapter("qwen3-lora")));
    let server = work.serve("--reward short.toml --reward tuned.toml");
    work.url = Some(server.url());

    let status: Value = serde_json::from_str(&work.run("status --json")).unwrap();
    assert_eq!(status["replicas"].as_array().unwrap().len(), 1);
    work.check("score --input rows.jsonl", 2, "name one of qwen3, short, tuned");

    let [short, tuned] = ["short", "tuned"].map(|name| {
        let served = work.run(&format!("score --input rows.jsonl --model {name}"));
        assert_eq!(work.run(&format!("score --input rows.jsonl --reward {name}.toml")), served);

        // the second run continues the first, which needs the same digest
        work.run(&format!("eval pairs rows.jsonl --output {name}-results --reward {name}.toml"));
        work.run(&format!("eval pairs rows.jsonl --output {name}-results --model {name}"));
        let digest = &work.rows(&format!("{name}-results/scores.jsonl"))[0]["reward"]["digest"];
        work.check(&format!("inspect --reward {name}.toml"), 0, digest.as_str().unwrap());
        assert!(server.get("/metrics").1.contains(&format!("model=\"{name}\",digest={digest}}} 1")));
        served
    });
    assert_ne!(short, tuned);
}

#[test]
fn the_only_reward_answers_unnamed_calls_and_its_substitute_covers_no_outage() {
    let work = Workdir::with_rows([]);
    work.write(
        "model.toml",
        "model = 'model'\nmax_length = 99\nmissing = -50\nstrict_special_tokens = true\npolicy_format = 'literal'",
    );
    let server = work.serve("--reward model.toml");
    let call = |query: &str, response: &str| {
        post(&server.endpoint, &format!("/slime/reward?{query}"), &json!({ "prompt": "a", "response": response }))
    };

    assert_eq!(call("", &"long ".repeat(200)), (200, json!(-50.0)));
    for option in ["missing=0", "strict_special_tokens=false", "policy_format=auto"] {
        let (status, error) = call(option, "b");
        let name = option.split_once('=').unwrap().0;
        assert!(status == 400 && error.to_string().contains(&format!("{name}: the reward model sets it")), "{error}");
    }

    assert_eq!(post(&server.endpoint, "/sleep", &json!({})).0, 200);
    assert_eq!(call("timeout=1", "b").0, 503);
}

#[test]
fn a_call_must_choose_between_a_model_and_its_reward() {
    let work = Workdir::with_rows([]);
    work.write("plain.toml", "model = 'model'\nreasoning = 'drop'");
    let server = work.serve("model --reward plain.toml");

    let (status, error) = post(&server.endpoint, "/slime/reward", &json!({ "prompt": "a", "response": "b" }));
    assert!(status != 200 && error.to_string().contains("model, plain"), "{error}");
}

#[test]
fn an_evaluation_adds_no_limits_to_a_reward() {
    let work = Workdir::with_rows([pair()]);
    work.write("plain.toml", "model = 'model'");
    work.run("eval pairs rows.jsonl --output results --reward plain.toml");

    let digest = &work.rows("results/scores.jsonl")[0]["reward"]["digest"];
    work.check("inspect --reward plain.toml", 0, digest.as_str().unwrap());
}

#[test]
fn a_substitute_does_not_depend_on_the_memory_of_replicas() {
    let work = Workdir::with_rows([]);
    work.write("plain.toml", "model = 'model'\nmissing = -5");
    let server = work.serve("--reward plain.toml --max-batch-tokens 64 --prefix-cache 0");

    let (status, error) =
        post(&server.endpoint, "/slime/reward", &json!({ "prompt": "a", "response": "4 ".repeat(60) }));
    assert!(status != 200 && error.to_string().contains("the most that a replica holds"), "{error}");
}

#[test]
fn rewards_that_differ_in_their_label_share_a_server() {
    let work = Workdir::with_rows([pair()]);
    let labels = ["bad", "fair", "good"];
    let model = ModelFolder::copy_golden("encoders/bert")
        .set("config.json", &json!({"id2label": {"0": "bad", "1": "fair", "2": "good"}, "score_label": "fair"}));
    for label in labels {
        work.write(
            &format!("{label}.toml"),
            &format!("model = {:?}\nscore_label = '{label}'\nencoder_input = 'pair'", model.path()),
        );
    }
    work.write(
        "mix.toml",
        &format!("[parts.a]\nmodel = {:?}\nscore_label = 'fair'\nencoder_input = 'pair'", model.path()),
    );
    let scores = |source: String| {
        let printed = work.run(&format!("score {source} --input rows.jsonl"));
        let line = printed.lines().find_map(|line| serde_json::from_str::<Value>(line).ok());
        line.unwrap()["scores"].clone()
    };
    let expected = labels.map(|label| scores(format!("--reward {label}.toml")));
    assert_ne!(expected[0], expected[2]);

    for files in ["bad fair good", "mix good bad fair"] {
        let server = work.serve(&String::from_iter(files.split(' ').map(|name| format!(" --reward {name}.toml"))));
        assert_eq!(labels.map(|label| scores(format!("--endpoint {} --model {label}", server.url()))), expected);
    }
}
