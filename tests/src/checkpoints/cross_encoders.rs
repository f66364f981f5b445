//! Tests folders of sentence-transformers: the scores of `CrossEncoder.predict` (tests/golden/cross_encoders.py), their
//! fingerprints, and the refusals.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{jsonl, score};
use crate::support::folder::{ModelFolder, check_score};
use crate::support::http::post;
use crate::support::up::UpServer;

const MODEL_SETTINGS: &str = "config_sentence_transformers.json";
const TRANSFORMER_SETTINGS: &str = "sentence_bert_config.json";
const TEMPLATE: &str = "chat_template.jinja";
const TRUNCATE: [&str; 2] = ["--truncate", "right"];

/// The settings with which the library has saved a golden checkpoint, and its scores.
#[derive(serde::Deserialize)]
struct Case {
    name: String,
    base: String,
    files: BTreeMap<String, Value>,
    template: Option<String>,
    model_max_length: Value,
    row: Value,
    scores: Vec<f64>,
}

impl Case {
    fn all() -> Vec<Self> {
        let text = fs::read_to_string(golden("cross_encoders.jsonl")).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn named(name: &str) -> Self {
        Self::all().into_iter().find(|case| case.name == name).unwrap()
    }

    fn folder(&self) -> ModelFolder {
        let limit = json!({"model_max_length": self.model_max_length});
        let mut folder = ModelFolder::copy_golden(&self.base).set("tokenizer_config.json", &limit).remove(TEMPLATE);
        for (file, content) in &self.files {
            folder = folder.write(file, content.to_string());
        }
        match &self.template {
            Some(template) => folder.write(TEMPLATE, template),
            None => folder,
        }
    }
}

/// Returns a golden checkpoint as a cross-encoder without any settings.
fn saved(base: &str) -> ModelFolder {
    let settings = json!({"model_type": "CrossEncoder", "prompts": {"a": "one ", "b": "two "}});
    ModelFolder::copy_golden(base).write(MODEL_SETTINGS, settings.to_string())
}

#[test]
fn saved_folders_have_the_scores_of_predict() {
    for case in Case::all() {
        println!("{}: {}", case.base, case.name);
        let scored = score(case.folder().path(), &TRUNCATE, jsonl([case.row]));
        // the library has saved its default activation, and nothing else needs a warning
        let others =
            scored.call.stderr.lines().filter(|line| !line.contains("were truncated") && !line.contains("no_answer"));
        let warnings = others.map(|line| line.contains("activation_fn (sigmoid)"));
        assert_eq!(Vec::from_iter(warnings), vec![true; case.files.len().min(1)], "{}", scored.call.stderr);

        assert_eq!(scored.all_scores().len(), case.scores.len());
        for (found, expected) in scored.all_scores().into_iter().zip(case.scores) {
            check_score(found, expected);
        }
    }
}

#[test]
fn a_pair_beyond_the_saved_length_is_refused_unless_the_limit_is_raised() {
    let case = Case::named("prompt and max_length");
    let folder = case.folder();
    let row = jsonl([case.row]);

    let refused = score(folder.path(), &[], &row).lines[0].to_string();
    assert!(refused.contains("exceed the limit of 64"), "{refused}");
    assert_eq!(score(folder.path(), &["--max-length", "512"], &row).all_scores().len(), case.scores.len());
}

#[test]
fn a_system_message_replaces_the_default_prompt_and_further_turns_are_refused() {
    let case = Case::named("prompt in the suffix");
    let folder = case.folder().set(MODEL_SETTINGS, &json!({"prompts": {"search": "Another prompt."}}));
    let system = json!({"role": "system", "content": case.files[MODEL_SETTINGS]["prompts"]["search"]});
    let user = json!({"role": "user", "content": case.row["prompt"]});
    let assistant = json!({"role": "assistant", "content": case.row["responses"][2]});

    let rows =
        [json!({"messages": [system, user, assistant]}), json!({"messages": [user, assistant, user, assistant]})];
    let scored = score(folder.path(), &TRUNCATE, jsonl(rows));
    check_score(scored.scores()[0].unwrap(), case.scores[2]);
    assert!(scored.lines[1].to_string().contains("one prompt and one response"), "{}", scored.lines[1]);
}

#[test]
fn only_settings_that_change_scores_change_the_fingerprint() {
    const BASE: &str = "encoders/roberta";
    let fingerprint = |folder: ModelFolder| folder.inspect(&[])["fingerprint"].as_str().unwrap().to_owned();
    let with_length =
        |length: u32| saved(BASE).write(TRANSFORMER_SETTINGS, json!({"max_seq_length": length}).to_string());
    assert_eq!(fingerprint(with_length(512)), fingerprint(ModelFolder::copy_golden(BASE)));

    let variables = Case::named("variables");
    let with_argument = |name: &str, value: Value| {
        variables
            .folder()
            .edit(TRANSFORMER_SETTINGS, |settings| settings["processing_kwargs"]["chat_template"][name] = value)
    };
    let fingerprints = [
        saved(BASE),
        saved(BASE).set(MODEL_SETTINGS, &json!({"default_prompt_name": "a"})),
        saved(BASE).set(MODEL_SETTINGS, &json!({"default_prompt_name": "b"})),
        with_length(32),
        variables.folder(),
        variables.folder().remove(MODEL_SETTINGS),
        variables.folder().set(TRANSFORMER_SETTINGS, &json!({"modality_config": null})),
        with_argument("question", json!("Bad?")),
        with_argument("restore_suffix", json!(true)),
    ]
    .map(fingerprint);
    assert_eq!(BTreeSet::from_iter(&fingerprints).len(), fingerprints.len(), "{fingerprints:?}");
}

#[test]
fn settings_and_modules_that_are_not_implemented_are_refused_by_name() {
    let cases = [
        (json!({"do_lower_case": true}), "do_lower_case"),
        (json!({"processing_kwargs": {"text": {"truncation": "only_second"}}}), "only_second"),
        (json!({"processing_kwargs": {"common": {"add_special_tokens": false}}}), "add_special_tokens"),
        (json!({"max_seq_length": "long"}), "max_seq_length"),
    ];
    for (settings, word) in cases {
        saved("qwen3")
            .write(TRANSFORMER_SETTINGS, settings.to_string())
            .check_refused(&[], &[TRANSFORMER_SETTINGS, word]);
    }
    let unknown_prompt = saved("encoders/bert").set(MODEL_SETTINGS, &json!({"default_prompt_name": "c"}));
    unknown_prompt.check_refused(&[], &[MODEL_SETTINGS, "default_prompt_name"]);

    let modules =
        ["Transformer", "Pooling", "Dense"].map(|name| json!({"type": format!("sentence_transformers.models.{name}")}));
    for class in ["BertModel", "BertForSequenceClassification"] {
        let folder = saved("encoders/bert").set("config.json", &json!({"architectures": [class]}));
        folder
            .write("modules.json", json!(modules).to_string())
            .check_refused(&[], &["modules.json", "Pooling, Dense"]);
    }
}

#[test]
fn the_saved_activation_is_applied_on_request() {
    const BASE: &str = "encoders/roberta";
    let mut body = json!({"query": "a", "documents": ["b"]});
    let logit = f64::from(score(&golden(BASE), &[], body.to_string()).all_scores()[0]);
    body["use_activation"] = true.into();

    for (file, fields, expected) in [
        (MODEL_SETTINGS, json!({"activation_fn": "torch.nn.Sigmoid"}), Some(1.0 / (1.0 + (-logit).exp()))),
        ("config.json", json!({"sentence_transformers": {"activation_fn": "torch.nn.Tanh"}}), Some(logit.tanh())),
        ("config.json", json!({"sbert_ce_default_activation_function": "torch.nn.Identity"}), Some(logit)),
        (MODEL_SETTINGS, json!({"activation_fn": "own.Sigmoid"}), None),
    ] {
        let folder = saved(BASE).set(file, &fields);
        let up = UpServer::start(folder.path(), &[]);
        let (status, answer) = post(&up.endpoint, "/v1/rerank", &body);
        match expected {
            Some(value) => check_score(answer["results"][0]["relevance_score"].as_f64().unwrap() as f32, value),
            None => assert!(status == 400 && answer.to_string().contains("own.Sigmoid"), "{answer}"),
        }
    }
}
