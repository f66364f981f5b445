//! Tests the inputs of those who come from a script of their own.

use serde_json::{Value, json};

use crate::support::workdir::Workdir;

const RENDERED: &str = "<bos><start_of_turn>user\nAdd.<end_of_turn>\n<start_of_turn>model\n4<end_of_turn>\n";

fn score<const N: usize>(rows: [Value; N], flags: &str) -> Vec<Value> {
    let folder = Workdir::with_rows(rows);
    let model = concat!(env!("CARGO_MANIFEST_DIR"), "/golden/gemma2-v5");
    folder.run(&format!("score {model} --input rows.jsonl --output out.jsonl {flags}"));
    folder.rows("out.jsonl")
}

#[test]
fn two_bos_tokens_give_the_score_of_a_script_that_tokenizes_rendered_text() {
    let script = score([json!({"text": format!("<bos>{RENDERED}")})], "--bos as-written");
    let row = json!({"prompt": "Add.", "response": "4"});
    assert_eq!(score([row.clone()], "--bos two"), script);
    assert_ne!(score([row], ""), script);
}

#[test]
fn a_text_without_the_template_is_named_and_never_refused() {
    let results = score([json!({"text": "<bos>Add. 4<eos>"}), json!({"text": RENDERED})], "--guesses refuse");
    assert_eq!(json!([results[0]["guesses"], results[1]["guesses"]]), json!([[["no_template"]], null]));
}

#[test]
fn empty_tags_are_no_answer_and_always_get_a_number() {
    let empty = "<think>Hm.</think><answer>\n</answer>";
    let group = |responses| json!({"prompt": "Add.", "responses": responses});
    let with_field = json!([{"role": "assistant", "content": "", "reasoning_content": "Hm."}]);
    let folder = Workdir::with_rows([
        group(json!([empty, "<answer>", "<answer>4</answer>", "<div></div>", "answer"])),
        group(json!([empty])),
        group(json!([empty, "<think>Hm.</think>"])),
        group(json!([empty, with_field])),
    ]);

    for missing in ["'raise'", "'lowest'", "-50"] {
        let reward = format!("model = './model'\nreasoning = 'drop'\nunread = 'refuse'\nmissing = {missing}");
        folder.write("reward.toml", &reward);
        folder.run("score --reward reward.toml --input rows.jsonl --output out.jsonl");
    }
    assert_eq!(folder.rows("out.jsonl")[0]["substitutes"], json!([-50.0, -50.0, null, null, null]));
}

#[test]
fn a_call_may_end_with_any_end_token_of_the_policy() {
    let policy = concat!(env!("CARGO_MANIFEST_DIR"), "/golden/qwen3,turns");
    let rest = "\n<|im_start|>user\n<tool_response>\n4\n</tool_response><|im_end|>\n<|im_start|>assistant\n4<|im_end|>";
    let rows =
        ["<|im_end|>", "<|endoftext|>"].map(|end| json!({"prompt": "Add.", "response": format!("add(){end}{rest}")}));
    let results = score(rows, &format!("--policy {policy}"));
    assert_eq!(results[0], results[1]);
}
