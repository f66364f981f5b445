//! Tests the GPU code on machines without a GPU. The fakes of tests/gpu/fake replace the driver, cuBLASLt and NCCL, and
//! report incorrect use of them. The kernels are the real ones, compiled for the CPU.
//!
//! These tests do not cover nvcc's output for the kernels, cuBLASLt's own sums, NCCL between machines, and speed.

mod fake;
mod int8;
mod labels;
mod nccl;
mod notebook;
mod options;
mod pool_memory;
mod prefix_cache;
mod proof;
mod reads;
mod start;
mod timeline;
mod turns;
mod versions;
mod wake;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use collective::{Collective, Seat, Solo, threads};
use discovery::Registry;
use model::{Compute, Config, Device, Dtype, Model, PackedBatch};
use proto::shard::v1 as wire;
use protocol::Partials;
use shard::WorkerOptions;
use tests::{GOLDEN, golden};

use self::fake::{Machine, inject_fault};
use self::timeline::{TIMELINE, count_overlapping_exchanges, timeline};
use crate::support::adapters::compare_mixed;
use crate::support::assay::{self, golden_rows, token_ids};
use crate::support::golden::{TOLERANCE, committed_scores};
use crate::support::replica::{self, LocalReplica};
use crate::support::worker;

/// Tokens of the largest step.
const STEP_TOKENS: usize = 5000;
/// Error codes of cuda.h: CUDA_ERROR_OUT_OF_MEMORY, CUDA_ERROR_ILLEGAL_ADDRESS, CUDA_ERROR_LAUNCH_OUT_OF_RESOURCES,
/// CUDA_ERROR_LAUNCH_FAILED.
const OUT_OF_MEMORY: &str = "2";
const ILLEGAL_ADDRESS: &str = "700";
const OUT_OF_RESOURCES: &str = "701";
const LAUNCH_FAILED: &str = "719";
/// A code that no library has a name for, as a newer one may return it.
const UNKNOWN: &str = "12345";

/// The variable with the number of algorithms that the fake of cuBLASLt offers, including unsuitable ones:
/// tests/gpu/fake/cublaslt.cpp.
const ALGORITHMS: &str = "FAKE_CUBLASLT_ALGORITHMS";
const ALL_ALGORITHMS: u32 = 9;

type RankResult = Result<Partials, model::Error>;

fn compute(device: Device, dtype: Dtype) -> Compute {
    Compute { device, dtype, step_tokens: STEP_TOKENS, ..Compute::default() }
}

/// Returns the first sequences of a golden checkpoint.
fn sequences(name: &str, count: usize) -> Vec<Arc<[u32]>> {
    golden_rows(name).iter().take(count).map(|row| token_ids(row).into()).collect()
}

/// Loads one rank of a golden checkpoint.
fn load_rank(name: &str, collective: Arc<dyn Collective>, compute: &Compute) -> Result<Model, model::Error> {
    let folder = golden(name);
    let file = folder.join("config.json");
    let config = Config::parse(&file, &std::fs::read_to_string(&file).unwrap()).unwrap();

    let mut weights: Vec<PathBuf> = std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    weights.retain(|path| path.extension().is_some_and(|extension| extension == "safetensors"));
    weights.sort();
    Model::load(&config, &weights.to_vec().into(), collective, compute).map(|(model, _)| model)
}

/// Returns the error of loading a rank of a golden checkpoint.
fn load_error(name: &str, collective: Arc<dyn Collective>) -> String {
    match load_rank(name, collective, &compute(Device::Cuda(0), Dtype::Bf16)) {
        Ok(_) => panic!("{name} has been loaded"),
        Err(error) => error.to_string(),
    }
}

/// Computes scores in steps of three sequences, with two steps in flight.
fn scores(replica: &LocalReplica, sequences: &[Arc<[u32]>]) -> Vec<f32> {
    let mut scores = Vec::new();
    let mut in_flight = None;
    for step in sequences.chunks(3) {
        let next = replica.submit(replica::step(step));
        scores.extend(in_flight.replace(next).into_iter().flat_map(|step| replica.collect(step).unwrap()));
    }
    scores.extend(in_flight.into_iter().flat_map(|step| replica.collect(step).unwrap()));
    scores.into_iter().map(Result::unwrap).collect()
}

/// Two ranks on GPUs, as in a shard worker.
struct RankPair {
    seats: Vec<Arc<Seat>>,
    models: Vec<Model>,
    batch: PackedBatch,
}

// === impl RankPair ===

impl RankPair {
    fn load(name: &str, gpus: [usize; 2]) -> Self {
        let seats: Vec<_> = (0..2).map(|rank| Arc::new(Seat::new(rank, 2))).collect();
        let load = |(seat, gpu): (&Arc<Seat>, usize)| {
            load_rank(name, Arc::clone(seat) as Arc<dyn Collective>, &compute(Device::Cuda(gpu), Dtype::Bf16)).unwrap()
        };
        let models = seats.iter().zip(gpus).map(load).collect();
        let pair = Self { seats, models, batch: replica::step(&sequences(name, fuzz::by_depth(2, 4))) };
        pair.start_epoch();
        pair
    }

    /// Starts an epoch.
    fn start_epoch(&self) {
        for (seat, end) in self.seats.iter().zip(threads(2)) {
            seat.join(Arc::new(end));
        }
    }

    /// Computes a step on these ranks, each on its own thread. If one fails, both leave the collective, as in a worker.
    fn step(&self, ranks: &[usize]) -> Vec<RankResult> {
        let compute = |rank: usize| {
            let answer = self.models[rank].forward(&self.batch);
            if answer.is_err() {
                self.seats.iter().for_each(|seat| seat.leave());
            }
            answer
        };
        std::thread::scope(|scope| {
            let running: Vec<_> = ranks.iter().map(|&rank| scope.spawn(move || compute(rank))).collect();
            running.into_iter().map(|rank| rank.join().unwrap()).collect()
        })
    }

    fn good_step(&self) -> Vec<Partials> {
        self.step(&[0, 1]).into_iter().map(Result::unwrap).collect()
    }
}

/// Checks that checkpoints have the same bits on GPUs as with the kernels on the CPU, for any number of GPUs.
fn check_bits_match_host(dtype: Dtype, check: impl Fn(&str, &[f32])) {
    // loading a model on a GPU takes longer for larger steps
    let compute = |device| Compute { step_tokens: 700, ..compute(device, dtype) };

    // golden.rs sends all checkpoints through the kernels; these add the launches for windows, biases and delta rules
    for (name, quick_ranks) in [("gemma2-v4", 4), ("qwen2", 1), ("qwen3_5", 2)] {
        let sequences = sequences(name, fuzz::by_depth(4, 5));
        for ranks in fuzz::by_depth(vec![quick_ranks], vec![1, 2, 4]) {
            let gpus = (0..ranks).map(|rank| compute(Device::Cuda(rank))).collect();
            let found = scores(&replica::load_with(name, ranks, gpus), &sequences);
            let host = compute(Device::HostKernels);
            let expected = committed_scores(name, host, ranks)
                .unwrap_or_else(|| replica::scores(&replica::load_with(name, ranks, vec![host; ranks]), &sequences));
            let bits = |scores: &[f32]| scores.iter().map(|score| score.to_bits()).collect::<Vec<_>>();
            assert_eq!(
                bits(&found),
                bits(&expected[..found.len()]),
                "{name}, {ranks} ranks: {found:?}, not {expected:?}"
            );
            check(name, &found);
        }
    }
}

/// Returns the options of a worker with one of two ranks, on the GPU with the rank's number.
fn worker_on_gpu(rank: usize) -> WorkerOptions {
    let mut options = worker::options(rank..rank + 1, 2);
    // small, because the first step is a full one and the kernels run on the CPU
    options.step_tokens = 700;
    options.ranks.computes =
        vec![Compute { step_tokens: options.step_tokens, ..compute(Device::Cuda(rank), Dtype::F32) }];
    options
}

#[test]
fn gpu_workers_connect_by_the_nccl_id_in_the_welcome_without_a_tcp_port() {
    Machine::with_gpus(2).run(|| {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let registry = Registry::memory();
            let leader = worker::start(&registry, worker_on_gpu(0)).await;

            let on_gpu =
                |version| move |hello| wire::WorkerHello { nccl: Some(wire::Nccl { version, id: vec![] }), ..hello };
            let welcome = worker::claim_and_join(&registry, on_gpu(22_800)).await.unwrap();
            let id = welcome.nccl.as_ref().map(|nccl| (nccl.version, nccl.id.len()));
            assert_eq!((id, &*welcome.collective), (Some((22_800, 128)), ""));

            // workers without NCCL connect to rank 0 over TCP
            let without_nccl = |hello| wire::WorkerHello { nccl: None, ..hello };
            let welcome = worker::claim_and_join(&registry, without_nccl).await.unwrap();
            assert!(welcome.nccl.is_none() && !welcome.collective.is_empty(), "{welcome:?}");
            leader.abort();

            let sequences = sequences("gemma2-v4", fuzz::by_depth(3, usize::MAX));
            let found = worker::score_of_two(worker_on_gpu(0), worker_on_gpu(1), &sequences).await;
            let host = vec![compute(Device::HostKernels, Dtype::F32); 2];
            let expected = replica::scores(&replica::load_with("gemma2-v4", 2, host), &sequences);
            assert_eq!(found, expected);
        });
    });
}

#[test]
fn scores_in_bf16_match_the_host_kernels() {
    Machine::with_gpus(4).run(|| {
        check_bits_match_host(Dtype::Bf16, |_, _| {});
    });
}

#[test]
fn adapters_share_the_steps_of_two_gpus() {
    Machine::with_gpus(2).run(|| {
        let gpus = |dtype| [0, 1].map(|gpu| compute(Device::Cuda(gpu), dtype));
        // rounding to bf16 changes merged weights more than separate ones: only the bits are compared
        compare_mixed("qwen3-lora", 2, &gpus(Dtype::Bf16));
        // every change compares f32 in `adapters_share_the_steps_of_a_gpu`
        if fuzz::Depth::from_env() != fuzz::Depth::Quick {
            assert!(compare_mixed("llama-rslora", 2, &gpus(Dtype::F32)) < 2e-5);
        }
    });
}

/// Of the seven algorithms, two split the depth, one is for few rows, and three give other bits for some numbers of
/// rows, one of them only for rows in the middle.
#[test]
fn algorithms_whose_bits_depend_on_the_row_count_are_rejected() {
    Machine::with_gpus(1).set(ALGORITHMS, 7).run(|| {
        let error = load_error("qwen3", Arc::new(Solo));
        assert!(error.contains("none of cuBLASLt's 4 algorithms for weights ["), "{error}");
        assert!(error.contains("] in bf16 gives a row the same bits whatever the number of rows ("), "{error}");
        for objection in ["between 8192 and 1 rows", "between 8192 and 6144 rows, near row 4064", "8192 rows with"] {
            assert!(error.contains(objection), "{objection}: {error}");
        }
    });
}

/// Only one algorithm of this library is suitable for all steps, and it needs whole tiles of rows. Some others are
/// suitable for small steps. The heuristic fails for a full step.
#[test]
fn matmuls_work_with_whole_tile_algorithms_and_a_failing_heuristic() {
    Machine::with_gpus(1).set(ALGORITHMS, ALL_ALGORITHMS - 1).run(|| {
        inject_fault("cublasLtMatmulAlgoGetHeuristic 1 15"); // status: not supported

        let step = replica::step(&sequences("qwen3", 2));
        let scores = |device| {
            let model = load_rank("qwen3", Arc::new(Solo), &compute(device, Dtype::Bf16)).unwrap();
            model.forward(&step).unwrap()
        };
        assert_eq!(scores(Device::Cuda(0)), scores(Device::HostKernels));
    });
}

#[test]
fn a_library_of_another_version_is_refused() {
    Machine::with_gpus(1).set("FAKE_CUBLASLT_VERSION", 120_903).run(|| {
        let error = load_error("qwen3", Arc::new(Solo));
        let problem = "/libcublasLt.so.13 reports version 120903 instead of 13: reinstall cuBLAS 13";
        assert!(error.contains(problem), "{error}");
    });
}

/// A library without a version in its name, as in development packages, is never loaded.
#[test]
fn the_library_of_the_right_version_is_taken_whatever_others_there_are() {
    Machine::with_gpus(1).with_junk("libcublasLt.so").run(|| {
        load_rank("qwen3", Arc::new(Solo), &compute(Device::Cuda(0), Dtype::Bf16)).unwrap();
    });
}

#[test]
fn numerics_identify_the_matmul_arithmetic() {
    Machine::with_gpus(1).run(|| {
        let config = replica::config("qwen3");
        let line = |dtype| model::numerics(&config, &compute(Device::Cuda(0), dtype), 1).unwrap();
        let bf16 = line(Dtype::Bf16);
        assert!(bf16.starts_with("cuda Fake, sm_90 bf16 cublaslt=130000 matmul="), "{bf16}");
        assert_eq!(bf16, line(Dtype::Bf16));
        assert_ne!(bf16.split(' ').nth(5), line(Dtype::F32).split(' ').nth(5));
    });
}

#[test]
fn a_missing_library_is_named_before_anything_is_loaded() {
    for (library, ranks, message) in [
        ("libcuda.so.1", 1, "no NVIDIA driver: libcuda.so.1 is not found"),
        ("libcublasLt.so.13", 1, "a usable libcublasLt.so.13 is not found: install CUDA 13's cuBLAS"),
        ("libnccl.so.2", 2, "NCCL cannot be loaded: "),
    ] {
        Machine::with_gpus(1).without_library(library).set("TEST_SAID", message).set("TEST_RANKS", ranks).run(|| {
            let ranks: usize = fake::machine_variable("TEST_RANKS").parse().unwrap();
            let error = load_error("qwen3", Arc::new(Seat::new(0, ranks)));
            assert!(error.starts_with(&fake::machine_variable("TEST_SAID")), "{error}");
        });
    }
}

#[test]
fn a_gpu_computes_without_nccl() {
    Machine::with_gpus(1).without_library("libnccl.so.2").run(|| {
        let model = load_rank("qwen3", Arc::new(Solo), &compute(Device::Cuda(0), Dtype::Bf16)).unwrap();
        model.forward(&replica::step(&sequences("qwen3", 2))).unwrap();
    });
}

#[test]
fn gpus_that_are_not_there_or_too_old_are_refused() {
    for (gpus, capability, message) in [
        (0, 9, "there is no GPU 0: this machine has 0, numbered from 0"),
        (1, 7, "GPU 0 has compute capability 7.0: 7.5 (Turing) or newer is needed"),
    ] {
        Machine::with_gpus(gpus).set("FAKE_CUDA_CAPABILITY", capability).set("TEST_SAID", message).run(|| {
            assert_eq!(load_error("qwen3", Arc::new(Solo)), fake::machine_variable("TEST_SAID"));
        });
    }
}

#[test]
fn too_little_memory_is_an_error_of_loading() {
    for (memory, message) in [
        // not even for cuBLASLt
        (16 << 20, "GPU 0 has 0.02 of 0.02 GiB free, 0.03 GiB more are needed"),
        // the planned memory does not fit; nothing is allocated
        (280 << 20, "this rank needs 0.3 GiB of the GPU's memory, 0.2 GiB are free: weights 0.0 GiB in bf16"),
    ] {
        Machine::with_gpus(1).set("FAKE_CUDA_MEMORY", memory).set("TEST_SAID", message).run(|| {
            let error = load_error("gemma2-v4", Arc::new(Solo));
            assert!(error.starts_with(&fake::machine_variable("TEST_SAID")), "{error}");
        });
    }
}

/// Tests that each failed allocation is an error and leaves nothing allocated.
#[test]
fn any_allocation_of_loading_may_fail() {
    Machine::with_gpus(1).run(|| {
        for function in ["cuMemAlloc_v2", "cuMemHostAlloc"] {
            for nth in (1..).step_by(5) {
                inject_fault(&format!("{function} {nth} {OUT_OF_MEMORY}"));
                let loaded = load_rank("qwen3", Arc::new(Solo), &compute(Device::Cuda(0), Dtype::Bf16));
                let Err(error) = loaded else {
                    inject_fault("nothing 1 1"); // replaces the fault that did not occur
                    break;
                };
                let message = error.to_string();
                assert!(message.contains("more are needed") || message.contains("bytes of pinned memory"), "{message}");
            }
        }
    });
}

#[test]
fn a_step_allocates_nothing() {
    Machine::with_gpus(2).run(|| {
        let pair = RankPair::load("gemma2-v4", [0, 1]);
        // a full step with sequences as short as possible
        let small = Compute { step_tokens: 256, ..compute(Device::Cuda(0), Dtype::Bf16) };
        let model = load_rank("gemma2-v4", Arc::new(Solo), &small).unwrap();
        let full = replica::step(&(0..256u32).map(|i| Arc::from([7 + i])).collect::<Vec<_>>());

        for function in ["cuMemAlloc_v2", "cuMemHostAlloc"] {
            inject_fault(&format!("{function} 1 {OUT_OF_MEMORY}"));
            model.forward(&full).unwrap();
            pair.good_step();
            inject_fault("nothing 1 1");
        }
    });
}

/// Small steps are not split. Their bits are equal to those of a large step.
/// `check` gets the numbers of the large step's exchanges beside computation, and alone.
fn compare_small_and_large_steps(check: fn(usize, usize)) {
    let folder = tempfile::tempdir().unwrap();
    Machine::with_gpus(2).set(TIMELINE, folder.path().join("timeline").display()).run(|| {
        let tokens = |seed: u32| (0..64).map(|i| 3 + (i * i + 31 * seed) % 700).collect::<Arc<[u32]>>();
        let sequences: Vec<_> = (0..70).map(tokens).collect();
        let gpus = (0..2).map(|gpu| compute(Device::Cuda(gpu), Dtype::Bf16)).collect();
        let replica = replica::load_with("llama-sharded", 2, gpus);

        let in_small_steps: Vec<f32> =
            sequences.chunks(20).flat_map(|chunk| replica::scores(&replica, chunk)).collect();
        let small = timeline();
        assert_eq!(count_overlapping_exchanges(&small).0, 0, "nothing is beside the sums of a small step");

        assert_eq!(replica::scores(&replica, &sequences), in_small_steps);
        // exchanges without overlap: those of the last layer, which is computed for pooled rows only, and the last one
        // before it
        let large = timeline();
        let (overlapped, alone) = count_overlapping_exchanges(&large[small.len()..]);

        replica::scores(&replica, &sequences[..1]);
        let (_, of_one_part) = count_overlapping_exchanges(&timeline()[large.len()..]);
        assert!(overlapped + alone > of_one_part, "the large step is not split");
        check(overlapped, alone);
    });
}

/// Runs the program of the trial on two GPUs, and returns its output.
fn run_trial(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_gpu"));
    command.args(arguments).arg("--golden").arg(golden(""));
    Machine::with_gpus(2).set(ALGORITHMS, ALL_ALGORITHMS).expect_success(command)
}

mod timed {
    use super::*;

    #[test]
    fn the_trial_takes_the_fastest_algorithms_with_the_same_bits() {
        let config = golden("qwen3").join("config.json");
        let shapes = ["--config", config.to_str().unwrap(), "--step-tokens", "300"];
        let algorithms = run_trial(&[&["algorithms", "--device", "cuda:0"], &shapes[..]].concat());
        let count = |text: &str| algorithms.lines().filter(|line| line.contains(text)).count();
        // six shapes in two dtypes: two algorithms are suitable and have different bits, four are not, and one returns an
        // error
        assert_eq!(
            [count("\"refused\":null"), count("differs between"), count("status 15")],
            [24, 36, 12],
            "{algorithms}"
        );
        check_small_step_algorithms(&algorithms);
    }

    #[test]
    fn ranks_add_up_one_part_of_a_large_step_while_they_compute_the_other() {
        compare_small_and_large_steps(|overlapped, alone| {
            assert!(overlapped > alone, "{overlapped} beside something, {alone} alone");
        });
    }
}

#[test]
fn a_waiting_rank_is_unblocked_when_its_peer_leaves() {
    Machine::with_gpus(2).run(|| {
        for gpus in [[0, 1], [0, 0]] {
            let pair = RankPair::load("llama-sharded", gpus);
            let first = pair.good_step();
            // first at the barrier, then while the ranks join
            for _ in 0..2 {
                let start = Instant::now();
                std::thread::scope(|scope| {
                    let alone = scope.spawn(|| pair.step(&[0]).remove(0));
                    std::thread::sleep(Duration::from_millis(300));
                    assert!(!alone.is_finished(), "there is nobody to add up with");
                    pair.seats[0].leave();
                    let error = alone.join().unwrap().unwrap_err();
                    assert_eq!(error.to_string(), "rank 0 has left the collective");
                });
                assert!(start.elapsed() < Duration::from_secs(10));
                pair.start_epoch();
            }

            assert_eq!(pair.good_step(), first);
        }
    });
}

/// NCCL is read from disk and inspects every GPU, so it may take longer than all other steps of forming an epoch.
#[test]
fn ranks_that_form_slowly_are_waited_for() {
    Machine::with_gpus(2).set("FAKE_NCCL_FORMING", 1500).run(|| {
        let with_short_timeout = |rank| {
            let mut options = worker_on_gpu(rank);
            options.patience.forming = Duration::from_millis(700);
            options
        };

        let runtime = tokio::runtime::Runtime::new().unwrap();
        let start = Instant::now();
        let found = runtime.block_on(worker::score_of_two(
            with_short_timeout(0),
            with_short_timeout(1),
            &sequences("gemma2-v4", 1),
        ));
        assert!(!found.is_empty() && start.elapsed() >= Duration::from_millis(1500));
    });
}

#[test]
fn ranks_stuck_in_forming_are_unblocked_when_the_epoch_ends() {
    Machine::with_gpus(2).set("FAKE_NCCL_FORMING", 1_000_000).run(|| {
        let pair = RankPair::load("qwen3", [0, 1]);
        std::thread::scope(|scope| {
            let step = scope.spawn(|| pair.step(&[0, 1]));
            std::thread::sleep(Duration::from_millis(500));
            assert!(!step.is_finished(), "they have no communicator");
            let left = Instant::now();
            pair.seats[0].leave();
            for error in step.join().unwrap().into_iter().map(Result::unwrap_err) {
                assert!(error.to_string().ends_with("has left the collective"), "{error}");
            }
            assert!(left.elapsed() < Duration::from_secs(10));
        });
    });
}

/// Tests that only the current step fails, and that the next epoch computes the same bits as the first.
#[test]
fn a_library_error_fails_only_its_step() {
    Machine::with_gpus(2).run(|| {
        let pair = RankPair::load("qwen3", [0, 1]);
        let first = pair.good_step();

        for injected in [
            format!("cuLaunchKernel 1 {OUT_OF_RESOURCES}"),
            format!("cuLaunchKernel 17 {UNKNOWN}"),
            format!("cuMemcpyHtoDAsync_v2 1 {OUT_OF_RESOURCES}"),
            format!("cuEventRecord 1 {OUT_OF_RESOURCES}"),
            "cublasLtMatmul 9 13".to_owned(), // execution failed
            format!("cublasLtMatmul 9 {UNKNOWN}"),
            "ncclGroupEnd 5 3".to_owned(), // internal error
            format!("ncclGroupEnd 5 {UNKNOWN}"),
            "ncclCommInitRankConfig 1 2".to_owned(), // system error; it occurs only at the start of an epoch
            "ncclCommGetAsyncError 1 6".to_owned(),  // remote error
        ] {
            inject_fault(&injected);
            if injected.contains("Init") {
                pair.start_epoch();
            }

            let errors: Vec<String> =
                pair.step(&[0, 1]).into_iter().filter_map(Result::err).map(|error| error.to_string()).collect();
            println!("{injected}: {errors:?}");
            let (_, code) = injected.rsplit_once(' ').unwrap();
            let names_code =
                |error: &String| error.contains(&format!("error {code}")) || error.contains(&format!("status {code}"));
            assert!(errors.iter().any(names_code), "{injected}: {errors:?}");

            pair.start_epoch();
            assert_eq!(pair.good_step(), first, "{injected}");
        }
    });
}

/// A kernel that fails destroys the GPU's context. The process can only report it and exit.
#[test]
fn a_kernel_fault_fails_every_later_step() {
    Machine::with_gpus(1).allow_report("left: ").run(|| {
        let model = load_rank("qwen3", Arc::new(Solo), &compute(Device::Cuda(0), Dtype::Bf16)).unwrap();
        let batch = replica::step(&sequences("qwen3", 2));
        model.forward(&batch).unwrap();

        inject_fault(&format!("cuLaunchKernel 20 {ILLEGAL_ADDRESS} late"));
        for _ in 0..4 {
            let error = model.forward(&batch).unwrap_err().to_string();
            assert!(error.starts_with("the device is lost: ") && error.contains("ILLEGAL_ADDRESS"), "{error}");
        }
    });
}

/// The error of a kernel is returned by all later calls, also by those that free objects.
#[test]
fn an_unknown_error_of_the_driver_is_reported_by_its_number() {
    Machine::with_gpus(1).allow_report("left: ").run(|| {
        for function in ["cuStreamCreateWithPriority", "cuEventCreate", "cuMemHostAlloc", "cuModuleLoadData"] {
            inject_fault(&format!("{function} 1 {UNKNOWN}"));
            let error = load_error("qwen3", Arc::new(Solo));
            assert!(error.ends_with(&format!(": error {UNKNOWN}")), "{function}: {error}");
        }

        let model = load_rank("qwen3", Arc::new(Solo), &compute(Device::Cuda(0), Dtype::Bf16)).unwrap();
        let batch = replica::step(&sequences("qwen3", 2));
        inject_fault(&format!("cuLaunchKernel 20 {UNKNOWN} late"));
        for _ in 0..2 {
            let error = model.forward(&batch).unwrap_err().to_string();
            assert!(error.ends_with(&format!(": error {UNKNOWN}")) && !error.contains("lost"), "{error}");
        }

        drop(model);
        load_error("qwen3", Arc::new(Solo));
    });
}

/// The GPU fails during a probe, after which no epoch could be formed again, and while algorithms are tried.
#[test]
fn a_worker_whose_gpu_is_lost_ends_with_an_error() {
    for injected in
        [format!("cuLaunchKernel 30 {ILLEGAL_ADDRESS} late"), format!("cuEventSynchronize 20 {LAUNCH_FAILED}")]
    {
        let machine = Machine::with_gpus(1).allow_report("left: ").with_fault(&injected);
        let mut command = Command::new("timeout");
        command.arg("60").arg(assay::binary()).args(["up", "--device", "cuda", "--listen", "127.0.0.1:0"]);
        command.args(["--http", "127.0.0.1:0", "--max-batch-tokens", "256", "--model"]).arg(golden("qwen3"));

        let (status, stderr) = machine.expect_failure(command);
        assert_eq!(status, Some(2), "{injected}: {stderr}");
        assert!(stderr.contains(" is lost: "), "{injected}: {stderr}");
    }
}

#[test]
fn the_program_scores_on_gpus() {
    let machine = Machine::with_gpus(2);
    let layouts = [["--tensor-parallel", "2", "--dtype", "f32"], ["--replicas", "2", "--dtype", "f32"]];
    for flags in fuzz::by_depth(&layouts[..1], &layouts) {
        let folder = tempfile::tempdir().unwrap();
        let input = folder.path().join("input.jsonl");
        let mut rows = golden_rows("gemma2-v4");
        rows.truncate(fuzz::by_depth(3, rows.len()));
        std::fs::write(&input, assay::messages(&rows)).unwrap();

        let mut command = Command::new(assay::binary());
        command.args(["score", "--device", "cuda", "--max-batch-tokens", "700", "--model"]).arg(golden("gemma2-v4"));
        command.arg("--input").arg(&input).args(flags).args(["--prefix-cache", "16MiB"]);

        let printed = machine.expect_success(command);
        let lines: Vec<serde_json::Value> = printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines.len(), rows.len());
        for (line, row) in lines.iter().zip(&rows) {
            let score = line["scores"][0].as_f64().unwrap();
            let reference = row["score"].as_f64().unwrap();
            assert!((score - reference).abs() / reference.abs().max(1.0) < TOLERANCE, "{score}, not {reference}");
        }
    }
}

/// Runs all commands that tests/gpu/run.py uses on a GPU, except for the measurements of speed.
#[test]
fn the_trials_program_runs() {
    let described = run_trial(&["device", "--device", "cuda:1"]);
    assert!(described.contains("\"Fake, sm_90\"") && described.contains("\"2.28.0\""), "{described}");
    assert!(described.contains("/libcublasLt.so.13\"") && described.contains("\"gpus\":2"), "{described}");

    let config = golden("qwen3").join("config.json");
    let shapes = ["--config", config.to_str().unwrap(), "--step-tokens", "300"];
    let kernels = run_trial(&[&["kernels", "--device", "cuda:0", "--only", "norm,rope"], &shapes[..]].concat());
    let checks = |name: &str| kernels.lines().filter(|line| line.contains(&format!("\"check\":\"{name}"))).count();
    assert_eq!([checks("norm"), checks("rope"), checks("matmul of 300 rows"), checks("attention")], [18, 18, 12, 0]);
    assert!(kernels.lines().all(|line| line.contains("\"holds\":true")), "{kernels}");

    let found = run_trial(&["nccl", "--device", "cuda:0"]);
    assert!(found.contains("\"one_rank\":[\"exchange\",\"all-gather\"]"), "{found}");

    let config = golden("language-model").join("config.json");
    let shapes = ["--config", config.to_str().unwrap(), "--step-tokens", "80"];
    let found = run_trial(&[&["labels", "--device", "cuda:0,1", "--rows", "1"], &shapes[..]].concat());
    assert!(found.matches("\"same_bits\":true").count() == 2 && found.contains("\"label_logits_bf16\""), "{found}");

    let names = fuzz::by_depth(&GOLDEN[..1], &GOLDEN);
    let found = run_trial(&["tp2", "--device", "cuda:0,1", "--rows", "3", "--checkpoints", &names.join(",")]);
    assert_eq!(found.lines().filter(|line| line.contains("\"dtype\":\"f32\"")).count(), names.len(), "{found}");
}

/// Checks the algorithms that are chosen for small steps. The reference is slow for few rows. Some of the others
/// compute the same bits up to the number of rows for which they are chosen.
fn check_small_step_algorithms(algorithms: &str) {
    let mut chosen: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    for line in algorithms.lines() {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        let algorithm = &line["algorithm"];
        let id = algorithm["made_of"][0][1].as_u64().unwrap();
        let max_rows = algorithm["taken_for"].as_array().unwrap().iter().map(|max_rows| max_rows.as_u64().unwrap());
        max_rows.for_each(|max_rows| _ = chosen.entry(max_rows).or_default().insert(id));
    }

    // on a busy machine, the reference (7) may be measured as the fastest
    let allowed: [(u64, &[u64]); 6] = [
        (128, &[3, 4, 5, 6, 7]),
        (256, &[4, 5, 6, 7]),
        (512, &[4, 6, 7]),
        (1024, &[4, 6, 7]),
        (2048, &[4, 6, 7]),
        (8192, &[7]),
    ];

    assert_eq!(chosen.len(), allowed.len(), "{chosen:?}");
    for (max_rows, allowed) in allowed {
        assert!(chosen[&max_rows].iter().all(|id| allowed.contains(id)), "{max_rows}: {chosen:?}");
        assert!(
            max_rows == 8192 || chosen[&max_rows].len() > 1 || !chosen[&max_rows].contains(&7),
            "{max_rows}: {chosen:?}"
        );
    }
}

mod full_depth {
    use super::*;

    /// Ranks with random weights compute the same model as one rank, in a step that is split in two.
    /// Its twin for every change is `matmuls_beside_nccl_leave_it_multiprocessors_and_keep_their_bits`.
    #[test]
    fn the_trial_compares_a_full_step_of_several_ranks_with_one() {
        let mut command = Command::new(env!("CARGO_BIN_EXE_gpu"));
        command.args(["full-step", "--device", "cuda:0,1", "--step-tokens", "4352", "--rounds", "1"]);
        command.args(["--nccl-multiprocessors", "16", "--config"]).arg(golden("qwen2").join("config.json"));
        let output = Machine::with_gpus(2).expect_success(command);

        let lines: Vec<serde_json::Value> = output.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines.iter().map(|line| &line["nccl_multiprocessors"]).collect::<Vec<_>>(), [0, 16]);
        for line in lines {
            let error = line["error"].as_f64().unwrap();
            assert!(error > 0.0 && error < 0.02 && line["same_bits"] == true, "{line}");
            assert!(line["tokens"].as_u64() >= Some(4096) && line["seconds"].as_f64() > Some(0.0), "{line}");
        }
    }

    /// Its twin for every change is `the_program_scores_on_gpus`.
    #[test]
    fn scores_in_f32_match_hugging_face() {
        Machine::with_gpus(4).run(|| {
            check_bits_match_host(Dtype::F32, |name, scores| {
                for (row, score) in golden_rows(name).iter().zip(scores) {
                    let reference = row["score"].as_f64().unwrap();
                    let error = (f64::from(*score) - reference).abs() / reference.abs().max(1.0);
                    assert!(error < TOLERANCE, "{name}: {score}, not {reference}");
                }
            });
        });
    }

    /// Its twin for every change is `matmuls_beside_nccl_leave_it_multiprocessors_and_keep_their_bits`.
    #[test]
    fn a_large_step_in_two_parts_has_the_bits_of_small_steps() {
        compare_small_and_large_steps(|_, _| ());
    }
}
