//! Tests damaged checkpoints: every command ends with status 2 and an error that names the file and the problem.

use std::fs;
use std::path::Path;

use safetensors::tensor::TensorView;
use safetensors::{Dtype, SafeTensors};
use tests::golden;

use crate::support::assay::{CommandOutput, assay, golden_rows, messages, score};

use Damage::{Content, Number, Remove, Text, Truncate};

use crate::support::broken_model::{Damage, WEIGHTS, apply_damage, copy_checkpoint};

/// The checkpoints, the damage, and parts of the error message.
const CASES: &[(&str, Damage, &[&str])] = &[
    ("gemma2-v4", Number("model.layers.1.mlp.down_proj.weight", 0x7fc0), &[WEIGHTS, "layers.1.mlp.down_proj", "NaN"]),
    ("gemma2-v4", Number("model.embed_tokens.weight", 0x7f80), &[WEIGHTS, "embed_tokens", "not finite"]),
    ("gemma2-v4", Number("score.weight", 0xff80), &[WEIGHTS, "score.weight", "not finite"]),
    ("gemma2-v4", Number("model.norm.weight", 0x7fc1), &[WEIGHTS, "model.norm.weight", "not finite"]),
    ("gemma2-v4", Truncate(WEIGHTS, 1), &[WEIGHTS, "the file is truncated"]),
    ("gemma2-v4", Truncate(WEIGHTS, 500_000), &[WEIGHTS, "tensor model.", "the file is truncated"]),
    (
        "llama-sharded",
        Truncate("model-00002-of-00004.safetensors", 1),
        &["model-00002-of-00004.safetensors", "the file is truncated"],
    ),
    ("gemma2-v4", Content(WEIGHTS, b""), &[WEIGHTS]),
    ("gemma2-v4", Content(WEIGHTS, b"version https://git-lfs.github.com/spec/v1"), &[WEIGHTS]),
    ("gemma2-v4", Text(WEIGHTS, "\"score.weight\"", "\"scare.weight\""), &["tensor score.weight", WEIGHTS]),
    (
        "gemma2-v4",
        Text(WEIGHTS, "layers.2.self_attn.k_proj", "layers.2.self_attn.k_prob"),
        &["layers.2.self_attn.k_proj"],
    ),
    (
        "gemma2-v4",
        Text(WEIGHTS, "\"shape\":[1,64]", "\"shape\":[64,1]"),
        &[WEIGHTS, "score.weight", "[64, 1]", "[1, 64]"],
    ),
    ("gemma2-v4", Text("config.json", "\"vocab_size\": 768", "\"vocab_size\": 769"), &[WEIGHTS, "embed_tokens", "769"]),
    ("gemma2-v4", Content("config.json", b"{\"hidden_size\": "), &["config.json", "not a JSON object"]),
    ("gemma2-v4", Content("config.json", b"\xff"), &["config.json"]),
    (
        "gemma2-v4",
        Text("config.json", "\"hidden_size\": 64", "\"hidden_size\": \"64\""),
        &["config.json", "hidden_size"],
    ),
    ("gemma2-v4", Text("config.json", "\"hidden_size\": 64,", ""), &["config.json", "hidden_size"]),
    (
        "gemma2-v4",
        Text("config.json", "\"0\": \"LABEL_0\"", "\"0\": \"A\", \"1\": \"B\""),
        &["config.json", "num_labels is 2"],
    ),
    ("gemma2-v4", Text("config.json", "Gemma2For", "Gemma9For"), &["config.json", "Gemma9ForSequenceClassification"]),
    ("gemma2-v4", Remove("config.json"), &["has no config.json"]),
    ("gemma2-v4", Remove("tokenizer.json"), &["has no tokenizer.json"]),
    ("gemma2-v4", Remove(WEIGHTS), &["has no model.safetensors"]),
    ("gemma2-v4", Content("tokenizer.json", b"{}"), &["tokenizer.json"]),
    ("gemma2-v4", Content("tokenizer_config.json", b"[]"), &["tokenizer_config.json"]),
    ("gemma2-v5", Content("chat_template.jinja", b"{% if %}"), &["chat_template.jinja", "does not compile"]),
    ("llama-sharded", Remove("model-00003-of-00004.safetensors"), &["has no model-00003-of-00004.safetensors"]),
    ("llama-sharded", Content("model.safetensors.index.json", b"{}"), &["model.safetensors.index.json", "weight_map"]),
];

// === damage ===

fn score_hello(folder: &Path, flags: &[&str]) -> CommandOutput {
    let mut arguments = vec!["score", "--model", folder.to_str().unwrap()];
    arguments.extend_from_slice(flags);
    assay(&arguments, b"{\"text\": \"hello\"}\n")
}

// === tests ===

#[test]
fn a_damaged_checkpoint_is_refused_by_file_and_tensor() {
    for (name, damage, words) in CASES {
        let folder = copy_checkpoint(name);
        apply_damage(folder.path(), damage);

        for ranks in ["1", "2"] {
            let call = score_hello(folder.path(), &["--tensor-parallel", ranks]);
            assert_eq!((call.status, call.stdout.as_str()), (Some(2), ""), "{words:?}: {}", call.stderr);
            for word in *words {
                assert!(call.stderr.contains(word), "{ranks} ranks: no {word:?} in {}", call.stderr);
            }
            assert_eq!(call.stderr.lines().count(), 1, "{words:?}: {}", call.stderr);
        }
    }
}

#[test]
fn a_tensor_that_nobody_reads_is_a_warning() {
    let folder = copy_checkpoint("gemma2-v4");
    let path = folder.path().join(WEIGHTS);
    let content = fs::read(&path).unwrap();
    let weights = SafeTensors::deserialize(&content).unwrap();
    let extra = [0; 8];
    let mut tensors = weights.tensors();
    tensors.push(("lm_head.extra".to_owned(), TensorView::new(Dtype::F32, vec![2], &extra).unwrap()));
    fs::write(&path, safetensors::serialize(tensors, None).unwrap()).unwrap();

    let input = messages(&golden_rows("gemma2-v4")[..2]);
    let scored = score(folder.path(), &[], &input);

    assert_eq!(scored.all_scores(), score(&golden("gemma2-v4"), &[], &input).all_scores());
    assert!(
        scored.call.stderr.contains("WARN") && scored.call.stderr.contains("lm_head.extra"),
        "{}",
        scored.call.stderr
    );
    assert_eq!(score_hello(folder.path(), &["--log", "error"]).stderr, "");
}

#[test]
fn a_field_that_nobody_reads_is_one_warning_unless_it_is_off() {
    let folder = copy_checkpoint("qwen3");
    let input = messages(&golden_rows("qwen3")[..2]);

    apply_damage(folder.path(), &Text("config.json", "\"hidden_act\"", "\"mystery\": false, \"hidden_act\""));
    let off = score(folder.path(), &[], &input);
    assert_eq!((off.call.status, off.call.stderr.as_str()), (Some(0), ""));

    apply_damage(folder.path(), &Text("config.json", "\"mystery\": false", "\"mystery\": 7"));
    let on = score(folder.path(), &["--tensor-parallel", "2"], &input);
    let stderr = &on.call.stderr;
    assert!(stderr.contains("WARN") && stderr.contains("config.json: ignored"), "{stderr}");
    assert_eq!((stderr.lines().count(), stderr.matches("mystery").count()), (1, 1), "{stderr}");
    assert_eq!(on.all_scores(), score(&golden("qwen3"), &["--tensor-parallel", "2"], &input).all_scores());
}
