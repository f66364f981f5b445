//! Tests rollouts as trainers write them: tools and other variables of the template, system messages that the template
//! refuses, and reasoning. Each must get the score of the plain conversation that it stands for, on every way in.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;
use tests::golden;

use crate::support::assay::{CommandOutput, assay, jsonl, score};
use crate::support::up::UpServer;

/// A checkpoint whose template refuses system messages.
const MODEL: &str = "gemma2-v5";
const TOOL_TEMPLATE: &str = "additional_chat_templates/tool_use.jinja";
const BOTH_FLAGS: [&str; 4] = ["--system-message", "join", "--reasoning", "drop"];

/// Returns a copy of the model with a template for tools, which puts their names before the question.
fn model_with_tools() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for file in fs::read_dir(golden(MODEL)).unwrap().map(Result::unwrap).filter(|file| file.path().is_file()) {
        fs::copy(file.path(), folder.path().join(file.file_name())).unwrap();
    }

    let template = fs::read_to_string(folder.path().join("chat_template.jinja")).unwrap();
    let start = "{% if messages[0].role == 'user' %}{% set messages = \
        [{'role': 'user', 'content': (tools[0].name or tools[0].function.name) + separator | default(': ') \
        + messages[0].content}] + messages[1:] %}{% endif %}";
    fs::create_dir(folder.path().join("additional_chat_templates")).unwrap();
    fs::write(folder.path().join(TOOL_TEMPLATE), format!("{start}{template}")).unwrap();
    folder
}

/// Returns a pair with tools, a system message and reasoning.
fn rollout(number: usize) -> Value {
    json!({
        "prompt": [{"role": "system", "content": "Be brief."}, {"role": "user", "content": format!("{number} + 2?")}],
        "chosen": format!("<think>easy</think>\n\n{}", number + 2),
        "rejected": "<think>hard</think>no idea",
        "tools": [{"name": "add"}],
        "chat_template_kwargs": {"separator": ": "},
    })
}

/// Returns the pair that the model reads of a rollout with [`BOTH_FLAGS`].
fn plain(number: usize) -> Value {
    let prompt = format!("add: Be brief.\n\n{number} + 2?");
    json!({"prompt": prompt, "chosen": (number + 2).to_string(), "rejected": "no idea"})
}

/// Returns the whole response, with its headers.
fn post(server: &UpServer, path: &str, body: &Value) -> String {
    let address = server.endpoint.trim_start_matches("http://");
    let body = body.to_string();
    let headers = format!("host: {address}\r\ncontent-type: application/json\r\ncontent-length: {}", body.len());

    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "POST {path} HTTP/1.1\r\n{headers}\r\nconnection: close\r\n\r\n{body}").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[track_caller]
fn score_at(response: &str, pointer: &str) -> f32 {
    let body: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    body.pointer(pointer).and_then(Value::as_f64).expect(response) as f32
}

/// Runs a command line. Words that start with `@` are names in `folder`.
fn run(folder: &Path, line: &str, flags: &[&str]) -> CommandOutput {
    let words: Vec<_> = line.split(' ').map(|word| word.replace('@', &format!("{}/", folder.display()))).collect();
    assay(&words.iter().map(String::as_str).chain(flags.iter().copied()).collect::<Vec<_>>(), b"")
}

#[test]
fn files_rest_and_dialects_score_a_rollout_like_its_plain_form() {
    let model = model_with_tools();
    let expected = score(model.path(), &[], jsonl([plain(1)])).all_scores();
    assert_eq!(score(model.path(), &BOTH_FLAGS, jsonl([rollout(1)])).all_scores(), expected);
    let refused = score(model.path(), &[], jsonl([rollout(1)])).call.stderr;
    assert!(refused.contains("System role not supported; set system_message (--system-message)"), "{refused}");

    let server = UpServer::start(model.path(), &[]);
    let options = json!({"system_message": "join", "reasoning": "drop"});
    let response = post(&server, "/assay/v1/score", &json!({"items": [rollout(1)], "options": options}));
    assert_eq!(score_at(&response, "/items/0/results/1/score"), expected[1]);

    // the cache has this conversation with other tools
    let mut other = rollout(1);
    other["tools"][0]["name"] = "subtract".into();
    let response = post(&server, "/assay/v1/score", &json!({"items": [other], "options": options}));
    assert_ne!(score_at(&response, "/items/0/results/1/score"), expected[1]);

    let row = rollout(1);
    let messages = json!([row["prompt"][0], row["prompt"][1], {"role": "assistant", "content": row["chosen"]}]);
    let chat =
        json!({"messages": messages, "tools": row["tools"], "chat_template_kwargs": row["chat_template_kwargs"]});
    for (path, pointer) in
        [("/classify", "/data/0/probs/0"), ("/v1/chat/completions", "/choices/0/logprobs/content/0/logprob")]
    {
        let response = post(&server, &format!("{path}?system_message=join&reasoning=drop"), &chat);
        assert_eq!(score_at(&response, pointer), expected[0], "{path}");
    }

    let params = json!({"input": "1 + 2?", "tools": [{"type": "function", "name": "add"}]});
    let verify =
        json!({"responses_create_params": params, "response": {"output": [{"role": "assistant", "content": "3"}]}});
    let like_it = json!({"items": [{"prompt": "add: 1 + 2?", "response": "3"}]});
    let expected = score_at(&post(&server, "/assay/v1/score", &like_it), "/items/0/results/0/score");
    assert_eq!(score_at(&post(&server, "/nemo-gym/verify", &verify), "/reward"), expected);

    let text_with_tools = post(&server, "/classify", &json!({"input": "a", "tools": row["tools"]}));
    assert!(text_with_tools.contains("need messages"), "{text_with_tools}");
}

#[test]
fn texts_of_a_policy_are_rendered_again_or_get_a_warning() {
    let server = UpServer::start(&golden(MODEL), &[]);
    let turns = "<|im_start|>system\nBe brief.<|im_end|>\n<|im_start|>user\n2 + 2?<|im_end|>\n";
    let query = json!({"query": [format!("{turns}<|im_start|>assistant\n<think>a</think>4<|im_start|>5")]});
    let plain = json!({"items": [{"prompt": "2 + 2?", "response": "4<|im_start|>5"}]});

    let expected = score_at(&post(&server, "/assay/v1/score", &plain), "/items/0/results/0/score");
    let response = post(&server, "/get_reward?template=own&system_message=drop&reasoning=drop", &query);
    assert_eq!(score_at(&response, "/rewards/0"), expected);
    assert!(post(&server, "/get_reward?template=own", &query).contains("set system_message"));
    assert!(
        post(&server, "/get_reward?template=given&reasoning=drop", &query)
            .contains("cannot be dropped from a rendered text")
    );

    let warns = |path, body: &Value| post(&server, path, body).contains("x-assay-warning: a text starts with <");
    let text = json!({"input": query["query"]});
    assert!(warns("/classify", &text));
    assert!(!warns("/classify?template=given", &text));
    assert!(!warns("/classify", &json!({"input": "<bos><start_of_turn>user\na"})));
}

#[test]
fn defaults_of_a_gateway_apply_and_are_stored_with_the_scores() {
    let model = model_with_tools();
    let folder = model.path();
    fs::write(folder.join("up.toml"), "[messages]\nsystem_message = \"join\"\n").unwrap();
    fs::write(folder.join("rollouts"), jsonl([rollout(1)])).unwrap();
    let config = folder.join("up.toml");
    let server = UpServer::start(folder, &["--config", config.to_str().unwrap(), "--reasoning", "drop"]);

    let expected = score(folder, &[], jsonl([plain(1)])).all_scores();
    let response = post(&server, "/assay/v1/score", &json!({"items": [rollout(1)]}));
    assert_eq!(score_at(&response, "/items/0/results/0/score"), expected[0]);
    let response =
        post(&server, "/assay/v1/score", &json!({"items": [rollout(1)], "options": {"system_message": "refuse"}}));
    assert!(response.contains("System role not supported"), "{response}");

    let eval = format!("eval pairs @rollouts --output @eval --endpoint {}", server.endpoint);
    let first = run(folder, &eval, &["--reasoning", "keep"]);
    assert_eq!(first.status, Some(0), "{}", first.stderr);
    assert_eq!(run(folder, &eval, &["--system-message", "join", "--reasoning", "keep"]).status, Some(0));

    let changed = run(folder, &eval, &[]);
    assert!(changed.status == Some(2) && changed.stderr.contains("reasoning"), "{}", changed.stderr);
}

#[test]
fn inspect_eval_fit_and_train_read_a_rollout_like_its_plain_form() {
    let model = model_with_tools();
    let folder = model.path();
    fs::write(folder.join("rollouts"), jsonl((0..12).map(rollout))).unwrap();
    fs::write(folder.join("plain"), jsonl((0..12).map(plain))).unwrap();

    // each command, and the file with its numbers
    for (command, file) in [
        ("inspect --input @DATA", ""),
        ("eval pairs @DATA --output @eval-DATA", "eval-DATA/scores.jsonl"),
        ("fit --pairs @DATA --output @fit-DATA", "fit-DATA/features.jsonl"),
        ("train --full --layers 1 --pairs @DATA --output @train-DATA", "train-DATA/held-out.jsonl"),
    ] {
        let result = |data: &str, flags: &[&str]| {
            let call = run(folder, &format!("{} --model @", command.replace("DATA", data)), flags);
            assert_eq!(call.status, Some(0), "{command}: {}", call.stderr);

            let path = folder.join(file.replace("DATA", data));
            let text = if file.is_empty() { call.stdout } else { fs::read_to_string(path).unwrap() };
            // the line that describes an evaluation has the digest of its data, which differs
            let lines = text.lines().filter(|line| !line.starts_with(r#"{"benchmark":"#));
            lines.map(|line| line.replace(data, "DATA")).collect::<Vec<_>>()
        };
        assert_eq!(result("rollouts", &BOTH_FLAGS), result("plain", &[]), "{command}");
    }

    for command in ["fit", "train"] {
        assert!(folder.join(format!("{command}-plain/{TOOL_TEMPLATE}")).is_file());
        let report = |data| fs::read_to_string(folder.join(format!("{command}-{data}/{command}.json"))).unwrap();
        assert!(report("rollouts").contains("system_message") && !report("plain").contains("system_message: "));
    }
}

#[test]
fn curate_scores_and_writes_pairs_with_their_tools() {
    let model = model_with_tools();
    let folder = model.path();
    let with_tool = |name: &str, chosen: &str, rejected: &str| json!({"prompt": "1 + 2?", "chosen": chosen, "rejected": rejected, "tools": [{"name": name}]});
    // the model prefers one order of the responses for each tool
    let rows = ["add", "subtract"].map(|name| [with_tool(name, "3", "4"), with_tool(name, "4", "3")]).concat();
    fs::write(folder.join("rows.jsonl"), jsonl(rows.clone())).unwrap();
    let recipe = "sources = [{name = 'a', form = 'pairs', files = ['rows.jsonl']}]\n\
        steps = [{deduplicate = 'pair'}, {prefer.scores = 'scores.jsonl'}]";
    fs::write(folder.join("recipe.toml"), recipe).unwrap();

    let call = run(folder, "curate @recipe.toml --data @ --output @curated --model @", &[]);
    assert_eq!(call.status, Some(0), "{}", call.stderr);

    let column = |file: &str, name: &str| -> Vec<Value> {
        let text = fs::read_to_string(folder.join(file)).unwrap();
        text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()[name].take()).collect()
    };
    let expected = score(folder, &[], jsonl(rows.clone())).lines;
    assert_eq!(
        column("scores.jsonl", "scores"),
        expected.iter().map(|line| line["scores"].clone()).collect::<Vec<_>>()
    );
    assert_eq!(column("curated/pairs.jsonl", "tools"), [rows[0]["tools"].clone(), rows[2]["tools"].clone()]);

    let export =
        |trainer| run(folder, "recipe export --model @ --pairs @curated/pairs.jsonl --output @export", &[trainer]);
    assert_eq!(export("trl").status, Some(0));
    assert_eq!(column("export/data/train.jsonl", "tools"), [r#"[{"name":"add"}]"#, r#"[{"name":"subtract"}]"#]);
    let refused = export("openrlhf");
    assert!(refused.status == Some(2) && refused.stderr.contains("tools cannot be passed"), "{}", refused.stderr);
}

#[test]
fn the_fingerprint_covers_the_template_for_tools_and_names_the_one_without_it_as_earlier() {
    let model = model_with_tools();
    let changed = model_with_tools();
    fs::write(changed.path().join(TOOL_TEMPLATE), "{{ tools }}{{ messages }}").unwrap();
    let open = |folder: &Path| {
        let spec = assembly::ModelSpec { source: folder.display().to_string(), ..assembly::ModelSpec::default() };
        assembly::open(&spec, &checkpoint::HubOptions::default(), assembly::Purpose::Compute).unwrap()
    };
    let ranks = [model::Compute::default()];
    let fingerprints = |folder: &Path| open(folder).identity(&ranks, 1).unwrap().fingerprints;
    let released = open(&golden(MODEL)).sampled_identity(&ranks, 1).unwrap().replica;

    let without = fingerprints(&golden(MODEL)).model;
    let with = fingerprints(model.path());
    assert!(with.model != without && with.model != fingerprints(changed.path()).model);
    assert!(with.same_weights(&with.model).any(|earlier| earlier == released));

    // gateways render tools with the template of the served model
    let server = UpServer::start(model.path(), &[]);
    let load =
        |version: &Path| assay(&["models", "load", version.to_str().unwrap(), "--endpoint", &server.endpoint], b"");
    let refused = load(changed.path());
    assert!(refused.stderr.contains("tool_use.jinja is not that of the served model"), "{}", refused.stderr);

    let loaded = load(&golden(MODEL));
    assert_eq!(loaded.status, Some(0), "{}", loaded.stderr);
    let list = assay(&["models", "list", "--json", "--endpoint", &server.endpoint], b"").stdout;
    assert!(list.contains(&*with.model) && !list.contains(&*without), "{list}");
}
