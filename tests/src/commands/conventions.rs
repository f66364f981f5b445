//! Tests the conventions of all commands: `MODEL`, `ASSAY_URL` and `--column`, and the messages of common mistakes.

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::{Value, json};

use crate::support::assay::jsonl;
use crate::support::up::UpServer;
use crate::support::workdir::Workdir;

const STANDARD_NAMES: [&str; 3] = ["prompt", "chosen", "rejected"];

fn pairs(names: [&str; 3]) -> impl Iterator<Item = Value> {
    let [prompt, chosen, rejected] = names;
    (0..12).map(move |id| json!({prompt: format!("What is {id}?"), chosen: format!("It is {id}."), rejected: "No."}))
}

#[test]
fn the_model_is_an_argument_or_a_flag() {
    let folder = Workdir::with_rows(pairs(STANDARD_NAMES));
    for line in ["inspect MODEL --json", "inspect --input rows.jsonl MODEL", "plan --gpu h200 MODEL"] {
        assert_eq!(folder.run(&line.replace("MODEL", "model")), folder.run(&line.replace("MODEL", "--model model")));
    }
    folder.run("inspect -- model");

    for command in ["score", "inspect", "up", "gateway", "shard", "check gateway"] {
        folder.check(&format!("{command} model --model other"), 2, "also names the model");
    }
    folder.check("inspect", 2, "--model");
    folder.check("inspect rows.jsonl", 2, "use --input rows.jsonl");
    folder.check("inspect model rows.jsonl", 2, "use --input rows.jsonl");
}

#[test]
fn the_url_is_read_unless_a_flag_selects_other_work() {
    let mut folder = Workdir::with_rows(pairs(STANDARD_NAMES));
    let local = folder.run("score model --input rows.jsonl");
    folder.check("score --input rows.jsonl", 2, "set ASSAY_URL");

    let up = UpServer::start(&folder.path("model"), &[]);
    folder.url = Some(format!("{0}, {0}", up.url()));
    assert_eq!(folder.run("score --input rows.jsonl --tenant lab"), local);
    folder.run("eval pairs rows.jsonl --output results");
    folder.check("check", 0, &up.endpoint);
    folder.check("score --threads 1", 2, "the value of ASSAY_URL");

    folder.url = Some("no URL".to_owned());
    folder.check("score", 2, "the value of ASSAY_URL");
    for source in ["model", "--model model", &format!("--endpoint {}", up.url())] {
        assert_eq!(folder.run(&format!("score {source} --input rows.jsonl")), local);
    }
    folder.run("eval --compare results");

    folder.write("gateway.toml", "[[models]]\nmodel = 'model'");
    folder.run("config check gateway gateway.toml");
}

#[test]
fn named_columns_give_the_results_of_standard_ones() {
    let folder = Workdir::with_rows(pairs(STANDARD_NAMES));
    folder.write("named.jsonl", &jsonl(pairs(["q", "good", "bad"])));
    let named = "named.jsonl --column prompt=q --column chosen=good --column rejected=bad";
    let swapped = "named.jsonl --column prompt=q --column chosen=bad --column rejected=good";

    let table = folder.run("eval pairs rows.jsonl --model model");
    assert!(table.starts_with("MODEL ") && !table.contains("TYPE"), "{table}");
    assert_eq!(folder.run(&format!("eval pairs {named} --model model --log warn")), table);
    folder.run("decontaminate named.jsonl --column prompt=q --against rows.jsonl --ngram 2 --output clean");
    assert_eq!(folder.rows("clean/removed.jsonl").len(), 12);

    // the features of other columns must not be reused
    folder.run(&format!("fit model --pairs {swapped} --output fit"));
    for (command, flags, file) in [
        ("fit", "model", "features.jsonl"),
        ("train", "model --rank 1 --epochs 1 --layers 1", "adapter_model.safetensors"),
        ("recipe", "export trl model", "data/train.jsonl"),
    ] {
        folder.run(&format!("{command} {flags} --pairs rows.jsonl --output standard-{command}"));
        folder.run(&format!("{command} {flags} --pairs {named} --output {command}"));
        let hash = |prefix: &str| records::sha256(&folder.path(&format!("{prefix}{command}/{file}"))).unwrap();
        assert_eq!(hash(""), hash("standard-"), "{command}");
    }
    folder.check(&format!("train model --pairs {swapped} --output train"), 2, "different columns");
}

#[test]
fn flags_of_vllm_get_the_tip_of_their_command() {
    let folder = Workdir::with_rows([]);
    for (line, tip) in [
        ("serve model --host localhost", "use --listen"),
        ("status --host localhost", "use --endpoint"),
        ("up model --max-model-len=4096", "use --max-length"),
        ("shard --max_model_len 4096", "to the gateway"),
        ("score model -tp 2", "use --tensor-parallel"),
        ("up model --data-parallel-size 2", "use --replicas"),
        ("up model --dtype bfloat16", "is bf16"),
    ] {
        let printed = folder.check(line, 2, tip);
        assert_eq!(printed.matches("tip:").count(), 1, "{printed}");
    }
}

#[test]
fn a_broken_rubric_stops_the_command_and_names_its_file() {
    let folder = Workdir::with_rows(pairs(STANDARD_NAMES));
    for rubric in [r#"["It is right.", "#, r#"[{"text": "It is right.", "weight": [1]}]"#] {
        folder.write("rubric.json", rubric);
        for command in ["score --input", "inspect --input", "eval pairs"] {
            let line = format!("{command} rows.jsonl --model judge --judge default --rubric rubric.json");
            assert!(!folder.check(&line, 2, "--rubric rubric.json: ").contains("rows.jsonl"));
        }
    }
}

#[test]
fn several_texts_in_the_place_of_one_response_are_explained() {
    let folder = Workdir::with_rows([json!({"prompt": "a", "responses": [["8", "9"]]})]);
    folder.check("score model --input rows.jsonl", 1, "found a list of texts: pass several as `responses`");
}

#[test]
fn a_server_with_the_certificate_of_a_ca_is_explained() {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let folder = Workdir::with_rows([]);
    folder.write("ca.pem", &params.self_signed(&key).unwrap().pem());
    folder.write("ca.key", &key.serialize_pem());
    let [certificate, key, config] =
        ["ca.pem", "ca.key", "up.toml"].map(|name| folder.path(name).display().to_string());
    folder.write("up.toml", &format!("[tls]\ncertificate = {certificate:?}\nkey = {key:?}\n"));

    let up = UpServer::start(&folder.path("model"), &["--config", &config]);
    folder.check(&format!("status --endpoint {} --ca ca.pem", up.endpoint), 2, "CA:FALSE");
}

#[test]
fn bash_completes_commands_flags_and_values() {
    let folder = Workdir::with_rows([]);
    folder.write("assay.bash", &folder.run("completions bash"));
    for (words, expected) in
        [("cal", "calibrate"), ("up --tensor", "--tensor-parallel"), ("score --truncate l", "left")]
    {
        let script = format!(
            "source assay.bash; COMP_WORDS=(assay {words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
             _assay assay ${{COMP_WORDS[COMP_CWORD]}} ${{COMP_WORDS[COMP_CWORD - 1]}}; echo -n ${{COMPREPLY[*]}}"
        );
        let output = std::process::Command::new("bash").args(["-c", &script]).current_dir(folder.path("")).output();
        assert_eq!(String::from_utf8(output.unwrap().stdout).unwrap(), expected);
    }
}

#[test]
fn the_short_help_of_up_has_an_example() {
    Workdir::with_rows([]).check("up -h", 0, "Example: assay up ");
}
