//! Tests that the files of a checkpoint select the rule of its trainer, and the flags that decide where they do not.
//! The constants are the scores of each trainer's or model's own code in float64.

use serde_json::{Value, json};
use tests::{EOS_PAD, golden};

use crate::support::assay::{assay, jsonl, score};
use crate::support::features::{FEATURE_FLAGS, dot_product, head};
use crate::support::folder::{ModelFolder, StoredTensor, WEIGHTS, check_score, conversation, question};
use crate::support::heads::with_head;

/// The scores of the question by OpenRLHF's `RewardModel`.
const OPENRLHF_LLAMA: f64 = -21.152_512;
const OPENRLHF_QWEN: f64 = 4.601_945;

fn openrlhf_model(name: &str) -> ModelFolder {
    let fields = json!({"architectures": ["RewardModel"], "value_head_prefix": "score", "normalize_reward": false});
    ModelFolder::copy_golden(name).set("config.json", &fields)
}

/// Returns the token ids of the first conversation.
fn tokens(folder: &ModelFolder, flags: &[&str], input: &str) -> Vec<u32> {
    let arguments = ["inspect", "--json", "--input", "-", "--model", folder.path_str()];
    let call = assay(&[&arguments[..], flags].concat(), input.as_bytes());
    let shown: Value = serde_json::from_str(&call.stdout).unwrap_or_else(|_| panic!("{}", call.stderr));
    serde_json::from_value(shown["input_ids"].clone()).unwrap()
}

#[test]
fn models_of_openrlhf_are_read_at_eos() {
    check_score(openrlhf_model(EOS_PAD).score(&[]), OPENRLHF_LLAMA);
    let qwen = openrlhf_model("qwen3");
    check_score(qwen.score(&[]), OPENRLHF_QWEN);
    assert!(!qwen.has_plain_fingerprint());

    let description = qwen.inspect(&[]);
    assert_eq!(description["rule"], "that of OpenRLHF (openrlhf), from value_head_prefix in config.json");
    assert_eq!(description["pooling"], "at the last token");
}

#[test]
fn the_ending_of_openrlhf_holds_for_texts_truncation_and_features() {
    let folder = openrlhf_model("qwen3");
    let plain = ModelFolder::copy_golden("qwen3");
    let text = |text: &str| jsonl([json!({"text": text})]);
    assert_eq!(tokens(&folder, &[], &text("four\n\n")), tokens(&plain, &[], &text("four <|im_end|>")));

    let full = tokens(&folder, &[], &question());
    let truncated = tokens(&folder, &["--max-length", "8", "--truncate", "right"], &question());
    assert_eq!(truncated, [&full[..7], &full[full.len() - 1..]].concat());

    let head = head(&golden("qwen3"));
    let features = score(folder.path(), &FEATURE_FLAGS, question()).lines;
    check_score(dot_product(&features[0]["features"][0], &head) as f32, OPENRLHF_QWEN);
}

#[test]
fn nemotron_is_read_without_a_generation_prompt_and_needs_no_edited_file() {
    let folder = ModelFolder::language_model("qwen3", "Qwen3ForCausalLM").edit_tensors(WEIGHTS, |tensors| {
        tensors.insert("lm_head.weight".to_owned(), tensors["model.embed_tokens.weight"].clone());
    });
    folder.check_refused(&[], &["without a reward head", "--reward-head lm_head"]);
    check_score(folder.score(&["--reward-head", "lm_head"]), -7.468_572);

    let edited = folder.set("config.json", &json!({"reward_head": "lm_head"}));
    check_score(edited.score(&[]), -7.468_572);
    assert!(!edited.has_plain_fingerprint());
}

#[test]
fn an_unknown_class_is_refused_if_padding_decides_its_read_position() {
    let unknown =
        |name| ModelFolder::copy_golden(name).set("config.json", &json!({"architectures": ["MyRewardModel"]}));
    let padded = unknown(EOS_PAD);
    padded.check_refused(&[], &["MyRewardModel", "--reward-head linear", "--reward-head last_token"]);
    assert_eq!(padded.score(&["--reward-head", "linear"]), ModelFolder::copy_golden(EOS_PAD).score(&[]));
    check_score(padded.score(&["--reward-head", "last_token"]), OPENRLHF_LLAMA);

    // both rules read the same token
    let scored = score(unknown("qwen3").path(), &[], question());
    assert_eq!(scored.all_scores(), [ModelFolder::copy_golden("qwen3").score(&[])]);
    assert!(scored.call.stderr.contains("MyRewardModel"), "{}", scored.call.stderr);
}

#[test]
fn a_classifier_with_fields_of_openrlhf_gets_a_warning() {
    let folder = ModelFolder::copy_golden("qwen3").set("config.json", &json!({"value_head_prefix": "score"}));
    let scored = score(folder.path(), &[], question());
    assert!(scored.call.stderr.contains("--reward-head openrlhf"), "{}", scored.call.stderr);
    assert!(folder.has_plain_fingerprint());
    check_score(folder.score(&["--reward-head", "openrlhf"]), OPENRLHF_QWEN);
}

#[test]
fn two_heads_need_a_choice_that_the_fingerprint_names() {
    let folder = ModelFolder::copy_golden("qwen3").set("config.json", &json!({"architectures": ["Qwen3ForCausalLM"]}));
    let folder = folder.edit_tensors("value_head.safetensors", |tensors| {
        tensors.insert("v_head.summary.weight".to_owned(), StoredTensor::sines(&[1, 64], 3, 1.0));
        tensors.insert("v_head.summary.bias".to_owned(), StoredTensor::sines(&[1], 3, 1.0));
    });
    folder.check_refused(&[], &["two reward heads", "--reward-head"]);

    let fingerprint = |head| folder.inspect(&["--reward-head", head])["fingerprint"].clone();
    assert_ne!(fingerprint("linear"), fingerprint("llama_factory"));
}

#[test]
fn the_label_of_the_score_is_a_flag() {
    let folder = with_head("labels", false);
    let line = |flags: &[&str]| score(folder.path(), flags, question());
    let helpful = line(&[]);
    let honest = line(&["--score-label", "honest"]);
    assert_eq!(honest.lines[0]["scores"][0], helpful.lines[0]["named_outputs"][0]["honest"]);
    assert_ne!(honest.stats["fingerprint"], helpful.stats["fingerprint"]);
    assert_eq!(line(&["--score-label", "helpful"]).stats["fingerprint"], helpful.stats["fingerprint"]);

    ModelFolder::copy_golden("qwen3").check_refused(&["--score-label", "honest"], &["has one label"]);
}

#[test]
fn bos_follows_the_trainer_or_the_flag() {
    let template = "{% for message in messages %}{{ message.content }}<|eot_id|>{% endfor %}";
    let without_bos = || ModelFolder::copy_golden(EOS_PAD).write("chat_template.jinja", template);
    let input = conversation("Why?", "So.");
    let with_bos = tokens(&without_bos(), &[], &input);
    assert_eq!(with_bos[0], 0);
    assert_eq!(tokens(&without_bos(), &["--bos", "as-written"], &input), with_bos[1..]);

    let trl_model = without_bos().write("training_args.bin", "trl.trainer.reward_config\0chat_template_path");
    assert_eq!(tokens(&trl_model, &[], &input), with_bos[1..]);
    assert_eq!(tokens(&trl_model, &["--bos", "one"], &input), with_bos);
    assert_ne!(trl_model.inspect(&[])["fingerprint"], without_bos().inspect(&[])["fingerprint"]);
    assert_eq!(trl_model.inspect(&["--bos", "one"])["fingerprint"], without_bos().inspect(&[])["fingerprint"]);
}

#[test]
fn a_head_under_another_name_is_described() {
    let wrapped = ModelFolder::copy_golden("qwen3").rename_tensors(WEIGHTS, |name| format!("module.{name}"));
    assert_eq!(wrapped.inspect(&[])["head"], "linear: module.score.weight");

    let renamed = openrlhf_model("qwen3").set("config.json", &json!({"value_head_prefix": "value_head"}));
    let renamed = renamed.rename_tensors(WEIGHTS, |name| name.replace("score.", "value_head."));
    assert_eq!(renamed.inspect(&[])["head"], "linear: value_head.weight");
    check_score(renamed.score(&[]), OPENRLHF_QWEN);
}
