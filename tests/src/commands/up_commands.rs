//! Tests the texts of `assay status`, `assay models` and other commands, as a new user of `assay up` meets them.

use std::io::Write as _;
use std::net::TcpStream;

use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{assay, command, score};
use crate::support::child_server::ChildServer;
use crate::support::folder::{ModelFolder, question};

/// Runs a command that finds its gateway in `ASSAY_URL`. Returns its exit status and all of its output.
fn run(url: &str, arguments: &[&str]) -> (Option<i32>, String) {
    let output = command(arguments).env("ASSAY_URL", url).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn start(flags: &[&str]) -> ChildServer {
    ChildServer::start(&[&["up", golden("qwen3").to_str().unwrap(), "--port", "0"], flags].concat())
}

#[test]
fn the_status_names_the_address_an_idle_rate_and_a_sleeping_model() {
    let server = start(&[]);
    let url = server.url();
    assert_eq!(assay(&["score", "--endpoint", &url], question().as_bytes()).status, Some(0));

    let (_, idle) = run(&url, &["status"]);
    assert!(idle.starts_with(&format!("gateway at {url}\n")), "{idle}");
    let cell = |line: usize| idle.lines().nth(line).unwrap().split_whitespace().nth(8).unwrap();
    assert_eq!([cell(2), cell(3)], ["TOKENS/S", "0"]);

    assert_eq!(run(&url, &["models", "sleep"]).0, Some(0));
    let (_, asleep) = run(&url, &["status"]);
    assert!(asleep.contains("qwen3 is asleep: calls wait until `assay models wake`"), "{asleep}");
    let json: Value = serde_json::from_str(&run(&url, &["status", "--json"]).1).unwrap();
    assert_eq!(json["asleep"], json!(["qwen3"]));
}

#[test]
fn a_mistyped_folder_leaves_no_generation() {
    let server = start(&[]);
    let url = server.url();

    let (status, error) = run(&url, &["models", "load", "/no/such/folder"]);
    assert!(status == Some(2) && error.contains("/no/such/folder") && error.contains("unloaded again"), "{error}");
    let listed: Value = serde_json::from_str(&run(&url, &["models", "list", "--json"]).1).unwrap();
    assert_eq!(listed["versions"].as_array().unwrap().len(), 1, "{listed}");
}

#[test]
fn all_models_are_listed_once() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("gateway.toml");
    let adapter = ModelFolder::adapter("qwen3-lora", &golden("qwen3"));
    let first = format!("[[models]]\nmodel = {:?}\nadapters = {{ tuned = {:?} }}\n", golden("qwen3"), adapter.path());
    std::fs::write(&file, format!("{first}[[models]]\nmodel = {:?}\n", golden("qwen2"))).unwrap();
    let server = ChildServer::start(&["up", "--config", file.to_str().unwrap(), "--port", "0"]);

    let (_, text) = run(&server.url(), &["models", "list"]);
    let headings: Vec<_> = text.lines().filter(|line| line.starts_with("model ")).collect();
    assert_eq!(headings, ["model qwen2", "model qwen3"], "{text}");
    let json: Value = serde_json::from_str(&run(&server.url(), &["models", "list", "--json"]).1).unwrap();
    assert_eq!(json[1]["model"], "qwen3");
}

#[test]
fn a_key_for_one_of_two_models_lists_that_one_and_its_refused_sleep_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let [config, keys] = ["gateway.toml", "keys.toml"].map(|name| folder.path().join(name).display().to_string());
    let models = ["qwen2", "qwen3"].map(|name| format!("[[models]]\nmodel = {:?}\n", golden(name)));
    std::fs::write(&config, models.concat()).unwrap();
    let create = ["keys", "create", "--file", &keys, "--tenant", "lab", "--manages-models", "--models", "qwen2"];
    let key = assay(&create, b"").stdout.trim().to_owned();
    let server = ChildServer::start(&["up", "--config", &config, "--keys", &keys, "--port", "0"]);
    let url = server.url();

    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
    let headers = format!("host: localhost\r\nauthorization: Bearer {key}\r\ncontent-length: 0\r\nconnection: close");
    write!(stream, "POST /sleep HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
    let response = std::io::read_to_string(stream).unwrap();
    assert!(response.starts_with("HTTP/1.1 403") && response.contains("qwen3"), "{response}");

    let (status, text) = run(&url, &["models", "list", "--api-key", &key]);
    let headings: Vec<_> = text.lines().filter(|line| line.starts_with("model ")).collect();
    assert_eq!((status, headings), (Some(0), vec!["model qwen2"]), "{text}");
}

#[test]
fn names_cannot_control_the_terminal() {
    let server = start(&["--name", "a\x1b[2J\rb"]);
    let url = server.url();

    for arguments in [&["status"][..], &["models", "list"], &["score", "--endpoint", &url, "--model", "other"]] {
        let (_, text) = run(&url, arguments);
        assert!(!text.contains(['\x1b', '\r']) && text.contains(r"a\u001b[2J\u000db"), "{text:?}");
    }
}

#[test]
fn the_tokenizer_warning_is_only_for_heads_that_others_have_trained() {
    let warns = |folder: &ModelFolder, flags: &[&str]| {
        let call = score(folder.path(), flags, question()).call;
        assert_eq!(call.status, Some(0), "{}", call.stderr);
        call.stderr.contains("GPT2Tokenizer")
    };
    let as_smollm2 = |folder: ModelFolder| {
        folder
            .set("config.json", &json!({ "transformers_version": "4.42.3" }))
            .set("tokenizer_config.json", &json!({ "tokenizer_class": "GPT2Tokenizer" }))
    };

    let reward_model = as_smollm2(ModelFolder::copy_golden(tests::EOS_PAD));
    assert!(warns(&reward_model, &[]));
    assert!(!warns(&reward_model.write("train.json", "{}"), &[]));
    let language_model = as_smollm2(ModelFolder::language_model(tests::EOS_PAD, "LlamaForCausalLM"));
    assert!(!warns(&language_model, &["--output-kind", "features"]));
}
