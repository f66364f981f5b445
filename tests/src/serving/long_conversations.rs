//! Tests conversations that are longer than a step, from flags to refusal: their bits, the calls beside them, the limit
//! that the prefix cache sets, and the lengths that must not follow it.

use proto::v1;
use proto::v1::reward_service_client::RewardServiceClient;
use serde_json::json;
use tests::{golden, repo_root};

use crate::support::assay::{ScoreOutput, assay, jsonl, score};
use crate::support::folder::ModelFolder;
use crate::support::heads::with_head;
use crate::support::http::post;
use crate::support::long_conversations::{row, score_at, start_without_overdue_work, status};
use crate::support::prefix_pool::{MODEL, PAGE_BYTES, dialogue};
use crate::support::up::UpServer;

const SMALL_STEPS: [&str; 2] = ["--max-batch-tokens", "256"];
/// Flags that compute each conversation in one step.
const NO_CACHE: [&str; 2] = ["--prefix-cache", "0"];

fn first_error(scored: &ScoreOutput) -> &str {
    assert_eq!(scored.lines[0]["status"], json!(["too_long"]), "{}", scored.call.stderr);
    scored.lines[0]["errors"][0].as_str().unwrap()
}

#[test]
fn several_steps_give_the_bits_of_one() {
    let with_steps = json!({ "input_ids": &dialogue(2, 900)[..], "step_positions": [5, 256, 257, 700, 900] });
    let input = jsonl([row(0, 1100), row(1, 257), with_steps, row(3, 20)]);

    for (name, ranks) in [("qwen3", "2"), ("qwen3_5", "1")] {
        let one_step = score(&golden(name), &NO_CACHE, &input);
        assert_eq!((one_step.all_scores().len(), one_step.lines[2]["steps"][0].as_array().unwrap().len()), (4, 5));

        let server = UpServer::start(&golden(name), &[&SMALL_STEPS[..], &["--tensor-parallel", ranks]].concat());
        assert_eq!(score_at(&server, &[], &input).lines, one_step.lines, "{name}");
        assert_eq!(score(&golden(name), &SMALL_STEPS, &input).lines, one_step.lines, "{name}");
    }
}

#[test]
fn a_long_prompt_is_computed_once_for_its_responses() {
    let prompt = "Is 12 + 30 = 42, and why? ".repeat(60);
    let input = jsonl([json!({ "prompt": prompt, "responses": ["Yes.", "No.", "It is.", "Who knows?"] })]);

    for name in ["qwen3", "qwen3_5"] {
        let one_step = score(&golden(name), &NO_CACHE, &input);
        let once = one_step.stats["computed_tokens"].as_u64().unwrap();
        assert!(once > 2 * 256, "{once} tokens are too few to prove anything");

        let server = start_without_overdue_work(&golden(name), &[&SMALL_STEPS[..], &["--replicas", "2"]].concat());
        let scored = score_at(&server, &[], &input);
        assert_eq!(scored.all_scores(), one_step.all_scores(), "{name}");
        // each response may compute the last page of the prompt again
        assert!(scored.stats["computed_tokens"].as_u64().unwrap() < once + 4 * 64, "{name}: {}", scored.stats);
    }
}

#[tokio::test]
async fn a_small_call_is_answered_before_an_earlier_long_one() {
    let server = UpServer::start(&golden("qwen3"), &["--max-batch-tokens", "128", "--threads", "1"]);
    let request = |id: u64, tokens: usize| {
        let ids = v1::TokenIds { ids: dialogue(id as usize, tokens).to_vec() };
        v1::ScoreStreamRequest { id, item: Some(v1::item::Input::TokenIds(ids).into()), options: None }
    };

    // the items of a stream reach the replica in their order
    let requests = tokio_stream::iter([request(1, 6000), request(2, 20)]);
    let mut client = RewardServiceClient::connect(format!("http://{}", server.endpoint)).await.unwrap();
    let mut responses = client.score_stream(requests).await.unwrap().into_inner();

    for id in [2, 1] {
        let response = responses.message().await.unwrap().unwrap();
        assert_eq!((response.id, response.item.unwrap().results[0].status()), (id, v1::Status::Ok));
    }
}

#[test]
fn the_prefix_cache_sets_the_limit() {
    let eight_pages = format!("{}B", 8 * PAGE_BYTES);
    let flags = [&SMALL_STEPS[..], &["--prefix-cache", &eight_pages]].concat();
    let server = UpServer::start(&golden(MODEL), &flags);
    let model = &status(&server)["models"][0];
    assert_eq!((&model["max_length"], &model["max_accepted_length"]), (&json!(256), &json!(512)));

    let scored = score_at(&server, &[], &jsonl([row(0, 513), row(1, 512)]));
    let error = first_error(&scored);
    assert!(error.contains("513 tokens exceed the limit of 512") && error.contains("--prefix-cache"), "{error}");
    assert_eq!(scored.lines[1]["status"], json!(["ok"]));

    // a request may name any length up to the limit
    let truncated = score_at(&server, &["--max-length", "400", "--truncate", "right"], &jsonl([row(1, 600)]));
    assert_eq!(truncated.all_scores(), score_at(&server, &[], &jsonl([row(1, 400)])).all_scores());
    let body = json!({ "items": [row(0, 5)], "options": { "max_length": 513 } });
    let (code, refusal) = post(&server.endpoint, "/assay/v1/score", &body);
    assert!(code == 400 && refusal.to_string().contains("513 exceeds the limit of 512 tokens"), "{refusal}");

    // a limit that cannot be kept is refused at the start
    let refused = score(&golden(MODEL), &[&flags[..], &["--max-length", "513"]].concat(), "").call;
    assert!(refused.stderr.contains("--max-length 513 exceeds the 512 tokens"), "{}", refused.stderr);
}

#[test]
fn truncation_and_benchmarks_keep_the_length_of_a_step() {
    let server = UpServer::start(&golden("qwen3"), &SMALL_STEPS);
    let truncated = score_at(&server, &["--truncate", "right"], &jsonl([row(0, 600)]));
    assert_eq!(truncated.all_scores(), score_at(&server, &[], &jsonl([row(0, 256)])).all_scores());

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("pairs.jsonl");
    let pair = |prompt: &str| json!({ "prompt": prompt, "chosen": "Yes.", "rejected": "No." });
    std::fs::write(&file, jsonl([pair("Is it?"), pair(&"Is 12 + 30 = 42? ".repeat(60))])).unwrap();
    let flags = ["--endpoint", &server.endpoint, "--truncate", "none"];
    let call = assay(&[&["eval", "pairs", file.to_str().unwrap()], &flags[..]].concat(), b"");
    assert!(call.stderr.contains("exceed the limit of 256"), "{}", call.stderr);
}

#[test]
fn polar_keeps_the_length_of_a_step() {
    let folder = with_head("internlm2-reward", false);
    let template = repo_root().join("docs/templates/polar.jinja");
    let prompt = json!([{ "role": "user", "content": "Count to 12. ".repeat(100), "reference": "One two." }]);
    let input = jsonl([json!({ "prompt": prompt, "responses": ["Two one."] })]);

    let flags = [&SMALL_STEPS[..], &["--chat-template", template.to_str().unwrap()]].concat();
    let scored = score(folder.path(), &flags, &input);
    assert_eq!(scored.lines[0]["status"], json!(["truncated"]));
    assert_eq!(scored.lines, score(folder.path(), &[&flags[..], &NO_CACHE].concat(), &input).lines);
}

mod slow {
    use super::*;

    #[test]
    fn max_length_raises_the_step_only_without_a_prefix_cache() {
        let folder =
            ModelFolder::copy_golden("qwen3").set("config.json", &json!({ "max_position_embeddings": 10_000 }));
        let input = jsonl([row(0, 8200)]);

        let one_step = score(folder.path(), &[&NO_CACHE[..], &["--max-length", "9000"]].concat(), &input);
        let split = score(folder.path(), &["--max-length", "9000"], &input);
        assert_eq!(split.all_scores(), one_step.all_scores());
        assert_eq!(one_step.stats["steps"], json!(1));
        assert!(split.stats["steps"].as_u64().unwrap() > 1, "{}", split.stats);

        let server = UpServer::start(folder.path(), &[&NO_CACHE[..], &["--max-length", "9000"]].concat());
        assert_eq!(score_at(&server, &[], &input).all_scores(), one_step.all_scores());
        let too_long = score_at(&server, &[], &jsonl([row(0, 9001)]));
        assert!(first_error(&too_long).contains("9001 tokens exceed the limit of 9000"));
    }
}
