//! Tests `--dtype int8` with the features that its second rows and its balance touch. `golden.rs` and `prefix_bits.rs`
//! test its error and its bits.

use model::WeightFiles;
use serde_json::{Value, json};
use tests::{golden, repo_root};

use crate::support::adapters::{self, adapter, compare_mixed};
use crate::support::assay::{assay, golden_rows, jsonl, messages, score, token_ids};
use crate::support::folder::{ModelFolder, StoredTensor, WEIGHTS, question};
use crate::support::up::UpServer;
use crate::support::{heads, replica};

const INT8: &str = "--dtype=int8";
/// In standard deviations of the scores. A wrong row or a missing adapter gives about 1.
const MAX_ERROR: f32 = 0.15;

/// Returns the root mean square error, in standard deviations of the rows' scores.
fn error(scores: &[f32], rows: &[Value]) -> f32 {
    let expected: Vec<_> = rows.iter().map(|row| row["score"].as_f64().unwrap() as f32).collect();
    let mean = expected.iter().sum::<f32>() / expected.len() as f32;
    let distance = |other: &[f32]| other.iter().zip(&expected).map(|(a, b)| (a - b).powi(2)).sum::<f32>().sqrt();
    assert_eq!(scores.len(), rows.len());
    distance(scores) / distance(&vec![mean; expected.len()])
}

/// Every token is pooled, so each has an ordinary and a second row, and these fill several blocks.
#[test]
fn the_score_of_a_step_has_the_bits_of_a_conversation_that_ends_there() {
    for name in ["gemma2-v5", "qwen3_5"] {
        let ids = token_ids(&golden_rows(name)[0]).repeat(2);
        let positions: Vec<usize> = (1..=ids.len()).collect();
        let stepped = score(&golden(name), &[INT8], jsonl([json!({ "input_ids": ids, "step_positions": positions })]));
        let steps: Vec<f32> = serde_json::from_value(stepped.lines[0]["steps"][0].clone()).unwrap();

        // the first prefixes are too short to be shared
        let ends = (1..ids.len()).step_by(37).chain([2, ids.len()]);
        let parts = score(&golden(name), &[INT8], jsonl(ends.clone().map(|end| json!({ "input_ids": ids[..end] }))));
        assert_eq!(parts.all_scores(), ends.map(|end| steps[end - 1]).collect::<Vec<_>>(), "{name}");
    }
}

#[test]
fn a_head_that_reads_the_prompt_is_close_to_its_formula() {
    let rows = heads::rows("armorm");
    let scores = score(heads::with_head("armorm", false).path(), &[INT8], messages(&rows)).all_scores();
    assert!(error(&scores, &rows) < MAX_ERROR, "{}", error(&scores, &rows));
}

#[test]
fn adapters_are_close_to_peft_and_never_rounded_into_their_base() {
    for name in ["gemma2-lora", "qwen3_5-lora"] {
        assert_eq!(compare_mixed(name, 2, &[replica::int8(); 2]), 0.0, "{name}");

        let rows = adapters::rows(name);
        let error = error(&score(&adapter(name), &[INT8], messages(&rows)).all_scores(), &rows);
        assert!(error < MAX_ERROR, "{name}: an error of {error} standard deviations");
    }
}

#[test]
fn the_fingerprint_has_the_number_of_ranks_and_not_that_of_threads() {
    let run = |flags: &[&str]| {
        let output = score(&golden("qwen3"), &[&[INT8], flags].concat(), question());
        (output.stats["fingerprint"].clone(), output.all_scores())
    };
    assert_eq!(run(&["--threads=1"]), run(&["--threads=3"]));
    assert_ne!(run(&[]).0, run(&["--tensor-parallel=2"]).0);
}

/// The balance of a matrix depends on its norm, which may be in another file.
#[test]
fn models_share_no_matrix_whose_neighbor_differs() {
    const NORM: &str = "model.layers.0.post_attention_layernorm.weight";
    let folder = ModelFolder::copy_golden("qwen3").edit_tensors(WEIGHTS, |tensors| _ = tensors.remove(NORM));
    let config = replica::config("qwen3");
    let load = |scale: f32| {
        let norm = folder.path().join(format!("norm-{scale}.safetensors"));
        let tensors = [(NORM.to_owned(), StoredTensor::sines(&[config.hidden], 0, scale))];
        crate::support::folder::write_tensors(&norm, &tensors.into());
        let files = WeightFiles::from(vec![folder.path().join(WEIGHTS), norm]);
        replica::load_from(config.clone(), files, 1, vec![replica::int8()])
    };

    let ids = [token_ids(&golden_rows("qwen3")[0]).into()];
    let alone = replica::scores(&load(0.7), &ids);
    let _other = load(3.0);
    assert_eq!(replica::scores(&load(0.7), &ids), alone);
}

#[test]
fn new_weights_and_waking_give_the_bits_of_a_fresh_start() {
    let server = UpServer::start(&golden("qwen3"), &[INT8]);
    let rows = messages(&golden_rows("qwen3")[..3]);
    let run = |arguments: &[&str], input: &str| {
        let call = assay(&[arguments, &["--endpoint", &server.endpoint]].concat(), input.as_bytes());
        assert_eq!(call.status, Some(0), "{}", call.stderr);
        call.stdout
    };

    run(&["models", "load", "--promote", "--adapter", adapter("qwen3-lora").to_str().unwrap()], "");
    run(&["models", "sleep"], "");
    run(&["models", "wake"], "");
    assert_eq!(run(&["score"], &rows), score(&adapter("qwen3-lora"), &[INT8], &rows).call.stdout);
}

#[test]
fn known_answers_pass_and_halved_ones_do_not() {
    let with_answers = |factor: f64| {
        let known =
            |row: Value| json!({ "messages": row["messages"], "expected": factor * row["score"].as_f64().unwrap() });
        let folder = ModelFolder::copy_golden("gemma2-v5");
        let folder = folder.write("known_answers.jsonl", jsonl(golden_rows("gemma2-v5").into_iter().map(known)));
        score(folder.path(), &[INT8], question()).call
    };

    let right = with_answers(1.0);
    assert!(right.status == Some(0) && !right.stderr.contains("known answers"), "{}", right.stderr);
    let halved = with_answers(0.5);
    assert!(halved.status == Some(2) && halved.stderr.contains("known answers"), "{}", halved.stderr);
    assert!(halved.stderr.contains("int8 is a likely cause"), "{}", halved.stderr);
}

#[test]
fn inspect_counts_half_the_bytes_of_bf16_for_the_layers() {
    let folder = ModelFolder::copy_golden("llama-sharded");
    let [bf16, int8] = ["--dtype=bf16", INT8].map(|dtype| folder.inspect(&[dtype])["bytes_of_rank"].as_f64().unwrap());

    // the embedding keeps its dtype, and matrices this small have large shares of scales
    assert!((0.5..0.62).contains(&(int8 / bf16)), "{int8} of {bf16}");
}

#[test]
fn encoders_are_refused_with_the_dtype_to_use() {
    for encoder in ["bert", "deberta-v3"] {
        let call = score(&repo_root().join("tests/golden/encoders").join(encoder), &[INT8], question()).call;
        assert!(call.status == Some(2) && call.stderr.contains("int16"), "{}", call.stderr);
    }
}
