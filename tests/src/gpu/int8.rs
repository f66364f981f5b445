//! Tests `--dtype int8` on GPUs: its proof at load, its refusals, and the features that its routes and second rows touch.
//! `crate::numerics` tests its error and its bits with the kernels on the CPU.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use collective::Solo;
use model::{Compute, Device, Footprint, Model};
use serde_json::json;
use tests::golden;

use super::fake::{Machine, machine_variable};
use super::{load_rank, sequences};
use crate::support::adapters::{adapter, compare_mixed};
use crate::support::assay::{self, golden_rows, jsonl, score, token_ids};
use crate::support::folder::{ModelFolder, WEIGHTS};
use crate::support::language_head::{
    LANGUAGE_MODEL, LabeledSequence, answer, bits, expected_logits, open_for_labels, questions,
};
use crate::support::prefix_pool::{dialogue, metric, models, served_scores};
use crate::support::process::read_bytes;
use crate::support::replica;

const MODEL: &str = "gemma2-v5";
const STEP_TOKENS: usize = 160;
const FLAGS: [&str; 4] = ["--device=cuda", "--dtype=int8", "--max-batch-tokens=160", "--prefix-cache=16MiB"];
const FAULT: &str = "FAKE_CUDA_INT8_FAULT";

fn gpu(ordinal: usize) -> Compute {
    replica::int8_on(Device::Cuda(ordinal), STEP_TOKENS)
}

fn load(compute: &Compute) -> Result<Model, model::Error> {
    load_rank(MODEL, Arc::new(Solo), compute)
}

fn load_error() -> String {
    load(&gpu(0)).err().expect("the model has been loaded").to_string()
}

/// Returns the scores of the kernels on the CPU, each conversation alone and without a cache.
fn host_scores(ranks: usize, conversations: &[Arc<[u32]>]) -> Vec<f32> {
    let host = replica::load_with(MODEL, 1, vec![replica::int8_on(Device::HostKernels, 400); ranks]);
    conversations.iter().map(|ids| replica::scores(&host, std::slice::from_ref(ids))[0]).collect()
}

#[test]
fn a_gateway_serves_one_and_two_ranks_with_the_same_bits_in_groups_after_a_prefix_and_after_a_wake() {
    // the last one is longer than a step, and the third ends with the first token after a page
    let conversations = [dialogue(0, 70), dialogue(1, 9), dialogue(0, 129), dialogue(0, 200)];
    for ranks in [1, 2] {
        let expected = host_scores(ranks, &conversations);
        let ranks = format!("--tensor-parallel={ranks}");
        Machine::with_gpus(2).serve(&golden(MODEL), &[&FLAGS[..], &[&ranks]].concat(), |server| {
            assert_eq!(served_scores(server, "first", &conversations[3..]), expected[3..]);
            assert_eq!(served_scores(server, "first", &conversations), expected);
            assert!(metric(server.http(), "assay_shard_tokens_reused_total") >= 128);

            models(server, &["sleep"]);
            models(server, &["wake"]);
            assert_eq!(served_scores(server, "second", &conversations[..2]), expected[..2]);
        });
    }
}

#[test]
fn new_weights_have_the_bits_of_a_fresh_start() {
    let lora = adapter("gemma2-lora");
    let conversations = [dialogue(0, 70)];
    let mut fresh = Vec::new();
    Machine::with_gpus(1).serve(&lora, &FLAGS, |server| fresh = served_scores(server, "first", &conversations));

    Machine::with_gpus(1).serve(&golden(MODEL), &FLAGS, |server| {
        assert_ne!(served_scores(server, "first", &conversations), fresh);
        models(server, &["load", "--promote", "--adapter", lora.to_str().unwrap()]);
        assert_eq!(served_scores(server, "first", &conversations), fresh);
    });
}

#[test]
fn each_planted_fault_is_refused_at_load() {
    let faults = ["balance", "six-bits", "rotation", "second-term", "truncation", "zero-row", "neighbor-scale"];
    for (kernel, rows) in [("convert_int8", "rounded"), ("gated_int8", "fused"), ("norm_int8", "fused")] {
        // the three kernels share their rounding, and the check their comparison
        let quick_faults = if rows == "rounded" { &faults[..] } else { &faults[5..6] };
        for fault in fuzz::by_depth(quick_faults, &faults) {
            Machine::with_gpus(1).set(FAULT, format!("{kernel} {fault}")).set("TEST_ROWS", rows).run(|| {
                let error = load_error();
                assert!(error.starts_with("GPU 0 failed the check at load: int8 with weights ["), "{error}");
                assert!(error.contains(&format!("]: {} rows", machine_variable("TEST_ROWS"))), "{error}");
                assert!(error.contains("choose --dtype bf16"), "{error}");
            });
        }
    }
}

/// Otherwise the test above could pass because of the way in which faults are planted.
#[test]
fn the_rounding_of_planted_faults_passes_without_one() {
    let kernels = ["convert_int8", "gated_int8", "norm_int8"];
    for kernel in fuzz::by_depth(&kernels[..1], &kernels) {
        Machine::with_gpus(1).set(FAULT, format!("{kernel} none")).run(|| drop(load(&gpu(0)).unwrap()));
    }
}

#[test]
fn a_wrong_sum_is_refused_at_load() {
    // the matmuls of a full step have this many rows, with the second rows, their second terms, and the padding
    Machine::with_gpus(1).set("FAKE_CUBLASLT_FLIPS_AT", 256).run(|| {
        let error = load_error();
        assert!(error.contains("sums that differ from the CPU's"), "{error}");
    });
}

#[test]
fn check_warns_of_a_fault_in_int8_but_passes_the_gpu() {
    let mut command = Command::new(assay::binary());
    command.args(["check", "--device", "cuda"]);
    let report = Machine::with_gpus(1).set(FAULT, "gated_int8 truncation").expect_success(command);
    assert!(report.contains("cuda:0: --dtype int8 does not work on this GPU: int8 with weights ["), "{report}");
}

#[test]
fn gpus_without_a_fast_int8_are_refused_with_the_dtype_to_use() {
    for (capability, message) in [
        (
            "7.5",
            "GPU 0 (Fake, sm_75) is too old for int8, which needs compute capability 8.0: choose --dtype f16 or f32",
        ),
        ("10.3", "GPU 0 (Fake, sm_103) is much slower in int8 than in bf16: choose --dtype bf16"),
    ] {
        Machine::with_gpus(1).set("FAKE_CUDA_CAPABILITY", capability).set("TEST_SAID", message).run(|| {
            assert_eq!(load_error(), machine_variable("TEST_SAID"));
        });
    }
}

#[test]
fn the_numerics_differ_from_those_of_bf16_and_odd_widths_are_refused() {
    Machine::with_gpus(1).run(|| {
        let mut config = replica::config(MODEL);
        let line = model::numerics(&config, &gpu(0), 1).unwrap();
        assert!(line.starts_with("cuda Fake, sm_90 int8 ") && line.ends_with(" rounding=1 int8=1"), "{line}");

        config.intermediate = 72;
        let error = model::numerics(&config, &gpu(0), 1).unwrap_err().to_string();
        assert!(error.contains("72 inputs") && error.ends_with("choose dtype bf16"), "{error}");
    });
}

/// The base has the fused route alone, and the separate kernels beside adapters.
#[test]
fn both_routes_have_the_same_bits_and_no_adapter_is_rounded_into_its_base() {
    Machine::with_gpus(2).run(|| {
        let gpu = |ordinal| replica::int8_on(Device::Cuda(ordinal), 1000);
        assert_eq!(compare_mixed("gemma2-lora", 2, &[gpu(0)]), 0.0);
        assert_eq!(compare_mixed("qwen3_5-lora", 1, &[gpu(0), gpu(1)]), 0.0);
    });
}

/// Every token is pooled, so the step has more second rows than the buffers, and is computed several times.
#[test]
fn the_score_of_a_step_has_the_bits_of_a_conversation_that_ends_there() {
    let ids = dialogue(0, 70);
    let positions: Vec<usize> = (1..=ids.len()).collect();
    let ends = [1, 2, 20, 21, 65, 70];
    for &name in fuzz::by_depth(&["qwen3_5"][..], &[MODEL, "qwen3_5"]) {
        Machine::with_gpus(1).serve(&golden(name), &FLAGS, |server| {
            let row = json!({ "input_ids": ids[..], "step_positions": positions });
            let stepped = score(Path::new(""), &["--endpoint", &server.endpoint], jsonl([row]));
            let steps: Vec<f32> = serde_json::from_value(stepped.lines[0]["steps"][0].clone()).unwrap();

            let parts = served_scores(server, "other", &ends.map(|end| ids[..end].into()));
            assert_eq!(parts, ends.map(|end| steps[end - 1]), "{name}");
        });
    }
}

#[test]
fn a_judge_is_close_to_hugging_face_and_keeps_its_bits_with_more_questions_than_second_rows() {
    Machine::with_gpus(2).run(|| {
        let model = open_for_labels(&golden(LANGUAGE_MODEL));
        let rows = &golden_rows(LANGUAGE_MODEL)[4..6];
        let tokens: usize = rows.iter().map(|row| token_ids(row).len()).sum();
        let gpus = [0, 1].map(|ordinal| replica::int8_on(Device::Cuda(ordinal), tokens));
        let replica = replica::load_from(model.main.config.clone(), model.weights(), 1, gpus.to_vec());

        let answers = answer(&replica, &questions(rows));
        for (outputs, expected) in answers.iter().zip(rows.iter().map(expected_logits)) {
            let mass = protocol::LabelLogits::new(outputs, expected.logits.len()).mass();
            assert!((mass - expected.mass()).abs() < 0.05, "{mass}, not {}", expected.mass());
        }

        // the longest first, so that the results must be put back in order
        let ids = token_ids(&rows[0]);
        let prefix = |len: usize| LabeledSequence::new(&json!({ "input_ids": ids[..len] }), &rows[0]);
        let many: Vec<_> = (0..tokens / 8 + 3).map(|shorter| prefix(ids.len() - shorter)).collect();
        let together = answer(&replica, &many);
        assert_eq!(bits(&together[..1]), bits(&answers[..1]));
        assert_eq!(bits(&together[many.len() - 1..]), bits(&answer(&replica, &many[many.len() - 1..])));
    });
}

#[test]
fn a_second_gpu_copies_the_rounded_weights_and_bf16_shares_none_of_them() {
    Machine::with_gpus(2).run(|| {
        let step = replica::step(&[dialogue(0, 70)]);
        let bf16 = Compute::new(Device::Cuda(0), None, STEP_TOKENS).unwrap();
        let in_bf16 = load(&bf16).unwrap().forward(&step).unwrap();

        let first = load(&gpu(0)).unwrap();
        let before = read_bytes(std::process::id());
        let second = load(&gpu(1)).unwrap();
        let file_bytes = golden(MODEL).join(WEIGHTS).metadata().unwrap().len();
        assert!(read_bytes(std::process::id()) - before < file_bytes / 10);

        assert_eq!(second.forward(&step).unwrap(), first.forward(&step).unwrap());
        assert_eq!(load(&bf16).unwrap().forward(&step).unwrap(), in_bf16);
    });
}

#[test]
fn a_rank_takes_no_more_memory_than_is_planned() {
    Machine::with_gpus(1).run(|| {
        let compute = replica::int8_on(Device::Cuda(0), 2000);
        let free_bytes = || compute.free_memory().unwrap().unwrap();
        let before = free_bytes();
        let model = load(&compute).unwrap();
        model.forward(&replica::step(&sequences(MODEL, 2))).unwrap();

        let Footprint { weights, buffers, plans, .. } = Footprint::new(model.config(), 1, &compute, &[]).unwrap();
        // the reserve covers cuBLASLt's workspace and one block of vectors
        let taken = before - free_bytes() - (33 << 20);
        assert!((buffers + plans..weights + buffers + plans).contains(&taken), "{taken} of {buffers} and {plans}");
    });
}

#[test]
fn inspect_counts_half_the_bytes_of_bf16_for_the_layers() {
    let folder = ModelFolder::copy_golden("llama-sharded");
    let bytes = |dtype| folder.inspect(&["--device=cuda", dtype])["bytes_of_rank"].as_f64().unwrap();
    let share = bytes("--dtype=int8") / bytes("--dtype=bf16");
    assert!((0.5..0.62).contains(&share), "{share}");
}

mod full_depth {
    use super::*;
    use crate::support::features::FEATURE_FLAGS;
    use crate::support::hub::cache_with_public_model;

    const GROUPS: usize = 6;
    const GROUP_SIZE: usize = 8;

    /// Returns groups of responses to one prompt, from the words of the license.
    fn groups() -> String {
        let words: Vec<&str> = include_str!("../../../LICENSE").split_whitespace().collect();
        let row = |(index, response): (usize, &[&str])| {
            let prompt = words[index / GROUP_SIZE * 12..][..12].join(" ");
            json!({ "prompt": prompt, "response": response.join(" ") })
        };
        jsonl(words[100..].chunks(20).take(GROUPS * GROUP_SIZE).enumerate().map(row))
    }

    /// Returns the size of the differences between two results, without the mean of each group.
    fn error_within_groups(found: &[Vec<f32>], exact: &[Vec<f32>]) -> f32 {
        let mut squares = 0.0;
        for (found, exact) in found.chunks(GROUP_SIZE).zip(exact.chunks(GROUP_SIZE)) {
            for feature in 0..exact[0].len() {
                let errors = found.iter().zip(exact).map(|(found, exact)| found[feature] - exact[feature]);
                let mean = errors.clone().sum::<f32>() / GROUP_SIZE as f32;
                squares += errors.map(|error| (error - mean).powi(2)).sum::<f32>();
            }
        }
        squares.sqrt()
    }

    /// Its twin for every change is `every_golden_score_in_int8_is_close_with_host_kernels`.
    #[test]
    fn the_error_of_a_published_model_within_groups_is_that_of_the_cpu() {
        let name = "HuggingFaceTB/SmolLM2-135M-Instruct";
        let Some(cache) = cache_with_public_model(name) else { return };
        let cache = format!("--cache-dir={}", cache.display());

        let model_flags = [&FEATURE_FLAGS[..], &["--offline", &cache]].concat();
        let features = |model: &str, flags: &[&str]| {
            let lines = score(Path::new(model), flags, groups()).lines;
            let read = |line: serde_json::Value| serde_json::from_value(line["features"][0].clone()).unwrap();
            lines.into_iter().map(read).collect::<Vec<Vec<f32>>>()
        };
        let exact = features(name, &model_flags);
        let on_cpu = error_within_groups(&features(name, &[&model_flags[..], &["--dtype=int8"]].concat()), &exact);

        Machine::with_gpus(1).serve(Path::new(name), &[&model_flags[..], &FLAGS].concat(), |server| {
            let on_gpu = features("", &[&FEATURE_FLAGS[..], &["--endpoint", &server.endpoint]].concat());
            let ratio = error_within_groups(&on_gpu, &exact) / on_cpu;
            println!("{ratio:.2} times the error of int8 on the CPU");
            assert!(exact.len() == GROUPS * GROUP_SIZE && ratio < 1.2, "{ratio}");
        });
    }
}
