//! Tests which head the files of each trainer select.

use serde_json::json;

use super::*;

const CLASSIFIER: &str = "LlamaForSequenceClassification";
const LANGUAGE_MODEL: &str = "LlamaForCausalLM";
const VALUE_HEAD: &str = "v_head.summary.weight";

fn clues(class: &str, mut config: Value, tensors: &[&str]) -> HeadClues {
    config["architectures"] = json!([class]);
    HeadClues {
        config: config.as_object().unwrap().clone(),
        files: BTreeMap::new(),
        tensors: Some(tensors.iter().map(ToString::to_string).collect()),
    }
}

fn with_file(mut clues: HeadClues, name: &str, content: &str) -> HeadClues {
    clues.files.insert(name.to_owned(), content.into());
    clues
}

fn select(clues: &HeadClues) -> SelectedHead {
    SelectedHead::select(clues).unwrap().unwrap()
}

#[test]
fn the_files_of_each_trainer_select_its_head() {
    let classifier = || clues(CLASSIFIER, json!({}), &[SCORE_WEIGHT]);
    let value_head = || clues(LANGUAGE_MODEL, json!({}), &[VALUE_HEAD, "lm_head.weight"]);
    let arguments = |content| with_file(classifier(), "training_args.bin", content);
    let openrlhf = clues("RewardModel", json!({"normalize_reward": false}), &[SCORE_WEIGHT]);

    for (clues, id, origin) in [
        (classifier(), "linear", "LlamaForSequenceClassification in config.json"),
        (arguments("transformers.training_args"), "linear", "LlamaForSequenceClassification in config.json"),
        (arguments("trl.trainer.reward_config chat_template_path"), "trl", "training_args.bin"),
        (openrlhf, "openrlhf", "normalize_reward in config.json"),
        (value_head(), "value_head", "the tensor v_head.summary.weight"),
        (with_file(value_head(), "value_head.safetensors", ""), "llama_factory", "value_head.safetensors"),
        (clues("Qwen2ForRewardModel", json!({}), &["score.0.weight"]), "two_layers", "Qwen2ForRewardModel in"),
        (clues("Qwen2ForProcessRewardModel", json!({}), &["score.0.weight"]), "process", "Qwen2ForProcess"),
        (clues("LlamaForRewardModelWithGating", json!({}), &[]), "armorm", "LlamaForRewardModelWithGating in"),
        (clues("LlamaForRewardModelWithGating", json!({"num_quantiles": 19}), &[]), "qrm", "num_quantiles and"),
        (clues("LlamaForSequenceClassificationWithNormal_Weights", json!({}), &[SCORE_WEIGHT]), "urm", "LlamaFor"),
        (clues("CustomRewardModel", json!({}), &["value_head.weight", "prompt_head.weight"]), "gpm", "the tensor"),
        (clues(LANGUAGE_MODEL, json!({"reward_head": "lm_head"}), &[]), "lm_head", "reward_head in config.json"),
    ] {
        let selected = select(&clues);
        assert_eq!((selected.head.id, selected.is_guess, selected.rival), (id, false, None));
        assert!(selected.origin.starts_with(origin), "{id}: {}", selected.origin);
    }
}

#[test]
fn a_language_model_has_no_head() {
    assert_eq!(SelectedHead::select(&clues(LANGUAGE_MODEL, json!({}), &["lm_head.weight"])), Ok(None));
}

#[test]
fn signs_decide_without_the_weights() {
    let without = |clues| HeadClues { tensors: None, ..clues };
    assert_eq!(select(&without(clues(CLASSIFIER, json!({}), &[]))).head.id, "linear");
    assert_eq!(select(&without(clues("InternLM2ForRewardModel", json!({}), &[]))).head.id, "internlm2");
    assert_eq!(SelectedHead::select(&without(clues(LANGUAGE_MODEL, json!({}), &[]))), Ok(None));
}

#[test]
fn a_head_of_openrlhf_may_have_another_module() {
    for (config, module) in
        [(json!({"value_head_prefix": "v_head"}), "v_head"), (json!({"normalize_reward": true}), "value_head")]
    {
        let selected = select(&clues(CLASSIFIER, config, &[&format!("{module}.weight")]));
        assert_eq!((selected.head.id, selected.module.as_deref()), ("openrlhf", Some(module)));
    }
}

#[test]
fn two_heads_are_refused_unless_the_class_decides() {
    let both = |class| with_file(clues(class, json!({}), &[SCORE_WEIGHT, VALUE_HEAD]), "value_head.safetensors", "");
    assert_eq!(select(&both(CLASSIFIER)).head.id, "linear");
    let error = SelectedHead::select(&both(LANGUAGE_MODEL)).unwrap_err();
    assert!(error.contains("--reward-head") && error.contains("llama_factory"), "{error}");
}

#[test]
fn doubts_are_reported() {
    assert!(select(&clues("MyRewardModel", json!({}), &[SCORE_WEIGHT])).is_guess);
    let converted = select(&clues(CLASSIFIER, json!({"value_head_prefix": "score"}), &[SCORE_WEIGHT]));
    assert_eq!((converted.head.id, converted.rival.map(|head| head.id)), ("linear", Some("openrlhf")));
}

#[test]
fn each_head_has_an_id_of_its_own() {
    assert_eq!(ALL.iter().map(|head| head.id).collect::<BTreeSet<_>>().len(), ALL.len());
}
