//! Tests the options that only GPUs have, and Assay's default for NCCL's NVLS.

use std::process::Command;
use std::sync::Arc;

use collective::{Seat, Solo};
use model::{AttentionKernel, Compute, Device, Dtype, GpuOptions};
use serde_json::Value;
use tempfile::NamedTempFile;
use tests::golden;

use super::fake::{Machine, machine_variable};
use super::timeline::{TIMELINE, count_operations, timeline};
use super::{ALGORITHMS, ALL_ALGORITHMS, RankPair, compute, load_rank, sequences};
use crate::support::assay::{self, assay, golden_rows};
use crate::support::replica;

const NCCL_LOG: &str = "FAKE_NCCL_LOG";
/// The variable with which the fake of cuBLASLt adds in another order on fewer multiprocessors.
const TARGET_FLIPS: &str = "FAKE_CUBLASLT_TARGET_FLIPS";
const PLAIN: GpuOptions = GpuOptions { attention: AttentionKernel::Plain, ..GpuOptions::DEFAULT };
/// A golden checkpoint whose heads fit the kernel on tensor cores.
const MODEL: &str = "llama-sharded";

fn with_options(gpu: usize, options: GpuOptions) -> Compute {
    compute(Device::Cuda(gpu), Dtype::Bf16).with_gpu(options).unwrap()
}

fn reserving(nccl_multiprocessors: usize) -> GpuOptions {
    GpuOptions { nccl_multiprocessors, ..GpuOptions::DEFAULT }
}

/// Returns the error of loading the first of two ranks.
fn load_error(options: GpuOptions) -> String {
    load_rank(MODEL, Arc::new(Seat::new(0, 2)), &with_options(0, options)).err().unwrap().to_string()
}

/// Returns a command that scores one conversation on GPUs, and the file with its input.
fn score_command(flags: &[&str]) -> (Command, NamedTempFile) {
    let input = NamedTempFile::new().unwrap();
    std::fs::write(&input, assay::messages(&golden_rows(MODEL)[..1])).unwrap();

    let mut command = Command::new("timeout");
    command.arg("200").arg(assay::binary()).args(["score", "--device", "cuda", "--max-batch-tokens", "500"]);
    command.arg("--model").arg(golden(MODEL)).arg("--input").arg(input.path()).args(flags);
    (command, input)
}

#[test]
fn plain_attention_replaces_the_kernel_on_tensor_cores() {
    let folder = tempfile::tempdir().unwrap();
    Machine::with_gpus(1).set(TIMELINE, folder.path().join("timeline").display()).run(|| {
        let sequences = sequences(MODEL, 6);
        let load = |options| replica::load_with(MODEL, 1, vec![with_options(0, options)]);
        let plain = load(PLAIN);

        let found = replica::scores(&plain, &sequences);
        let launches = |kernel| count_operations(&timeline(), kernel);
        assert!(launches("attention_plain_bf16") > 0 && launches("attention_64_bf16") == 0);
        for (sequence, score) in sequences.iter().zip(&found) {
            assert_eq!(replica::scores(&plain, std::slice::from_ref(sequence)), [*score], "other bits alone");
        }

        let fast = load(GpuOptions::DEFAULT);
        let at_load = launches("attention_64_bf16");
        let expected = replica::scores(&fast, &sequences);
        assert!(launches("attention_64_bf16") > at_load);
        assert_ne!(found, expected);
        let is_close = |(found, expected): (&f32, &f32)| (found - expected).abs() < 0.1 * expected.abs().max(1.0);
        assert!(found.iter().zip(&expected).all(is_close), "{found:?}, {expected:?}");
    });
}

#[test]
fn only_plain_attention_and_varying_bits_change_the_fingerprint() {
    let machine = Machine::with_gpus(2);
    let fingerprint = |flags: &[&str]| {
        let mut command = Command::new(assay::binary());
        command.args(["inspect", "--json", "--device", "cuda", "--tensor-parallel", "2", "--model"]);
        command.arg(golden(MODEL)).args(flags);
        let description: Value = serde_json::from_str(&machine.expect_success(command)).unwrap();
        description["fingerprint"].as_str().unwrap().to_owned()
    };

    let default = fingerprint(&[]);
    assert_eq!(
        fingerprint(&["--attention", "fast", "--nccl-multiprocessors", "8", "--max-load-error", "0.5"]),
        default
    );
    assert_ne!(fingerprint(&["--attention", "plain"]), default);
    assert_ne!(fingerprint(&["--allow-varying-bits"]), default);
}

#[test]
fn varying_bits_allow_an_algorithm_for_each_size() {
    Machine::with_gpus(1).set("FAKE_CUBLASLT_ONE_SIZE", 1).run(|| {
        let error = load_error(GpuOptions::DEFAULT);
        assert!(error.contains("only some sizes") && error.contains("--allow-varying-bits"), "{error}");

        let scores = |compute| replica::scores(&replica::load_with(MODEL, 1, vec![compute]), &sequences(MODEL, 2));
        let varying = GpuOptions { allow_varying_bits: true, ..GpuOptions::DEFAULT };
        assert_eq!(scores(with_options(0, varying)), scores(compute(Device::HostKernels, Dtype::Bf16)));
    });
}

/// The fake's reference has other bits on fewer multiprocessors. Another algorithm then has the reference's.
#[test]
fn matmuls_beside_nccl_leave_it_multiprocessors_and_keep_their_bits() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name).display().to_string();
    Machine::with_gpus(2).set(TIMELINE, file("timeline")).set(NCCL_LOG, file("log")).set(TARGET_FLIPS, 1).run(|| {
        let tokens = |seed: u32| (0..64).map(|i| 3 + (i * i + 31 * seed) % 700).collect::<Arc<[u32]>>();
        let sequences: Vec<_> = (0..70).map(tokens).collect();
        let load = |options| replica::load_with(MODEL, 2, vec![with_options(0, options), with_options(1, options)]);
        let limited_matmuls = || count_operations(&timeline(), "matmul-on-116");

        let expected = replica::scores(&load(GpuOptions::DEFAULT), &sequences[..8]);
        let replica = load(reserving(16));
        let after_load = limited_matmuls();
        assert_eq!(replica::scores(&replica, &sequences[..8]), expected);
        assert_eq!(limited_matmuls(), after_load, "nothing is beside the sums of a small step");

        assert_eq!(replica::scores(&replica, &sequences)[..8], expected);
        // on two ranks, four matmuls for both parts of each inner layer, except before the first sum
        let inner_layers = replica::config(MODEL).layers.len() - 1;
        assert_eq!(limited_matmuls() - after_load, 2 * (8 * inner_layers - 2));

        let log = std::fs::read_to_string(machine_variable(NCCL_LOG)).unwrap();
        let limits: Vec<_> = log.lines().filter(|line| line.starts_with("blocks")).collect();
        assert_eq!(limits, ["blocks 16"; 2]);
    });
}

#[test]
fn multiprocessors_that_cannot_be_reserved_are_refused() {
    Machine::with_gpus(1).set(ALGORITHMS, ALL_ALGORITHMS - 1).set(TARGET_FLIPS, 1).run(|| {
        let error = load_error(reserving(16));
        let remedy = "gives the same bits on 116 multiprocessors as on all: set nccl_multiprocessors to 0";
        assert!(error.ends_with(remedy), "{error}");

        let error = load_error(reserving(132));
        assert_eq!(error, "nccl_multiprocessors is 132, but GPU 0 has 132 multiprocessors: choose fewer, such as 16");

        // a single rank does not communicate
        load_rank(MODEL, Arc::new(Solo), &with_options(0, reserving(16))).unwrap();
    });
}

#[test]
fn a_cpu_refuses_the_options_in_flags_and_in_settings() {
    let model = golden(MODEL).display().to_string();
    let file = NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();

    for (name, value) in [
        ("attention", "'plain'"),
        ("nccl_multiprocessors", "8"),
        ("max_load_error", "0.1"),
        ("allow_varying_bits", "true"),
    ] {
        let flag = format!("--{}={}", name.replace('_', "-"), value.trim_matches('\''));
        std::fs::write(path, format!("model = 'm'\n[gpu]\n{name} = {value}")).unwrap();

        for arguments in [
            &["score", "--model", &model, &flag][..],
            &["up", "--port", "0", "--model", &model, &flag],
            &["shard", "--model", &model, &flag],
            &["config", "check", "shard", path],
        ] {
            let call = assay(arguments, b"");
            let message = format!("{name} has no effect on a CPU: leave it out, or choose device cuda");
            assert!(call.status != Some(0) && call.stderr.contains(&message), "{arguments:?}: {}", call.stderr);
        }
    }
}

#[test]
fn the_limit_of_the_error_at_load_is_a_fraction() {
    let file = NamedTempFile::new().unwrap();
    let check = |limit: &str| {
        std::fs::write(&file, format!("model = 'm'\ndevice = 'cuda'\n[gpu]\nmax_load_error = {limit}")).unwrap();
        assay(&["config", "check", "shard", file.path().to_str().unwrap()], b"")
    };

    assert_eq!(check("0.5").status, Some(0));
    for limit in ["0.0", "3", "-0.1", "inf", "nan"] {
        let stderr = check(limit).stderr;
        assert!(stderr.contains("expected a fraction between 0 and 1"), "{limit}: {stderr}");
    }
}

#[test]
fn the_program_runs_where_nvls_is_broken_and_passes_its_limit_to_nccl() {
    let log = NamedTempFile::new().unwrap();
    let machine = Machine::with_gpus(2).set("FAKE_NCCL_BROKEN_NVLS", 1).set(NCCL_LOG, log.path().display());

    let (command, _input) = score_command(&["--tensor-parallel", "2", "--nccl-multiprocessors", "8"]);
    assert!(machine.expect_success(command).contains("\"scores\":["));
    assert!(std::fs::read_to_string(&log).unwrap().contains("blocks 8\n"));
}

#[test]
fn an_error_of_nccl_names_its_cause() {
    Machine::with_gpus(2).set("FAKE_NCCL_BROKEN_NVLS", 1).set("NCCL_NVLS_ENABLE", 1).run(|| {
        let results = RankPair::load("qwen3", [0, 1]).step(&[0, 1]);
        let errors: Vec<_> = results.into_iter().map(|result| result.unwrap_err().to_string()).collect();

        let expected = "nccl: form a communicator: error 1: an error of the fake NCCL; last error of NCCL: the fake \
                        cannot bind NVLS memory";
        assert!(errors.iter().any(|error| error == expected), "{errors:?}");
    });
}
