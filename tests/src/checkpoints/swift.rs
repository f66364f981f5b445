//! Tests checkpoints that ms-swift has trained with another template than it has saved.

use std::fs;

use serde_json::{Value, json};
use tests::{EOS_PAD, golden, repo_root};

use crate::support::assay::{assay, jsonl, score};
use crate::support::folder::{ModelFolder, question};
use crate::support::workdir::Workdir;

fn trained(folder: ModelFolder, arguments: &Value) -> ModelFolder {
    folder.write("args.json", r#"{"swift_version": "4.6.0", "system": null}"#).set("args.json", arguments)
}

fn template(name: &str) -> String {
    repo_root().join(format!("docs/templates/ms-swift/{name}.jinja")).display().to_string()
}

#[track_caller]
fn check_warns(folder: ModelFolder, arguments: &Value, words: &str) {
    let expected = folder.score(&[]);
    let scored = score(trained(folder, arguments).path(), &[], question());
    assert!(scored.call.stderr.contains("ms-swift") && scored.call.stderr.contains(words), "{}", scored.call.stderr);
    assert_eq!(scored.all_scores(), [expected]);
}

#[test]
fn other_texts_are_refused_without_a_template() {
    for (model, name) in [("gemma2-v5", "gemma"), ("gemma3", "gemma3_text")] {
        let folder = trained(ModelFolder::copy_golden(model), &json!({ "template": name }));
        folder.check_refused(&[], &["args.json", "which renders", "--chat-template"]);
        folder.score(&["--chat-template", &template(name)]);
        assert_eq!(score(folder.path(), &["--output-kind", "features"], question()).call.status, Some(0));
        folder.set("args.json", &json!({ "system": "Be brief." })).check_refused(&[], &["which renders"]);
    }

    let llama = trained(ModelFolder::copy_golden(EOS_PAD), &json!({ "template": "llama3" }));
    llama.score(&["--chat-template", &template("llama3")]);

    let adapter = ModelFolder::adapter("qwen3-lora", &golden("qwen3"));
    let adapter = trained(adapter, &json!({ "template": "qwen3_nothinking" }));
    adapter.check_refused(&[], &["which renders"]);
    let named = format!("trained={}", adapter.path_str());
    let call = assay(&["inspect", golden("qwen3").to_str().unwrap(), "--adapters", &named], b"");
    assert!(call.status == Some(2) && call.stderr.contains("which renders"), "{}", call.stderr);
}

#[test]
fn a_template_that_differs_only_in_whitespace_is_replaced_by_that_of_the_training() {
    let shipped = fs::read_to_string(template("llama3")).unwrap();
    let saved = shipped.replace("message.content", "message.content | trim");
    let base = || ModelFolder::copy_golden(EOS_PAD).write("chat_template.jinja", &saved);
    let llama = trained(base(), &json!({ "template": "llama3" }));
    let row = || jsonl([json!({"prompt": " What is 12 - 4?\n", "response": "It is 8.\n"})]);

    let scored = score(llama.path(), &[], row());
    assert_eq!(scored.call.stderr, "");
    let flags = ["--chat-template", &template("llama3")];
    assert_eq!(scored.all_scores(), score(llama.path(), &flags, row()).all_scores());
    assert_ne!(scored.all_scores(), score(base().path(), &[], row()).all_scores());
    assert_ne!(llama.inspect(&[])["fingerprint"], base().inspect(&[])["fingerprint"]);

    // a new head is fitted to these texts too
    let pair = |number: usize| json!({"prompt": format!("{number} + 1?"), "chosen": "Yes.\n", "rejected": "No.\n"});
    let work = Workdir::with_rows((0..20).map(pair));
    work.run(&format!("fit --pairs rows.jsonl --model {} --output fitted --l2 1", llama.path_str()));
    assert_eq!(fs::read_to_string(work.path("fitted/chat_template.jinja")).unwrap(), shipped);
}

#[test]
fn a_template_of_the_user_causes_only_a_warning() {
    let folder = trained(ModelFolder::copy_golden("qwen3"), &json!({ "template": "qwen3_nothinking" }));
    let saved = folder.path().join("chat_template.jinja");
    let call = score(folder.path(), &["--chat-template", saved.to_str().unwrap()], question()).call;
    assert!(call.status == Some(0) && call.stderr.contains("which renders"), "{}", call.stderr);
}

#[test]
fn doubts_cause_a_warning_and_keep_their_score() {
    let qwen = || ModelFolder::copy_golden("qwen3");
    check_warns(qwen(), &json!({ "template": "qwen3_nothinking", "task_type": "causal_lm" }), "which renders");
    check_warns(qwen(), &json!({ "template": "qwen3_nothinking", "use_chat_template": false }), "plain texts");
    check_warns(qwen(), &json!({ "template": "qwen3", "system": "Be brief." }), "a system prompt");
    check_warns(qwen(), &json!({ "template": "qwen3", "swift_version": "3.1" }), "may differ");
    check_warns(qwen(), &json!({ "template": "qwen3", "loss_scale": "default+ignore_empty_think" }), "which renders");
    check_warns(qwen(), &json!({ "template": "mine" }), "may differ");
}

#[test]
fn equal_texts_cause_no_warning() {
    let qwen = || ModelFolder::copy_golden("qwen3");
    trained(qwen(), &json!({ "template": "qwen3", "loss_scale": "last_round+ignore_empty_think" })).score(&[]);
    trained(qwen(), &json!({ "template": "mine", "template_backend": "jinja" })).score(&[]);
    qwen().write("args.json", "of another program").score(&[]);

    let without_bos = fs::read_to_string(template("gemma")).unwrap().replace("{{- bos_token }}", "");
    let gemma = ModelFolder::copy_golden("gemma2-v5").write("chat_template.jinja", without_bos);
    trained(gemma, &json!({ "template": "gemma" })).score(&[]);

    let template = repo_root().join("docs/templates/llama-factory/qwen3_nothink.jinja");
    trained(qwen(), &json!({ "template": "qwen3_nothinking" })).score(&["--chat-template", template.to_str().unwrap()]);
}
