//! Tests GPM, whose responses have no scores of their own: the outputs of its replicas, and the preferences that a
//! gateway makes of them.

use std::fs;
use std::path::Path;

use model::{Compute, Device, Dtype};
use serde_json::{Value, json};
use tests::add_up;

use crate::support::adapters::open_with_head;
use crate::support::assay::{ScoreOutput, jsonl, score, token_ids};
use crate::support::folder::{WEIGHTS, check_score, read_tensors, write_tensors};
use crate::support::golden::{TOLERANCE, check_scores};
use crate::support::heads::{rows, with_head};
use crate::support::http::post;
use crate::support::replica;
use crate::support::up::UpServer;

/// The flags that confirm the formula.
const CONFIRMED: [&str; 2] = ["--reward-head", "gpm"];

/// Returns the prompt and the responses of golden rows with one prompt.
fn group(rows: &[Value]) -> Value {
    let responses: Vec<_> = rows.iter().map(|row| &row["messages"][1]["content"]).collect();
    json!({ "prompt": [rows[0]["messages"][0]], "responses": responses })
}

fn errors(scored: &ScoreOutput, line: usize) -> Vec<&str> {
    let errors = scored.lines[line]["errors"].as_array().unwrap();
    errors.iter().map(|error| error.as_str().unwrap()).collect()
}

fn change_config(folder: &Path, fields: &Value) {
    let file = folder.join("config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    config.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    fs::write(file, config.to_string()).unwrap();
}

#[test]
fn replicas_return_the_vector_and_the_weights_of_the_prompt() {
    let folder = with_head("gpm", false);
    let model = open_with_head(folder.path(), "gpm");
    let rows = rows("gpm");
    let sequences: Vec<_> = rows.iter().map(|row| token_ids(row).into()).collect();

    let outputs = |ranks: usize, compute: Compute| {
        let replica = replica::load_from(model.main.config.clone(), model.weights(), 1, vec![compute; ranks]);
        let partials = replica.partials(replica.submit(replica::step(&sequences))).unwrap();
        let outputs: Vec<_> = (0..rows.len()).map(|index| add_up(&partials, index).unwrap()).collect();

        for (found, row) in outputs.iter().zip(&rows) {
            let expected = row["outputs"].as_object().unwrap().values().skip(1);
            assert_eq!((found.score, found.others.len()), (0.0, expected.len()));
            for (found, expected) in found.others.iter().zip(expected) {
                assert!((f64::from(*found) - expected.as_f64().unwrap()).abs() < TOLERANCE, "{found}, not {expected}");
            }
        }
        outputs
    };

    let one_rank = outputs(1, Compute::default());
    for ranks in [2, 4] {
        assert_eq!(outputs(ranks, Compute::default()), one_rank, "{ranks} ranks: other bits");
    }
    outputs(2, Compute::new(Device::HostKernels, Some(Dtype::F32), 5000).unwrap());
}

#[test]
fn a_score_is_the_mean_preference_over_the_other_responses() {
    let folder = with_head("gpm", false);
    let rows = rows("gpm");
    let reversed: Vec<_> = rows[2..].iter().rev().cloned().collect();
    let input = jsonl([group(&rows[..2]), group(&rows[2..]), group(&reversed)]);

    let scored = score(folder.path(), &CONFIRMED, &input);
    let scores = scored.all_scores();
    check_scores("gpm", &scores[..6], &rows);
    assert_eq!(scores[0], -scores[1]);
    assert!(scores[2..6].iter().eq(scores[6..].iter().rev()), "{scores:?}");
    assert_eq!(scored.lines[0]["score_name"], "preference");
    assert_eq!(scored.call.stderr, "");

    let refused = score(folder.path(), &[], &input).call;
    assert!(refused.status == Some(2) && refused.stderr.contains("pass --reward-head gpm"), "{}", refused.stderr);
    change_config(folder.path(), &json!({ "reward_head": "gpm" }));
    assert_eq!(score(folder.path(), &[], &input).all_scores(), scores);
}

#[test]
fn cached_responses_are_compared_with_their_new_group() {
    let folder = with_head("gpm", false);
    let rows = rows("gpm");
    let up = UpServer::start(folder.path(), &CONFIRMED);
    let scores = |rows: &[Value]| -> Vec<f32> {
        let (_, answer) = post(&up.endpoint, "/assay/v1/score", &json!({ "items": [group(rows)] }));
        let results = answer["items"][0]["results"].as_array().unwrap();
        results.iter().map(|result| result["score"].as_f64().unwrap() as f32).collect()
    };

    let pair = scores(&rows[2..4]);
    check_scores("gpm", &scores(&rows[2..]), &rows[2..]);
    assert_eq!(scores(&rows[2..4]), pair);

    let (_, answer) = post(&up.endpoint, "/assay/v1/versions/compare", &json!({ "generation": 2 }));
    assert!(answer.to_string().contains("compares responses"), "{answer}");

    let (status, answer) = post(&up.endpoint, "/vllm/classify", &json!({ "input": "a" }));
    assert!(status == 400 && answer.to_string().contains("two or more responses"), "{answer}");
}

#[test]
fn a_response_alone_has_no_score() {
    let folder = with_head("gpm", false);
    change_config(folder.path(), &json!({ "mean": 1.0, "std": 2.0 }));
    let rows = rows("gpm");

    let alone = [json!({ "messages": rows[0]["messages"] }), json!({ "input_ids": rows[0]["input_ids"] })];
    let refused = score(folder.path(), &CONFIRMED, jsonl(alone.into_iter().chain([group(&rows[..1])])));
    for line in 0..3 {
        assert!(errors(&refused, line)[0].contains("two or more responses"), "{:?}", refused.lines);
    }

    let pair = jsonl([group(&rows[..2])]);
    for (flags, advice) in
        [(&["--normalize"][..], "leave out normalize"), (&["--step-token", "<|eot_id|>"], "step_token")]
    {
        let refused = score(folder.path(), &[&CONFIRMED, flags].concat(), &pair);
        assert!(errors(&refused, 0).iter().all(|error| error.contains(advice)), "{:?}", refused.lines);
    }

    let answers = json!({ "messages": rows[0]["messages"], "score": 0.0 });
    fs::write(folder.path().join("known_answers.jsonl"), jsonl([answers])).unwrap();
    change_config(folder.path(), &json!({ "reward_head": "gpm" }));
    let stderr = score(folder.path(), &[], &pair).call.stderr;
    assert!(stderr.contains("only compares responses"), "{stderr}");
}

#[test]
fn responses_fail_together() {
    let folder = with_head("gpm", false);
    let rows = rows("gpm");
    let mut too_long = group(&rows[..2]);
    too_long["responses"][1] = json!("wall ".repeat(500));

    let scored =
        score(folder.path(), &["--reward-head", "gpm", "--max-length", "200"], jsonl([too_long, group(&rows[..2])]));
    assert_eq!(scored.scores()[..2], [None, None]);
    assert!(errors(&scored, 0)[0].contains("compared with responses[1]"), "{:?}", scored.lines);
    check_scores("gpm", &scored.scores().into_iter().flatten().collect::<Vec<_>>(), &rows[..2]);
}

#[test]
fn truncation_keeps_both_bos_tokens_and_eos() {
    let folder = with_head("gpm", false);
    let row = &rows("gpm")[1];
    let ids = token_ids(row);
    let up = UpServer::start(folder.path(), &CONFIRMED);
    let truncated = |side: &str| {
        let options = json!({ "max_length": ids.len() - 3, "truncation": side });
        let body = json!({ "items": [{ "messages": row["messages"] }], "options": options });
        post(&up.endpoint, "/assay/v1/tokenize", &body).1["items"][0]["results"][0]["ids"].take()
    };

    assert_eq!(truncated("right"), json!([&ids[..ids.len() - 4], &ids[ids.len() - 1..]].concat()));
    assert_eq!(truncated("left"), json!([&ids[..2], &ids[5..]].concat()));
}

/// Replicas refuse a gateway with another digest. One that does not know GPM has that of the classifier's rule.
#[test]
fn gateways_that_would_not_compare_have_another_digest() {
    let folder = with_head("gpm", false);
    let digest = |reward_head: &str| {
        let mut spec = assembly::ModelSpec { source: folder.path().display().to_string(), ..Default::default() };
        spec.readout.head = Some(reward_head.to_owned());
        spec.readout.bos = Some(architecture::Start::One);
        let model = assembly::open(&spec, &checkpoint::HubOptions::default(), assembly::Purpose::Describe).unwrap();
        model.text_digest().unwrap()
    };

    assert_ne!(digest("gpm"), digest("linear"));
}

#[test]
fn the_weights_tell_the_length_of_the_vector() {
    let folder = with_head("gpm", false);
    let file = folder.path().join(WEIGHTS);
    let mut tensors = read_tensors(&file);
    for name in ["value_head.weight", "prompt_head.weight"] {
        let tensor = tensors.get_mut(name).unwrap();
        tensor.shape[0] /= 3;
        tensor.data.truncate(tensor.data.len() / 3);
    }
    write_tensors(&file, &tensors);

    // with two components, the preference is the sine of the angle between the vectors
    let rows = rows("gpm");
    let angle = |outputs: &Value| outputs["vector_1"].as_f64().unwrap().atan2(outputs["vector_0"].as_f64().unwrap());
    let expected = (angle(&rows[1]["outputs"]) - angle(&rows[0]["outputs"])).sin();
    check_score(score(folder.path(), &CONFIRMED, jsonl([group(&rows[..2])])).all_scores()[0], expected);
}
