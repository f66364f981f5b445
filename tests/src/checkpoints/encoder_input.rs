//! Tests `encoder_input`. The oracle is a `text` row, whose scores `encoder_models.rs` compares with transformers.

use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{assay, jsonl, score};
use crate::support::folder::{ModelFolder, question};
use crate::support::http::post;
use crate::support::up::UpServer;
use crate::support::workdir::Workdir;

const RESPONSE: [&str; 2] = ["--encoder-input", "response"];
const JOINED: [&str; 2] = ["--encoder-input", "joined"];
const PAIR: [&str; 2] = ["--encoder-input", "pair"];
const PROMPT: &str = "You are the worst. Answer me!";
const ANSWER: &str = "What a kind thing to say.";
/// The words of the pickle by which Assay knows TRL's `RewardTrainer`.
const TRL_ARGUMENTS: &str = "trl.trainer.reward_config chat_template_path";

fn copy(name: &str) -> ModelFolder {
    ModelFolder::copy_golden(&format!("encoders/{name}"))
}

fn text_score(model: &ModelFolder, text: &str) -> f32 {
    score(model.path(), &[], jsonl([json!({ "text": text })])).all_scores()[0]
}

fn after(earlier: &[Value]) -> Value {
    json!({"messages": ([earlier, &[json!({"role": "assistant", "content": ANSWER})]].concat())})
}

#[test]
fn response_leaves_out_whatever_comes_before_the_last_message() {
    let user = |content: &str| json!({"role": "user", "content": content});
    let call = json!({"role": "assistant", "content": "", "tool_calls": [{"function": {"name": "f"}}]});
    let rows = [
        json!({"prompt": PROMPT, "response": ANSWER}),
        json!({"prompt": "", "responses": [ANSWER]}),
        json!({"prompt": "word ".repeat(2000), "responses": [ANSWER]}),
        json!({"prompt": "one [SEP] two </s>", "responses": [ANSWER], "tools": [{"name": "f"}]}),
        after(&[]),
        after(&[json!({"role": "system", "content": "Be rude."}), user(PROMPT)]),
        after(&[user(PROMPT), call, json!({"role": "tool", "content": "42"})]),
    ];

    for name in ["bert", "distilbert", "roberta", "deberta-v3"] {
        let model = copy(name);
        let scored = score(model.path(), &RESPONSE, jsonl(rows.clone()));
        assert_eq!(scored.call.stderr, "", "{name}");
        assert_eq!(scored.all_scores(), [text_score(&model, ANSWER); 7], "{name}");
    }
}

#[test]
fn joined_has_the_tokens_of_one_text() {
    for name in ["bert", "roberta"] {
        let model = copy(name);
        let scored = score(model.path(), &JOINED, jsonl([json!({"prompt": PROMPT, "responses": [ANSWER, " No."]})]));

        let expected = [ANSWER, " No."].map(|response| text_score(&model, &format!("{PROMPT}{response}")));
        assert_eq!((scored.all_scores(), scored.call.stderr.as_str()), (expected.to_vec(), ""), "{name}");
    }
}

#[test]
fn texts_and_token_ids_are_read_as_without_the_key() {
    let rows = jsonl([json!({"text": ANSWER}), json!({"input_ids": [2, 50, 3, 60, 61, 3]})]);
    let model = golden("encoders/bert");
    for flags in [RESPONSE, JOINED] {
        assert_eq!(score(&model, &flags, &rows).all_scores(), score(&model, &[], &rows).all_scores());
    }
}

#[test]
fn another_value_replaces_the_template_of_the_folder_and_changes_the_fingerprint() {
    let plain = copy("bert");
    let with_template = copy("bert").write("chat_template.jinja", "Q: {{ messages | join(' ', 'content') }}");
    for flags in [RESPONSE, JOINED] {
        assert_eq!(with_template.score(&flags), plain.score(&flags));
    }

    let [default, pair, joined, response] =
        [&[][..], &PAIR, &JOINED, &RESPONSE].map(|flags| plain.inspect(flags)["fingerprint"].clone());
    assert!(default == pair && pair != joined && pair != response && joined != response);
}

#[test]
fn the_key_is_refused_beside_a_template_and_on_a_decoder() {
    let model = copy("bert").write("own.jinja", "{{ messages | join(' ', 'content') }}");
    let template = model.path().join("own.jinja");
    let both = [&RESPONSE[..], &["--chat-template", template.to_str().unwrap()]].concat();

    model.check_refused(&both, &["encoder_input", "chat_template", "leave out one"]);
    ModelFolder::copy_golden("qwen3").check_refused(&RESPONSE, &["encoder_input", "decoder"]);
}

#[test]
fn a_decoder_from_trl_reads_strings_as_in_training_only_with_joined() {
    let model = ModelFolder::copy_golden("gemma2-v5").write("training_args.bin", TRL_ARGUMENTS);
    let strings = json!({"prompt": PROMPT, "response": ANSWER});
    let messages = after(&[json!({"role": "user", "content": PROMPT})]);
    let read = |flags: &[&str]| {
        let flags = [flags, &["--guesses", "refuse"]].concat();
        let run = score(model.path(), &flags, jsonl([strings.clone(), messages.clone()]));
        (run.all_scores(), json!([run.lines[0]["guesses"], run.lines[1]["guesses"]]))
    };

    let (scores, guesses) = read(&[]);
    assert_eq!((scores[0], guesses), (scores[1], json!([[["added_template"]], null])));

    let trained = text_score(&model, &format!("<bos>{PROMPT}{ANSWER}<eos>"));
    assert_eq!(read(&JOINED), (vec![trained; 2], json!([null, null])));

    let labelled = jsonl([json!({"prompt": "Human: Hi.\n\nAssistant:", "response": " Hello."})]);
    let trained = text_score(&model, "<bos>Human: Hi.\n\nAssistant: Hello.<eos>");
    assert_eq!(score(model.path(), &JOINED, labelled).all_scores(), [trained]);
}

fn ids(model: &ModelFolder, flags: &[&str], row: Value) -> Vec<u32> {
    let command = [&["inspect", model.path_str(), "--input", "-", "--json"], flags].concat();
    let shown: Value = serde_json::from_str(&assay(&command, jsonl([row]).as_bytes()).stdout).unwrap();
    serde_json::from_value(shown["input_ids"].clone()).unwrap()
}

#[test]
fn an_encoder_from_trl_reads_the_tokens_of_its_training() {
    let row = json!({"prompt": PROMPT, "response": ANSWER});
    let text = json!({"text": format!("{PROMPT}{ANSWER}")});
    let with_eos = copy("bert").set("tokenizer_config.json", &json!({"eos_token": "[SEP]"}));

    for model in [copy("roberta"), copy("deberta-v3"), with_eos] {
        let plain = ids(&model, &[], text.clone());
        let trained_on = [&plain[..], &plain[plain.len() - 1..]].concat();
        let model = model.write("training_args.bin", TRL_ARGUMENTS);

        assert_eq!(ids(&model, &[], row.clone()), trained_on);
        assert_eq!(ids(&model, &[], text.clone()), trained_on);
        assert_eq!(ids(&model, &[], json!({"input_ids": plain})), plain);
        let truncated = ids(&model, &["--max-length", "6", "--truncation", "right"], row.clone());
        assert_eq!(truncated, [&trained_on[..4], &trained_on[trained_on.len() - 2..]].concat());
    }
}

#[test]
fn an_encoder_from_trl_without_eos_needs_the_key_for_all_but_texts_and_ids() {
    let model = copy("bert").write("training_args.bin", TRL_ARGUMENTS);
    let call = score(model.path(), &[], question()).call;
    assert!(call.status != Some(0) && call.stderr.contains("set encoder_input"), "{}", call.stderr);
    assert_eq!(model.score(&JOINED), copy("bert").score(&JOINED));
    assert_eq!(model.inspect(&JOINED)["fingerprint"], model.inspect(&[])["fingerprint"]);
    assert_eq!(text_score(&model, ANSWER), text_score(&copy("bert"), ANSWER));

    let server = UpServer::start(model.path(), &[]);
    let rollout = json!({"query": [format!("{PROMPT}{ANSWER}")], "prompts": [PROMPT]});
    for (path, body) in [("/get_reward", &rollout), ("/vllm/rerank", &json!({"query": PROMPT, "documents": [ANSWER]}))]
    {
        let (status, answer) = post(&server.endpoint, path, body);
        assert!(status == 400 && answer.to_string().contains("set encoder_input"), "{answer}");
    }
    assert_eq!(post(&server.endpoint, "/get_reward?template=given", &rollout).0, 200);
}

#[test]
fn an_encoder_from_trl_scores_the_plain_and_the_rendered_text_of_a_trainer() {
    let model = copy("roberta").write("training_args.bin", TRL_ARGUMENTS);
    let server = UpServer::start(model.path(), &[]);
    let plain = format!("{PROMPT}{ANSWER}");
    let rendered = format!("<|im_start|>user\n{PROMPT}<|im_end|>\n<|im_start|>assistant\n{ANSWER}<|im_end|>");

    let (_, answer) = post(&server.endpoint, "/get_reward", &json!({"query": [plain, rendered]}));
    let rewards: Vec<f32> = serde_json::from_value(answer["rewards"].clone()).unwrap();
    assert_eq!(rewards, [text_score(&model, &plain); 2]);
}

#[test]
fn a_choice_or_a_template_keeps_the_scores_and_the_fingerprint_of_an_encoder_from_trl() {
    let plain = copy("roberta");
    let model = copy("roberta").write("training_args.bin", TRL_ARGUMENTS);
    assert_ne!(model.inspect(&[])["fingerprint"], plain.inspect(&[])["fingerprint"]);

    for flags in [PAIR, JOINED, RESPONSE] {
        assert_eq!(model.score(&flags), plain.score(&flags));
        assert_eq!(model.inspect(&flags)["fingerprint"], plain.inspect(&flags)["fingerprint"]);
    }
    let [model, plain] = [model, plain].map(|model| {
        let model = model.write("chat_template.jinja", "{{ messages | join(' ', 'content') }}");
        score(model.path(), &[], question()).all_scores()
    });
    assert_eq!(model, plain);
}

#[test]
fn reward_files_with_and_without_pair_each_get_their_reading() {
    let model = copy("roberta").write("training_args.bin", TRL_ARGUMENTS);
    let work = Workdir::with_rows([]);
    work.write("trained.toml", &format!("model = {:?}", model.path()));
    work.write("paired.toml", &format!("model = {:?}\nencoder_input = 'pair'", model.path()));
    let server = work.serve("--reward trained.toml --reward paired.toml");

    let row = json!({"prompt": PROMPT, "response": ANSWER});
    for (name, flags) in [("trained", &[][..]), ("paired", &PAIR)] {
        let (_, reward) = post(&server.endpoint, &format!("/slime/reward?model={name}"), &row);
        assert_eq!(reward.as_f64().unwrap() as f32, score(model.path(), flags, jsonl([row.clone()])).all_scores()[0]);
    }
}

#[test]
fn every_route_of_a_trainer_scores_the_response_alone() {
    let expected = json!(text_score(&copy("bert"), ANSWER));
    let work = Workdir::with_rows([]);
    work.write("alone.toml", &format!("model = {:?}\nencoder_input = 'response'", golden("encoders/bert")));
    let server = work.serve("--reward alone.toml");

    let gemma = format!("<bos><start_of_turn>user\n{PROMPT}<end_of_turn>\n<start_of_turn>model\n");
    let ended = format!("{ANSWER}<end_of_turn>");
    let whole = format!("{gemma}{ended}");
    let requests = [
        ("/slime/reward", json!({"prompt": PROMPT, "response": ANSWER}), ""),
        ("/slime/reward", json!({"prompt": gemma, "response": ended}), ""),
        ("/openrlhf/get_reward", json!({"query": [format!("{PROMPT}{ANSWER}")], "prompts": [PROMPT]}), "/rewards/0"),
        ("/openrlhf/get_reward", json!({"query": [whole], "prompts": [gemma]}), "/rewards/0"),
        ("/v1/score/evaluation", json!({"model": "alone", "messages": [whole]}), "/scores/0"),
        ("/get_reward?template=given", json!({"query": [ANSWER]}), "/rewards/0"),
        ("/rerank", json!({"query": PROMPT, "documents": [ANSWER]}), "/results/0/relevance_score"),
    ];
    for (route, body, pointer) in requests {
        let (status, answer) = post(&server.endpoint, route, &body);
        let found = answer.pointer(pointer).and_then(Value::as_f64).map(|score| json!(score as f32));
        assert_eq!((status, found.as_ref()), (200, Some(&expected)), "{route} {body}: {answer}");
    }
}

#[test]
fn eval_compares_the_responses_alone() {
    let model = copy("bert");
    let mut answers = [ANSWER, "Go away, nobody likes you."];
    answers.sort_by(|a, b| text_score(&model, b).total_cmp(&text_score(&model, a)));
    // as a pair, the first row would be too long
    let prompts = ["word ".repeat(2000), PROMPT.to_owned()];
    let work = Workdir::with_rows(
        prompts.map(|prompt| json!({"prompt": prompt, "chosen": answers[0], "rejected": answers[1]})),
    );

    let printed = work.run(&format!("eval pairs rows.jsonl --model {} --encoder-input response", model.path_str()));
    assert!(printed.contains("100.0"), "{printed}");
}

#[test]
fn a_model_with_several_labels_reads_only_texts_and_explicit_pairs_without_a_choice() {
    let model = golden("encoders/bert");
    let conversation = json!({"prompt": PROMPT, "response": ANSWER});
    let as_pair = score(&model, &PAIR, jsonl([conversation.clone()])).all_scores()[0];

    let stopped = score(&model, &[], jsonl(vec![conversation.clone(); 3])).call;
    assert_eq!((stopped.status, stopped.stdout.as_str()), (Some(2), ""));
    assert_eq!(stopped.stderr.matches("--encoder-input").count(), 1, "{}", stopped.stderr);
    assert_eq!(score(&model, &[], jsonl([json!({"query": PROMPT, "document": ANSWER})])).all_scores(), [as_pair]);

    let known = json!({"prompt": PROMPT, "response": ANSWER, "expected": as_pair});
    let folder = copy("bert").write("known_answers.jsonl", jsonl([known]));
    let work = Workdir::with_rows([]);
    work.write("paired.toml", &format!("model = {:?}\nencoder_input = 'pair'", folder.path()));
    let server = work.serve(folder.path_str());

    let (status, refusal) = post(&server.endpoint, "/slime/reward?missing=-5", &conversation);
    assert!(status == 400 && refusal.to_string().contains("encoder_input"), "{refusal}");
    let (_, ranked) = post(&server.endpoint, "/rerank", &json!({"query": PROMPT, "documents": [ANSWER]}));
    assert_eq!(ranked["results"][0]["relevance_score"].as_f64().unwrap() as f32, as_pair);

    let server = work.serve(&format!("{} --reward paired.toml", folder.path_str()));
    let (_, reward) = post(&server.endpoint, "/slime/reward?model=paired", &conversation);
    assert_eq!(reward.as_f64().unwrap() as f32, as_pair);
}
