//! Tests that GPUs must prove themselves: the check at load, first steps that hang or fail, and the canary.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use discovery::Registry;
use model::{Compute, Device, Dtype};
use shard::{Fault, Patience, WorkerOptions};
use tests::{GOLDEN, golden};
use tokio::runtime::Runtime;

use super::fake::{Machine, has_fault_struck, inject_fault};
use crate::support::adapters::adapter;
use crate::support::assay::{self, assay};
use crate::support::folder::{ModelFolder, StoredTensor, WEIGHTS, question};
use crate::support::up::UpServer;
use crate::support::worker;

/// Enough for the conversations of the check, and for some sequences around them.
const STEP_TOKENS: usize = 448;
/// The pool is small, because the fake driver fills each allocation.
const FLAGS: [&str; 6] = ["--device", "cuda", "--max-batch-tokens", "448", "--prefix-cache", "16MiB"];
const TWO_RANKS: [&str; 2] = ["--tensor-parallel", "2"];

/// Returns the error of `assay up` on two GPUs, which must end without having served.
#[track_caller]
fn start_error(machine: &Machine, flags: &[&str]) -> String {
    start_error_of(&golden("gemma2-v5"), machine, flags)
}

#[track_caller]
fn start_error_of(model: &Path, machine: &Machine, flags: &[&str]) -> String {
    let mut command = Command::new("timeout");
    command.arg("120").arg(assay::binary()).args(["up", "--port", "0", "--log", "info"]).arg(model);
    command.args(FLAGS).args(TWO_RANKS).args(flags);

    let (status, stderr) = machine.expect_failure(command);
    assert_eq!(status, Some(2), "{stderr}");
    assert!(!stderr.contains("the replica serves"), "{stderr}");
    stderr
}

/// Returns the values of a metric.
fn metric(server: &UpServer, name: &str) -> Vec<f64> {
    let (_, metrics) = server.get("/metrics");
    let lines = metrics.lines().filter(|line| line.starts_with(&format!("{name}{{")));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect()
}

/// Starts a server, and returns its difference from the CPU.
fn load_error(model: &Path, flags: &[&str]) -> f64 {
    let mut errors = Vec::new();
    Machine::with_gpus(2).serve(model, &[&FLAGS, flags].concat(), |server| {
        errors = metric(server, "assay_shard_load_check_error");
    });
    errors[0]
}

/// Returns a machine whose GPU 0 skips a kernel in the first step after a replica of one rank has started.
fn breaking_after_the_start(gpus: usize) -> Machine {
    // the first layers launch this kernel 16 times; both steps of the prefix cache and the probe twice for each layer
    let launches = 16 + 3 * 2 * crate::support::replica::config("gemma2-v5").layers.len();
    Machine::with_gpus(gpus).with_fault(&format!("rope_bf16 {} 1 gpu0", launches + 1))
}

/// Returns the options of a worker with both ranks of a replica.
fn worker_on_gpus(patience: Patience) -> WorkerOptions {
    let mut options = WorkerOptions { step_tokens: STEP_TOKENS, patience, ..worker::options(0..2, 2) };
    let compute = |gpu| Compute::new(Device::Cuda(gpu), Some(Dtype::Bf16), STEP_TOKENS).unwrap();
    options.ranks.computes = vec![compute(0), compute(1)];
    options
}

#[test]
fn replicas_share_the_cpu_side_of_the_check() {
    Machine::with_gpus(2).run(|| {
        let mut command = Command::new(assay::binary());
        command.args(["up", "--port", "0", "--log", "info", "--replicas", "2", "--exit-with-stdin"]).args(FLAGS);
        let mut server = command.arg(golden("qwen3")).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();

        let log = BufReader::new(server.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
        let lines: Vec<_> =
            log.filter(|line| line.contains("the CPU has") || line.contains("layers differ")).take(3).collect();
        server.kill().unwrap();
        server.wait().unwrap();
        assert_eq!(lines.iter().filter(|line| line.contains("layers differ")).count(), 2, "{lines:#?}");
    });
}

#[test]
fn every_architecture_passes_the_check_at_load() {
    // the other tests of this module load Gemma-2
    for &name in fuzz::by_depth(&["qwen3_5"][..], &GOLDEN) {
        let in_bf16 = load_error(&golden(name), &TWO_RANKS);
        let in_f32 = load_error(&golden(name), &["--dtype", "f32"]);
        println!("{name}: {in_bf16:.4} in bf16, {in_f32:.1e} in f32");
        assert!(in_bf16 > 1e-4, "{name}: the CPU computes in f32, and {in_bf16} is too close to it");
        assert!(in_f32 < 1e-4, "{name}: {in_f32}");
    }
}

#[test]
fn wrong_attention_stops_the_start_whatever_the_limit() {
    let error = start_error(&Machine::with_gpus(2).set("FAKE_CUDA_IDLE", "attention"), &["--max-load-error", "0.9"]);
    assert!(error.contains("GPU 1 failed the check at load: attention of 64, window 24"), "{error}");
}

#[test]
fn a_model_whose_result_is_not_finite_stops_the_start() {
    // the comparison with the CPU ends before this layer
    let model = ModelFolder::copy_golden("qwen2").edit_tensors(WEIGHTS, |tensors| {
        let norm = tensors.get_mut("model.layers.2.post_attention_layernorm.weight").unwrap();
        *norm = StoredTensor::sines(&norm.shape, 0, 1e30);
    });
    let error = start_error_of(model.path(), &Machine::with_gpus(2), &[]);
    assert!(error.contains("the result of the whole model is not finite"), "{error}");
}

/// Only the full step has other bits. The canary is first computed in one, and later alone.
fn with_varying_bits() -> Machine {
    Machine::with_gpus(2).set("FAKE_CUBLASLT_FLIPS_AT", STEP_TOKENS)
}

#[test]
fn varying_bits_need_a_flag_that_excuses_no_wrong_numbers() {
    let error = start_error(&with_varying_bits(), &[]);
    assert!(error.contains("between 8192 and 448 rows") && error.contains("--allow-varying-bits"), "{error}");

    let error = start_error(&with_varying_bits().with_fault("rope_bf16 13 1 gpu0"), &["--allow-varying-bits"]);
    assert!(error.contains("sequences have other bits in a full step"), "{error}");
}

#[test]
fn a_gpu_with_varying_bits_serves_until_its_canary_is_wrong() {
    with_varying_bits().run(|| {
        let mut options = worker_on_gpus(Patience { canary: Duration::from_millis(50), ..Patience::default() });
        options.ranks.computes.iter_mut().for_each(|compute| compute.gpu.allow_varying_bits = true);
        let launches_per_canary = options.ranks.config.layers.len();

        let error = Runtime::new().unwrap().block_on(async {
            let registry = Registry::memory();
            let worker = worker::start(&registry, options).await;
            worker::wait_for_serving(&registry, 0).await;

            inject_fault(&format!("gated_bf16 {} 1 gpu1", launches_per_canary + 1));
            worker.error().await
        });
        assert!(matches!(error, shard::Error::Fault { fault: Fault::Canary, .. }), "{error}");
        assert!(has_fault_struck(), "a right canary was refused");
    });
}

#[test]
fn an_abort_that_hangs_does_not_keep_the_worker_from_ending() {
    Machine::with_gpus(2).set("FAKE_NCCL_ABORT_HANGS", 1).allow_report("left: ").run(|| {
        let options = worker_on_gpus(Patience::default());
        inject_fault("rope_bf16 1 1 gpu1");

        let registry = Registry::memory();
        let error = Runtime::new().unwrap().block_on(async { worker::start(&registry, options).await.error().await });
        assert!(matches!(error, shard::Error::Fault { is_stuck: true, .. }), "{error}");
    });
}

#[test]
fn the_check_at_load_covers_the_kernels_of_adapters() {
    let named = format!("helpful={}", adapter("gemma2-lora").display());
    assert!(load_error(&golden("gemma2-v5"), &["--adapters", &named, "--dtype", "f32"]) < 1e-4);

    let machine = Machine::with_gpus(2).with_fault("lora_expand_bf16 1 1");
    assert!(start_error(&machine, &["--adapters", &named]).contains("failed the check at load"));
}

/// With this adapter, one conversation of the check differs from the CPU's by more than the limit.
#[test]
fn a_conversation_that_is_sensitive_to_rounding_does_not_stop_the_start() {
    assert!(load_error(&adapter("llama-rslora"), &[]) < 0.03);
}

#[test]
fn the_check_at_load_covers_the_head_of_a_judge() {
    let model = golden("language-model");
    let judge = ["--judge", "default"];
    let in_bf16 = load_error(&model, &[&judge[..], &TWO_RANKS].concat());
    let in_f32 = load_error(&model, &[&judge[..], &["--dtype", "f32"]].concat());
    println!("{in_bf16:.4} in bf16, {in_f32:.1e} in f32");
    assert!(in_f32 < 1e-4, "{in_f32}");

    // three steps come before the full one
    let faults = ["label_logits_bf16 1 1 gpu1", "label_parts 1 1 gpu0", "label_logits_bf16 4 1 gpu0"];
    for fault in fuzz::by_depth(&faults[..1], &faults) {
        let error = start_error_of(&model, &Machine::with_gpus(2).with_fault(fault), &judge);
        assert!(error.contains("failed the check at load"), "{fault}: {error}");
    }
}

#[test]
fn wrong_numbers_on_which_the_ranks_agree_stop_the_start() {
    let machine = Machine::with_gpus(2).with_fault("rope_bf16 1 1 gpu1").set("NODE_NAME", "a7");
    let error = start_error(&machine, &[]);
    for words in [
        "failed the check at load: their first layers differ from the CPU's by 0.",
        "0.03 is allowed",
        "replica-0 on cuda:0, cuda:1",
        "cuda:1 is GPU-10111213-1415-1617-1819-1a1b1c1d1e1f on node a7",
    ] {
        assert!(error.contains(words), "{error}");
    }
    assert!(error.contains("--attention plain") && error.contains("--max-load-error"), "{error}");
}

#[test]
fn the_limit_is_a_setting() {
    let error = start_error(&Machine::with_gpus(2), &["--max-load-error", "0.00001"]);
    assert!(error.contains("0.00001 is allowed"), "{error}");
}

/// Three steps with four launches each come before the full one.
#[test]
fn other_bits_in_a_full_step_stop_the_start() {
    let error = start_error(&Machine::with_gpus(2).with_fault("rope_bf16 13 1 gpu0"), &[]);
    assert!(error.contains("sequences have other bits in a full step"), "{error}");
}

#[test]
fn other_bits_after_a_cached_prefix_stop_the_start() {
    let error = start_error(&Machine::with_gpus(2).with_fault("cache_rows_bf16 2 1 gpu1"), &[]);
    assert!(error.contains("other bits with the prefix cache") && error.contains("--prefix-cache 0"), "{error}");
}

#[test]
fn new_versions_and_waking_are_checked_too() {
    let machine = breaking_after_the_start(1);

    machine.serve(&golden("gemma2-v5"), &FLAGS, |server| {
        let models =
            |arguments: &[&str]| assay(&[&["models"], arguments, &["--endpoint", &server.endpoint]].concat(), b"");
        let refused = models(&["load", "--adapter", adapter("gemma2-lora").to_str().unwrap()]);
        assert_ne!(refused.status, Some(0));
        assert!(refused.stderr.contains("failed the check at load"), "{}", refused.stderr);
        assert_eq!(server.get("/readyz").0, 200);
    });

    machine.serve(&golden("gemma2-v5"), &FLAGS, |server| {
        let models = |command| assay(&["models", command, "--endpoint", &server.endpoint], b"").status;
        assert_eq!(models("sleep"), Some(0));
        assert_ne!(models("wake"), Some(0));
    });
}

#[test]
fn a_transfer_that_hangs_ends_the_worker_with_the_remedy() {
    Machine::with_gpus(2).set("FAKE_NCCL_HANG", 1).run(|| {
        let options = worker_on_gpus(Patience { first_step: Duration::from_secs(2), ..Patience::default() });
        let registry = Registry::memory();
        let error = Runtime::new().unwrap().block_on(async { worker::start(&registry, options).await.error().await });

        let message = error.to_string();
        assert!(message.contains("within 2s") && message.contains("NCCL_P2P_DISABLE=1"), "{message}");
    });
}

#[test]
fn workers_that_keep_failing_to_connect_end_before_the_leak_fills_their_gpus() {
    Machine::with_gpus(2).set("FAKE_NCCL_INIT_ERROR", 2).run(|| {
        let registry = Registry::memory();
        let error = Runtime::new().unwrap().block_on(async {
            let leader = worker::start(&registry, super::worker_on_gpu(0)).await;
            let _follower = worker::start(&registry, super::worker_on_gpu(1)).await;
            leader.error().await.to_string()
        });
        assert!(error.contains("have failed to connect 4 times in a row"), "{error}");
    });
}

#[test]
fn a_lasting_error_of_nccl_ends_the_start_after_three_attempts() {
    let error = start_error(&Machine::with_gpus(2).set("FAKE_NCCL_INIT_ERROR", 2), &[]);
    for words in ["has failed 3 times", "the fake cannot connect its ranks", "NCCL_DEBUG=INFO"] {
        assert!(error.contains(words), "{error}");
    }
}

/// The fake of NCCL reports communicators that work on one GPU at the same time.
#[test]
fn the_first_steps_of_several_models_take_turns() {
    let folder = tempfile::tempdir().unwrap();
    let settings = folder.path().join("assay.toml");
    let entry = |name| format!("[[models]]\nmodel = {:?}\n", golden(name));
    std::fs::write(&settings, ["qwen2", "qwen3", "mistral"].map(entry).concat()).unwrap();

    let ports = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--log", "info"];
    let up = ["up", "--config", settings.to_str().unwrap()];
    Machine::with_gpus(2).set("FAKE_CUDA_MEMORY", 6_u64 << 30).serve_command(
        assay::command(&[&up[..], &ports, &FLAGS, &TWO_RANKS].concat()),
        |server| {
            let are_checked = || metric(server, "assay_shard_epoch").iter().filter(|epoch| **epoch > 0.0).count() == 3;
            assay::wait_until("all models serve", worker::FAILURE_TIMEOUT, are_checked);
        },
    );
}

#[test]
fn a_gpu_that_goes_bad_while_it_serves_is_found_by_the_canary() {
    Machine::with_gpus(2).run(|| {
        let options = worker_on_gpus(Patience { canary: Duration::from_millis(50), ..Patience::default() });
        let error = Runtime::new().unwrap().block_on(async {
            let registry = Registry::memory();
            let worker = worker::start(&registry, options).await;
            worker::wait_for_serving(&registry, 0).await;

            // the first canaries pass
            inject_fault("rope_bf16 20 1 gpu1");
            worker.error().await
        });
        assert!(matches!(error, shard::Error::Fault { fault: Fault::Canary, .. }), "{error}");
    });
}

/// Both servers wait for the same minute.
#[test]
fn a_faulty_gpu_stays_out_of_service_and_the_last_one_ends_the_server() {
    let single = std::thread::spawn(|| {
        let mut command = Command::new("timeout");
        command.arg("200").arg(assay::binary()).args(["up", "--port", "0"]).arg(golden("gemma2-v5")).args(FLAGS);
        // as after a lost GPU, the process ends without waiting for the faulty device to free its memory
        breaking_after_the_start(1).allow_report("left: ").expect_failure(command)
    });

    let flags = [&FLAGS[..], &["--replicas", "2"]].concat();
    breaking_after_the_start(2).serve(&golden("gemma2-v5"), &flags, |server| {
        let run = |arguments: &[&str]| assay(&[arguments, &["--endpoint", &server.endpoint]].concat(), b"");
        let is_faulty = || metric(server, "assay_shard_faulty").contains(&1.0);
        assay::wait_until("the canary is computed", Duration::from_secs(200), is_faulty);

        assert_eq!(run(&["models", "sleep"]).status, Some(0));
        run(&["models", "wake"]);
        assay::wait_until("the replica is still faulty", worker::FAILURE_TIMEOUT, is_faulty);
        let scored = assay(&["score", "--endpoint", &server.endpoint], question().as_bytes());
        assert_eq!(scored.status, Some(0), "{}", scored.stderr);
        assert!(run(&["status"]).stdout.contains("the replica is faulty"));
    });

    let (status, stderr) = single.join().unwrap();
    assert_eq!(status, Some(2), "{stderr}");
    assert!(stderr.contains("no replica is left"), "{stderr}");
}

mod full_depth {
    use super::*;

    /// Its twin for every change is `every_architecture_passes_the_check_at_load`.
    #[test]
    fn a_model_with_large_biases_passes_the_check_at_load_and_its_faults_do_not() {
        let model = ModelFolder::with_large_biases();

        let error = load_error(model.path(), &TWO_RANKS);
        assert!(error < 0.02, "{error}");
        let error = start_error_of(model.path(), &Machine::with_gpus(2).with_fault("rope_bf16 2 1 gpu1"), &[]);
        assert!(error.contains("their first layers differ from the CPU's"), "{error}");
    }
}
