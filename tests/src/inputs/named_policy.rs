//! Tests that a policy can be named at every entrance, and that a reward checks itself with its rollouts.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;
use tests::golden;

use crate::support::assay::{assay, jsonl, score};
use crate::support::folder::ModelFolder;
use crate::support::http::post;
use crate::support::up::UpServer;
use crate::support::workdir::Workdir;

const MODEL: &str = "gemma2-v5";
/// A template that no named format fits.
const TEMPLATE: &str = "<|rules|>Be good.{% for tool in tools or [] %}{{ tool | tojson }}{% endfor %}\
    {% for m in messages %}<|{{ m.role }}_says|>{% if m.thinking %}<|hm|>{{ m.thinking }}<|so|>{% endif %}\
    {{ m.content }}<|over|>{% endfor %}{% if add_generation_prompt %}<|assistant_says|>{% endif %}";
const PROMPT: &str = "<|rules|>Be good.<|user_says|>Why?<|over|><|assistant_says|>";

/// A folder with a policy, and with reward files.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        fs::create_dir(files.path("policy")).unwrap();
        let config = json!({"chat_template": TEMPLATE, "added_tokens_decoder": {"9": {"content": "<|halt|>"}}});
        fs::write(files.path("policy/tokenizer_config.json"), config.to_string()).unwrap();
        fs::write(files.path("policy/generation_config.json"), r#"{"eos_token_id": [9]}"#).unwrap();
        files
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn reward(&self, name: &str, lines: &str) -> String {
        fs::write(self.path(name), format!("model = '{}'\n{lines}", golden(MODEL).display())).unwrap();
        self.path(name)
    }
}

#[test]
fn every_entrance_reads_rollouts_by_their_policy() {
    let files = Files::new();
    let own = files.reward("own.toml", "policy = 'policy'\nreasoning = 'drop'");
    let qwen = files.reward("qwen.toml", &format!("policy = '{},turns'", golden("qwen3").display()));
    let server = UpServer::start(&golden(MODEL), &["--reward", &own, "--reward", &qwen]);
    let slime = |address: &str, row: &Value| post(&server.endpoint, &format!("/slime/reward?{address}"), row);

    let expected = slime(&format!("model={MODEL}"), &json!({"prompt": "Why?", "response": "8"}));
    let of_qwen = json!({"prompt": "<|im_start|>user\nWhy?<|im_end|>\n<|im_start|>assistant\n", "response": "8"});
    assert_eq!(slime("model=qwen", &of_qwen), expected);

    let with_tool = PROMPT.replace("good.", r#"good.{"function": {"name": "add"}}"#);
    let rows = [(PROMPT, "8<|over|>"), (PROMPT, "<|hm|>12 - 4<|so|>8<|halt|>"), (&with_tool, "8")]
        .map(|(prompt, response)| json!({"prompt": prompt, "response": response}));
    for row in &rows {
        assert_eq!(slime("model=own", row), expected, "{row}");
    }

    let input = jsonl(rows.clone());
    let local = score(&golden(MODEL), &["--policy", &files.path("policy")], &input);
    assert_eq!(local.all_scores(), [expected.1.as_f64().unwrap() as f32; 3]);
    assert_eq!([&local.lines[1]["unread"][0][0], &local.lines[2]["guesses"][0][0]], ["reasoning", "template_fit"]);
    for flags in [&["score", "--reward", &own][..], &["score", "--endpoint", &server.endpoint, "--model", "own"]] {
        let output = assay(flags, input.as_bytes());
        assert_eq!(output.stdout.matches(&format!("[{}]", expected.1)).count(), 3, "{}", output.stderr);
    }

    // a request names no policy, and a prompt of another one is no fault of the response
    for option in ["policy=policy", "policy_format=policy:1"] {
        assert_eq!(slime(&format!("model={MODEL}&{option}"), &rows[0]).0, 400, "{option}");
    }
    assert_eq!(slime("model=own&missing=-50", &of_qwen).0, 400);
}

#[test]
fn a_reward_that_does_not_suit_its_policy_does_not_start() {
    let files = Files::new();
    for (lines, expected) in [
        ("policy = 'policy'\nunread = 'refuse'", "r.toml:2: policy: an honest reasoning rollout would get no score"),
        ("policy = 'policy'\npolicy_format = 'chatml'", "r.toml:3: policy_format: "),
        ("policy = 'chatml,turns'", "chatml is a format: "),
        ("policy = 'policy,turn'", "unknown modifier \"turn\": expected NAME[,turns]"),
        ("policy = '.'", "it has no tokenizer_config.json"),
    ] {
        let error = assay(&["up", "--port", "0", "--reward", &files.reward("r.toml", lines)], b"").stderr;
        assert!(error.contains(expected), "{error}");
    }

    // the advice of the first error
    let file = files.reward("r.toml", "policy = 'policy'\nunread = 'refuse'\nreasoning = 'drop'");
    let shown = assay(&["inspect", "--reward", &file], b"").stdout;
    assert!(shown.contains("\"<|hm|>Take four away.<|so|>It is 8.<|over|>\""), "{shown}");
    assert_eq!(shown.matches(r"model\nIt is 8.<end_of_turn>").count(), 3, "{shown}");
}

#[test]
fn select_needs_the_policy_only_without_a_record_of_the_scoring() {
    let files = Files::new();
    let [policy, scored, best] = ["policy", "scored.jsonl", "best.jsonl"].map(|name| files.path(name));
    let reward = files.reward("r.toml", "policy = 'policy'");
    let rows = files.path("rows.jsonl");
    fs::write(&rows, jsonl([json!({"prompt": PROMPT, "responses": ["8<|over|>", "9<|over|>"]})])).unwrap();
    assay(&["score", "--reward", &reward, "--input", &rows, "--with-input", "--output", &scored], b"");

    for source in [&[scored.as_str()][..], &["-", "--policy", &policy]] {
        let output = assay(&[&["select", "best", "--output", &best], source].concat(), &fs::read(&scored).unwrap());
        let selected = fs::read_to_string(&best).unwrap_or_default();
        assert!(selected.contains("Why?") && !selected.contains("<|"), "{selected}{}", output.stderr);
        fs::remove_file(&best).unwrap();
    }
}

/// Returns a policy that reasons unless that is switched off.
fn policy_with_switch() -> ModelFolder {
    let template = fs::read_to_string(golden("qwen3_5").join("chat_template.jinja")).unwrap();
    let switch = r"{{- '\n</think>\n\n' if add_generation_prompt and enable_thinking is false }}";
    ModelFolder::copy_golden("qwen3_5").write("chat_template.jinja", template + switch)
}

#[test]
fn reasoning_that_the_template_opens_by_default_gets_the_fallback_in_every_form() {
    let asked = json!([{"role": "user", "content": "Why?"}]);
    let cut_off = [
        json!({"prompt": "<|im_start|>user\nWhy?<|im_end|>\n<|im_start|>assistant\n<think>\n", "response": "Hm, so"}),
        json!({"prompt": asked, "response": "Hm, so"}),
        json!({"prompt": asked, "completion": [{"role": "assistant", "content": "", "reasoning_content": "Hm, so"}]}),
    ];
    let answers = [
        json!({"prompt": asked, "response": "8<|im_end|>"}),
        json!({"prompt": asked, "response": "<think>\n\n</think>\n\n8"}),
        json!({"prompt": asked, "completion": [{"role": "assistant", "content": "8"}]}),
        json!({"prompt": "Why?", "response": "8"}),
    ];
    let policy = policy_with_switch();
    let work = Workdir::with_rows(cut_off.into_iter().chain(answers));
    let model = golden("gemma2-v4");
    work.write("r.toml", &format!("model = {model:?}\npolicy = '{},turns'\nmissing = -50", policy.path_str()));
    work.check("score --reward r.toml --input rows.jsonl --output out.jsonl", 0, "");

    let rows = work.rows("out.jsonl");
    assert!(rows[..3].iter().all(|row| row["substitutes"][0] == -50.0), "{rows:?}");
    assert!(rows[3..].iter().all(|row| row["status"][0] == "ok" && row["scores"] == rows[3]["scores"]), "{rows:?}");
}

#[test]
fn a_plain_answer_is_never_dropped_as_reasoning() {
    let pair = json!({"prompt": "Why?", "chosen": "8", "rejected": "9"});
    let group = json!({"prompt": "Why?", "responses": ["8", "Hm.</think>9"]});
    let rows = jsonl([pair, group]);
    let expected = &score(&golden(MODEL), &[], &rows).lines[0]["scores"];

    let always = golden("qwen3_5").display().to_string();
    let folder = policy_with_switch();
    let policy = folder.path_str();
    let kept = &score(&golden(MODEL), &["--policy", policy], &rows).lines[1];
    assert_eq!([&kept["scores"][0], &kept["guesses"][0]], [&expected[0], &json!(["open_reasoning"])]);

    let flags = ["--policy", policy, "--reasoning", "drop"];
    let dropped = score(&golden(MODEL), &flags, &rows).lines;
    assert_eq!([&dropped[0]["scores"], &dropped[1]["scores"]], [expected; 2]);
    assert_eq!(dropped[1]["guesses"][0], json!(["open_reasoning"]));

    // a policy that always reasons cannot have written it as an answer
    let forced = score(&golden(MODEL), &["--policy", &always, "--reasoning", "drop"], &rows).lines;
    assert_eq!([&forced[0]["scores"], &forced[1]["unread"][0]], [expected, &json!(["no_answer"])]);
}

/// Serves a reward that refuses unread parts, and has a substitute.
fn serve_with_substitute(files: &Files, modifiers: &str) -> UpServer {
    let model = golden("qwen3");
    let options = "unread = 'refuse'\nmissing = -50\nmax_length = 200";
    let file = files.path("r.toml");
    fs::write(&file, format!("model = '{0}'\npolicy = '{0}{modifiers}'\n{options}", model.display())).unwrap();
    UpServer::start(&model, &["--reward", &file])
}

fn result_of(server: &UpServer, row: &Value) -> Value {
    post(&server.endpoint, "/assay/v1/score?model=r", &json!({"items": [row]})).1["items"][0]["results"][0].take()
}

#[test]
fn a_stray_end_token_gets_no_substitute_and_ends_no_run() {
    let files = Files::new();
    let server = serve_with_substitute(&files, "");
    for response in [json!("8<|eot_id|>"), json!([{"role": "assistant", "content": "8</s>"}])] {
        let result =
            result_of(&server, &json!({"prompt": [{"role": "user", "content": "Why?"}], "response": response}));
        assert!(result["score"].is_number() && result["unread"] == json!(["end_token"]), "{result}");
    }
}

#[test]
fn a_reward_file_has_no_substitute_for_a_long_prompt() {
    let files = Files::new();
    let server = serve_with_substitute(&files, ",turns");
    let long = "4 ".repeat(300);

    let result = result_of(&server, &json!({"prompt": long, "response": "8"}));
    assert!(result["status"] == "too_long" && result["substitute"].is_null(), "{result}");
    assert!(result.to_string().contains("set truncation in the reward file"), "{result}");

    assert_eq!(result_of(&server, &json!({"prompt": "Why?", "response": long}))["substitute"], -50.0);
}

#[test]
fn a_substitute_for_an_undeclared_episode_names_the_remedy() {
    let response = "<think>Hm.</think>Seven?<|im_end|>\n<|im_start|>user\nNo.<|im_end|>\n\
                    <|im_start|>assistant\n<think>Oh.</think>8";
    let files = Files::new();
    let result = result_of(&serve_with_substitute(&files, ""), &json!({"prompt": "Why?", "response": response}));
    assert!(result["substitute"] == -50.0 && result.to_string().contains("add ,turns to the policy"), "{result}");
}

#[test]
fn an_undeclared_episode_that_is_too_long_is_named() {
    let response = format!("a<|im_end|>\n<|im_start|>user\n{}<|im_end|>\n<|im_start|>assistant\nb", "4 ".repeat(300));
    let files = Files::new();
    let result = result_of(&serve_with_substitute(&files, ""), &json!({"prompt": "Why?", "response": response}));
    assert!(result["status"] == "too_long" && result["guesses"].to_string().contains("response_markup"), "{result}");
}

#[test]
fn a_judge_with_several_criteria_has_a_substitute_for_each_response() {
    let server = UpServer::start(&golden("language-model"), &["--judge", "default"]);
    let row =
        json!({"prompt": "Why?", "responses": (["8</s><|im_end|>"; 3]), "rubric": ["It is right.", "It is short."]});
    let address = "/assay/v1/score?missing=-50&unread=refuse&policy_format=chatml";
    let (_, answer) = post(&server.endpoint, address, &json!({"items": [row]}));
    assert!((0..3).all(|index| answer["items"][0]["results"][index]["substitute"] == -50.0), "{answer}");
}

#[test]
fn a_result_is_a_turn_also_without_the_quotes_of_its_template() {
    let template = "{% for m in messages %}<|im_start|>{{ m.role }}\n\
        {{ m.content | tojson if m.role == 'tool' else m.content }}{{ m.tool_calls | tojson if m.tool_calls }}<|im_end|>\n\
        {% endfor %}{{ '<|im_start|>assistant\n' if add_generation_prompt }}";
    let folder = ModelFolder::copy_golden("qwen3").write("chat_template.jinja", template);
    let rows = ["\"12\"", "12"].map(|result| {
        let response = format!("a<|im_end|>\n<|im_start|>tool\n{result}<|im_end|>\n<|im_start|>assistant\nb");
        json!({"prompt": "Why?", "response": response})
    });

    let scores = score(folder.path(), &["--policy", &format!("{},turns", folder.path_str())], jsonl(rows)).all_scores();
    assert_eq!(scores[0], scores[1]);
}
