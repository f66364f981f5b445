//! Tests checkpoints as trainers save them, with other names of classes, tensors and heads. The scores must be the
//! same.

use std::fs;

use safetensors::{SafeTensors, serialize};
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::golden;

use crate::support::assay::{assay, golden_rows, messages, score};

/// Copies a golden checkpoint. `fields` replaces fields of config.json; null removes them. `rename` returns the new
/// name of each tensor; an empty one removes it.
fn saved_copy(name: &str, fields: &Value, rename: impl Fn(&str) -> String) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for file in fs::read_dir(golden(name)).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), folder.path().join(file.file_name())).unwrap();
    }

    let path = folder.path().join("config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let config = config.as_object_mut().unwrap();
    config.extend(fields.as_object().unwrap().clone());
    config.retain(|_, value| !value.is_null());
    fs::write(path, serde_json::to_string(config).unwrap()).unwrap();

    let path = folder.path().join("model.safetensors");
    let content = fs::read(&path).unwrap();
    let tensors = SafeTensors::deserialize(&content).unwrap().tensors().into_iter();
    let tensors = tensors.map(|(name, tensor)| (rename(&name), tensor)).filter(|(name, _)| !name.is_empty());
    fs::write(&path, serialize(tensors, None).unwrap()).unwrap();
    folder
}

fn same_name(name: &str) -> String {
    name.to_owned()
}

/// Checks that a copy has the same bits as the golden checkpoint.
#[track_caller]
fn check_golden(name: &str, fields: &Value, rename: impl Fn(&str) -> String) {
    let input = messages(&golden_rows(name)[..3]);
    let scored = score(saved_copy(name, fields, rename).path(), &[], &input);
    assert_eq!(scored.call.status, Some(0), "{fields}: {}", scored.call.stderr);
    assert_eq!(scored.all_scores(), score(&golden(name), &[], &input).all_scores(), "{fields}");
}

#[track_caller]
fn check_refused(name: &str, fields: &Value, rename: impl Fn(&str) -> String, words: &[&str]) {
    let folder = saved_copy(name, fields, rename);
    let call = assay(&["score", "--model", folder.path().to_str().unwrap()], b"{\"text\": \"hello\"}\n");

    assert_eq!((call.status, call.stderr.lines().count()), (Some(2), 1), "{}", call.stderr);
    for word in words {
        assert!(call.stderr.contains(word), "no {word:?} in {}", call.stderr);
    }
}

#[test]
fn scores_do_not_depend_on_the_class_that_saved_the_model() {
    let unlabelled = |classes: Value| json!({"architectures": classes, "id2label": null, "label2id": null});
    for classes in [json!(["RewardModel"]), json!(["Qwen3ForCausalLM"]), json!(null)] {
        check_golden("qwen3", &unlabelled(classes), same_name);
    }
}

#[test]
fn wrapper_prefixes_in_tensor_names_do_not_change_scores() {
    for prefix in ["module.", "base_model.model.", "_orig_mod."] {
        check_golden("qwen3", &json!({}), |name| format!("{prefix}{name}"));
    }
}

#[test]
fn a_tied_embedding_may_be_stored_as_the_language_models_head() {
    let rename = |name: &str| name.replace("model.embed_tokens.", "lm_head.");
    check_golden("gemma2-v4", &json!({"tie_word_embeddings": true}), rename);
    check_refused(
        "gemma2-v4",
        &json!({"tie_word_embeddings": false}),
        rename,
        &["embed_tokens.weight", "model.norm.weight"],
    );
}

#[test]
fn a_language_model_without_a_head_is_told_from_a_reward_model() {
    let fields = json!({"architectures": ["Qwen3ForCausalLM"], "id2label": null});
    let headless = |name: &str| if name == "score.weight" { String::new() } else { name.to_owned() };
    check_refused("qwen3", &fields, headless, &[": this is a language model", "`assay fit`"]);
}

#[test]
fn attention_that_is_not_causal_is_refused() {
    check_refused("mistral", &json!({"is_causal": false}), same_name, &["config.json: is_causal is false"]);
}
