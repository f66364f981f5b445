//! Tests the start on machines whose driver, libraries or memory do not suffice, machines with CUDA 12, and `assay check
//! --device cuda`.

use std::collections::BTreeMap;
use std::process::Command;

use checkpoint::hub_server::HubServer;
use model::{Device, Dtype};
use serde_json::Value;
use tests::golden;

use super::fake::{Machine, inject_fault};
use super::{RankPair, compute, sequences};
use crate::support::{assay, replica};

const REPO: &str = "owner/name";
const MODEL: &str = "qwen3";
/// Seconds within which a start must fail. It takes a fraction of one on a quiet machine.
const START_TIMEOUT: &str = "30";

const DRIVER_VERSION: &str = "FAKE_CUDA_VERSION";
const CUBLAS_VERSION: &str = "FAKE_CUBLASLT_VERSION";
const CAPABILITY: &str = "FAKE_CUDA_CAPABILITY";

/// A start that has failed.
struct FailedStart {
    stderr: String,
    /// The paths that were requested from the hub.
    requests: Vec<String>,
}

/// Runs `assay up` on GPUs with a model of a hub, and expects that it fails soon.
#[track_caller]
fn failed_start(machine: &Machine, flags: &[&str]) -> FailedStart {
    failed_start_with_config(machine, flags, |_| {})
}

#[track_caller]
fn failed_start_with_config(machine: &Machine, flags: &[&str], change: impl Fn(&mut Value)) -> FailedStart {
    let hub = HubServer::start();
    let read = |entry: std::io::Result<std::fs::DirEntry>| {
        let entry = entry.unwrap();
        (entry.file_name().into_string().unwrap(), std::fs::read(entry.path()).unwrap())
    };
    let mut files: BTreeMap<_, _> = std::fs::read_dir(golden(MODEL)).unwrap().map(read).collect();
    let mut config = serde_json::from_slice(&files["config.json"]).unwrap();
    change(&mut config);
    files.insert("config.json".to_owned(), config.to_string().into_bytes());
    let files: Vec<_> = files.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice())).collect();
    hub.publish(REPO, "main", &files);

    let cache = tempfile::tempdir().unwrap();
    let mut command = Command::new("timeout");
    command.arg(START_TIMEOUT).arg(assay::binary()).args(["up", REPO, "--device", "cuda"]).args(flags);
    command.args(["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--hub-endpoint", &hub.url]);
    command.arg("--cache-dir").arg(cache.path()).env_clear();

    let (status, stderr) = machine.expect_failure(command);
    assert_eq!(status, Some(2), "{stderr}");
    FailedStart { stderr, requests: hub.requests().into_iter().map(|request| request.path).collect() }
}

/// Checks that a start fails with these texts, before any request to the hub.
#[track_caller]
fn assert_refused(machine: &Machine, flags: &[&str], texts: &[&str]) {
    let FailedStart { stderr, requests } = failed_start(machine, flags);
    assert!(texts.iter().all(|text| stderr.contains(text)), "{texts:?}: {stderr}");
    assert_eq!(requests, [""; 0]);
}

/// Returns a machine with the driver and the cuBLASLt of CUDA 12.8.
fn machine_with_cuda_12(gpus: usize) -> Machine {
    Machine::with_gpus(gpus).set(DRIVER_VERSION, 12_080).with_cublaslt_12().set(CUBLAS_VERSION, 120_804)
}

#[test]
fn a_missing_old_or_failing_driver_is_refused_before_any_download() {
    let machine = || Machine::with_gpus(1);
    assert_refused(&machine().without_library("libcuda.so.1"), &[], &["no NVIDIA driver", "install driver 570"]);
    assert_refused(&machine().set(DRIVER_VERSION, 12_040), &[], &["supports CUDA 12.4", "570", "cuda-compat-13-0"]);
    assert_refused(&machine().with_fault("cuInit 1 802"), &[], &["error 802", "start the fabric manager"]);
    assert_refused(&machine().with_fault("cuInit 1 100"), &[], &["error 100", "CUDA_VISIBLE_DEVICES"]);
}

#[test]
fn kernels_that_do_not_load_are_refused_before_any_download() {
    let failing = |code: u32| Machine::with_gpus(1).with_fault(&format!("cuModuleLoadData 1 {code}"));
    let too_new =
        ["none of sm_75, sm_80, sm_90, sm_100, sm_120", "supports only CUDA 13.0", "or build assay with nvcc 13.0"];
    assert_refused(&failing(222), &[], &too_new);
    assert_refused(&failing(223), &[], &["unset CUDA_DISABLE_PTX_JIT"]);
    assert_refused(&failing(200), &[], &["development build", "make cuda"]);
    assert_refused(&failing(911), &[], &["the device is lost", "error 911"]);
}

#[test]
fn a_cublaslt_that_is_missing_or_does_not_fit_is_refused_before_any_download() {
    let without = Machine::with_gpus(1).without_library("libcublasLt.so.13");
    assert_refused(&without, &[], &["libcublasLt.so.13 is not found", "the extra [cuda]"]);

    let only_for_later_drivers = Machine::with_gpus(1).set(DRIVER_VERSION, 12_080);
    assert_refused(&only_for_later_drivers, &[], &["libcublasLt.so.12 is not found", "the extra [cuda12]"]);

    let old = machine_with_cuda_12(1).set(CUBLAS_VERSION, 120_604);
    assert_refused(&old, &[], &["cuBLAS 12.6.4, which is too old: install 12.8.0 or newer"]);

    let failing = Machine::with_gpus(1).with_fault("cublasLtCreate 1 1");
    assert_refused(&failing, &[], &["cannot initialize cuBLASLt", "that cuBLAS fits the driver"]);
}

#[test]
fn an_nccl_that_is_missing_or_does_not_fit_is_refused_before_any_download() {
    let two_ranks = ["--tensor-parallel", "2"];
    let without = Machine::with_gpus(2).without_library("libnccl.so.2");
    assert_refused(&without, &two_ranks, &["NCCL cannot be loaded", "the extra [cuda]", "use --replicas"]);

    // a build for CUDA 13 reports an error of CUDA with this driver
    let for_later_drivers = machine_with_cuda_12(2).with_fault("ncclCommInitRankConfig 1 1");
    assert_refused(&for_later_drivers, &two_ranks, &["NCCL must be a build for CUDA 12, such as nvidia-nccl-cu12"]);
}

#[test]
fn libraries_that_are_too_old_are_skipped_and_named_with_their_paths() {
    let two_ranks = ["--tensor-parallel", "2"];
    let old_nccl = "/old/libnccl.so.2 is NCCL 2.21.5, which is too old: install 2.27.0 or newer";

    // too little memory ends the start after the libraries are accepted
    let machine = machine_with_cuda_12(2).with_old_libraries().set("FAKE_CUDA_MEMORY", 200 << 20);
    let stderr = failed_start(&machine, &two_ranks).stderr;
    for text in ["skipped a library", "/old/libcublasLt.so.12 is cuBLAS 12.4.5", old_nccl, "GB are free"] {
        assert!(stderr.contains(text), "{text}: {stderr}");
    }

    assert_refused(&machine.without_library("libnccl.so.2"), &two_ranks, &["NCCL cannot be loaded", old_nccl]);
}

#[test]
fn a_t4_refuses_bf16_before_any_download() {
    assert_refused(
        &Machine::with_gpus(1).set(CAPABILITY, 7.5),
        &[],
        &["sm_75) has no bf16: choose --dtype f16 or f32"],
    );
}

#[test]
fn too_little_memory_is_refused_before_weights_are_downloaded() {
    let machine = || Machine::with_gpus(1);
    let advice = "stop other programs on the GPU";
    assert_refused(&machine().with_fault("cuDevicePrimaryCtxRetain 1 2"), &[], &["GPU 0 cannot be opened", advice]);
    assert_refused(&machine().set("FAKE_CUDA_MEMORY", 16 << 20), &[], &["more are needed", advice]);

    // the size of the model follows from its config
    let FailedStart { stderr, requests } = failed_start(&machine().set("FAKE_CUDA_MEMORY", 200 << 20), &[]);
    assert!(stderr.contains("of the memory of cuda:0, but 0.2 GB are free: use more ranks"), "{stderr}");
    assert!(requests.iter().any(|path| path.ends_with("/config.json")), "{requests:?}");
    assert!(!requests.iter().any(|path| path.ends_with(".safetensors")), "{requests:?}");
}

#[test]
fn too_little_memory_of_the_host_is_refused_before_weights_are_downloaded() {
    let machine = Machine::with_gpus(1).set("FAKE_CUDA_MEMORY", 1_u64 << 50);
    let FailedStart { stderr, requests } = failed_start_with_config(&machine, &[], |config| {
        config["hidden_size"] = 16_384.into();
        config["intermediate_size"] = (1 << 24).into();
    });
    assert!(stderr.contains("of the host's memory") && stderr.contains("--mem"), "{stderr}");
    assert!(!requests.iter().any(|path| path.ends_with(".safetensors")), "{requests:?}");
}

#[test]
fn a_cublas_without_the_patch_gets_a_warning_on_gpus_with_tensor_memory() {
    for (capability, version, patch) in [
        (10, 130_100, Some("13.1.1")),
        (10, 130_201, Some("13.2.2")),
        (10, 120_804, Some("12.8.5")),
        (10, 130_101, None),
        (9, 130_100, None),
        (12, 130_100, None),
    ] {
        let machine = if version < 130_000 { machine_with_cuda_12(2) } else { Machine::with_gpus(2) };
        // too little memory ends the start after the warning
        let machine =
            machine.set(CAPABILITY, capability).set(CUBLAS_VERSION, version).set("FAKE_CUDA_MEMORY", 200 << 20);
        let stderr = failed_start(&machine, &["--replicas", "2"]).stderr;

        let warnings: Vec<_> = stderr.lines().filter(|line| line.contains("can compute wrong products")).collect();
        assert_eq!(warnings.len(), usize::from(patch.is_some()), "{version} on {capability}.0: {stderr}");
        assert!(patch.is_none_or(|patch| warnings[0].contains(&format!("install cuBLAS {patch}"))), "{stderr}");
    }
}

#[test]
fn two_ranks_compute_with_cuda_12() {
    machine_with_cuda_12(2).run(|| {
        let gpu = |ordinal| model::Compute { step_tokens: 700, ..compute(Device::Cuda(ordinal), Dtype::Bf16) };
        assert_eq!(gpu(0).check_start(2).unwrap(), None);

        let scores = |computes| replica::scores(&replica::load_with(MODEL, 2, computes), &sequences(MODEL, 3));
        assert_eq!(scores(vec![gpu(0), gpu(1)]), scores(vec![compute(Device::HostKernels, Dtype::Bf16); 2]));

        // only the machine code of an nvcc of CUDA 12 is loaded as it is
        let kernels = model::open_cuda().unwrap().driver().kernels.clone();
        let needs_ptx = !kernels.contains("nvcc 12.");
        let numerics = model::numerics(&replica::config(MODEL), &gpu(0), 2).unwrap();
        assert!(numerics.contains(" cublaslt=120804 "), "{numerics}");
        assert_eq!(
            [kernels.starts_with("PTX"), numerics.ends_with(" ptx=12.8")],
            [needs_ptx; 2],
            "{kernels}: {numerics}"
        );
    });
}

#[test]
fn a_driver_for_cuda_13_takes_cublaslt_12_if_there_is_no_other() {
    let machine = Machine::with_gpus(1).without_library("libcublasLt.so.13");
    machine.with_cublaslt_12().set(CUBLAS_VERSION, 120_901).run(|| {
        let numerics = model::numerics(&replica::config(MODEL), &compute(Device::Cuda(0), Dtype::Bf16), 1).unwrap();
        assert!(numerics.contains(" cublaslt=120901 ") && !numerics.contains("ptx="), "{numerics}");
    });
}

#[test]
fn cublaslt_loads_no_kernel_in_a_step_of_several_ranks() {
    Machine::with_gpus(2).run(|| {
        let mut pair = RankPair::load(MODEL, [0, 1]);
        inject_fault("cublasLtLoadKernel 1 13");

        // sizes that the selection of algorithms does not try
        for count in [7, 9, 11] {
            let sequences: Vec<_> = (0..count).map(|first| (3 + first..67 + first).collect()).collect();
            pair.batch = replica::step(&sequences);
            pair.good_step();
        }
    });
}

// === assay check --device cuda ===

/// Runs `assay check` in an empty folder. Returns the exit status and the report.
fn check(machine: &Machine, flags: &[&str]) -> (Option<i32>, String) {
    let folder = tempfile::tempdir().unwrap();
    let mut command = assay::command(&[&["check"], flags].concat());
    command.current_dir(folder.path());

    let output = machine.output(command);
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn check_names_the_kernels_that_are_wrong() {
    let machine = Machine::with_gpus(2).set("FAKE_CUDA_IDLE", "attention").without_library("libnccl.so.2");
    let (status, report) = check(&machine, &["--device", "cuda:1", "--json"]);
    assert_eq!(status, Some(1), "{report}");

    let report: Value = serde_json::from_str(&report).unwrap();
    let findings = |about: &str, mark: &str| -> Vec<&str> {
        let section = report["sections"].as_array().unwrap().iter().find(|section| section["about"] == about).unwrap();
        let marked = section["findings"].as_array().unwrap().iter().filter(|finding| finding["mark"] == mark);
        marked.map(|finding| finding["text"].as_str().unwrap()).collect()
    };
    assert!(findings("libraries", "warning")[0].starts_with("NCCL cannot be loaded"), "{report}");

    let wrong = findings("kernels", "wrong");
    assert!(wrong[0].starts_with("cuda:1: Fake") && wrong[0].ends_with("checks fail"), "{report}");
    assert!(wrong.len() > 1 && wrong[1..].iter().all(|text| text.starts_with("cuda:1: attention ")), "{report}");
}

#[test]
fn check_stops_at_the_first_part_that_is_missing() {
    for (machine, text) in [
        (Machine::with_gpus(1).set(DRIVER_VERSION, 12_020), "driver\n  wrong    the NVIDIA driver is too old"),
        (
            Machine::with_gpus(1).without_library("libcublasLt.so.13"),
            "libraries\n  wrong    a usable libcublasLt.so.13 is not",
        ),
        (Machine::with_gpus(0), "kernels\n  wrong    cuda:0: there is no GPU 0"),
    ] {
        let (status, report) = check(&machine, &["--device", "cuda"]);
        assert!(status == Some(1) && report.contains(text) && report.ends_with("wrong: 1\n"), "{report}");
    }

    for flags in [&["--device", "cpu"][..], &["--device", "cuda", "--pid", "1"], &["--device", "cuda", "shard"]] {
        let (status, report) = check(&Machine::with_gpus(1), flags);
        assert!(status == Some(2) && report.contains("--device"), "{report}");
    }
}

#[test]
fn a_failed_transfer_is_reported_with_its_cause() {
    Machine::with_gpus(3).run(|| {
        let machine = model::open_cuda().unwrap();
        machine.check_transfers(&[0, 1, 2]).unwrap();

        inject_fault("ncclCommInitRankConfig 2 2");
        let error = machine.check_transfers(&[0, 1, 2]).unwrap_err().to_string();
        assert!(error.contains("ncclCommInitRankConfig: error 2"), "{error}");
    });
}

mod full_depth {
    use super::*;

    /// Its twin for every change is `check_names_the_kernels_that_are_wrong`.
    #[test]
    fn check_reports_the_versions_and_that_kernels_and_transfers_work() {
        let (status, report) = check(&Machine::with_gpus(2).set("NCCL_P2P_DISABLE", 1), &["--device", "cuda:1"]);
        assert_eq!(status, Some(0), "{report}");
        for text in [
            "NCCL_P2P_DISABLE=1",
            "CUDA 13.0, GPUs: 2",
            "for sm_75, sm_80, sm_90, sm_100, sm_120",
            "cuBLASLt 13.0.0",
            "NCCL 2.28.0",
            "/libnccl.so.2",
            "cuda:1: Fake, sm_90, 4.0 GiB free: all ",
            "cuda:1: rows arrive unchanged",
            "nothing is wrong\n",
        ] {
            assert!(report.contains(text), "{text}: {report}");
        }
    }
}
