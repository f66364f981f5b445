//! Tests many read positions in one conversation: their cost, and their bits in both forward passes.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use model::{Compute, Device, Dtype};
use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{binary, command_with_binary, jsonl};
use crate::support::replica;

/// Number of tokens of the conversation whose time is measured.
const TOKENS: u32 = 2000;
/// Number of times that each input is scored. The median counts.
const ROUNDS: usize = 3;
/// Maximum factor by which read positions increase the processor time. They make a model of three layers compute three
/// whole layers instead of two, which is a factor of 1.5. The rest is for noise.
const MAX_SLOWDOWN: f64 = 2.0;

fn conversation(tokens: u32) -> Vec<u32> {
    (0..tokens).map(|position| 10 + position * position % 601).collect()
}

/// Returns the processor time of `assay score` for one row, in seconds. Other programs hardly change it.
fn processor_time(model: &str, row: Value) -> f64 {
    let folder = tempfile::tempdir().unwrap();
    let input = folder.path().join("row.jsonl");
    fs::write(&input, jsonl([row])).unwrap();

    let script = r#""$0" score --model "$1" --threads 1 <"$2" >/dev/null && times"#;
    let mut shell = command_with_binary(Path::new("sh"), &["-c", script]);
    let output = shell.arg(binary()).arg(golden(model)).arg(&input).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    // the last line has the user time and the system time of the shell's children, as in 0m1.25s
    let seconds = |time: &str| {
        let (minutes, seconds) = time.trim_end_matches('s').split_once('m').unwrap();
        60.0 * minutes.parse::<f64>().unwrap() + seconds.replace(',', ".").parse::<f64>().unwrap()
    };
    String::from_utf8(output.stdout).unwrap().lines().last().unwrap().split_whitespace().map(seconds).sum()
}

#[test]
fn many_positions_have_the_bits_of_conversations_that_end_there() {
    let ids = conversation(100);
    let fork: Vec<u32> = ids[..40].iter().copied().chain([5, 6, 7]).collect();
    let sequences: [Arc<[u32]>; 2] = [ids.into(), fork.into()];
    let reads: Vec<_> = (3..=80).chain([83, 90]).map(|tokens| (0, tokens)).chain([(1, 41), (1, 42)]).collect();

    for (model, device, dtype) in [
        ("gemma2-v5", Device::Cpu, Dtype::F32),
        ("qwen3_5-images", Device::Cpu, Dtype::F32),
        ("gemma2-v5", Device::HostKernels, Dtype::Bf16),
        ("qwen3_5", Device::HostKernels, Dtype::F32),
    ] {
        let replica =
            replica::load_with(model, 1, vec![Compute { device, dtype, step_tokens: 256, ..Compute::default() }]);
        let scores = replica.run(replica::step(&sequences).with_reads(&reads)).unwrap();

        for (&(sequence, tokens), score) in reads.iter().zip(&scores[sequences.len()..]).rev().step_by(9) {
            let alone = replica::scores(&replica, &[sequences[sequence][..tokens].into()]);
            assert_eq!(score.as_ref().unwrap().to_bits(), alone[0].to_bits(), "{model}, {device}, {tokens} tokens");
        }
    }
}

mod timed {
    use super::*;

    #[test]
    fn a_position_after_each_token_costs_about_one_more_layer() {
        let ids = conversation(TOKENS);
        let positions: Vec<u32> = (1..=TOKENS).collect();

        // not qwen3_5, whose only attention is in its last layer: without read positions, it computes one row of it
        for model in ["qwen3", "qwen3_5-images"] {
            let slowdown = |_| {
                let plain = processor_time(model, json!({"input_ids": ids}));
                processor_time(model, json!({"input_ids": ids, "step_positions": positions})) / plain
            };
            let mut slowdowns: Vec<f64> = (0..ROUNDS).map(slowdown).collect();
            slowdowns.sort_by(f64::total_cmp);

            assert!(slowdowns[ROUNDS / 2] < MAX_SLOWDOWN, "{model}: {slowdowns:?}");
        }
    }
}
