//! Tests that versions of a model on a GPU share the matrices of their base: memory, bits, and the life of a version.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use collective::Solo;
use cuda::driver::CudaDriver;
use model::{AdapterMode, AdapterRanks, Compute, Config, Device, Dtype, Footprint, Model, WeightFiles};
use serde_json::Value;
use tests::golden;

use super::fake::Machine;
use crate::support::adapters::{adapter, rows};
use crate::support::assay::{assay, messages, score, token_ids, wait_until};
use crate::support::folder::{ADAPTER_WEIGHTS, ModelFolder, StoredTensor, WEIGHTS};
use crate::support::golden::check_scores;
use crate::support::replica;
use crate::support::up::UpServer;

const BASE: &str = "qwen3_5";
/// An adapter that also changes `in_proj_a` and `in_proj_b`.
const ADAPTER: &str = "qwen3_5-lora";
const STEP_TOKENS: usize = 160;
const SERVER_FLAGS: [&str; 6] = ["--device", "cuda", "--dtype", "f32", "--max-batch-tokens", "160"];
const WAKE_TIMEOUT: Duration = Duration::from_secs(200);
/// Size of cuBLASLt's workspace, which a rank allocates before it checks the free memory.
const WORKSPACE_BYTES: usize = 32 << 20;

fn gpu(ordinal: usize, dtype: Dtype) -> Compute {
    Compute::new(Device::Cuda(ordinal), Some(dtype), STEP_TOKENS).unwrap()
}

fn config() -> Config {
    replica::config(BASE)
}

fn base() -> WeightFiles {
    vec![golden(BASE).join(WEIGHTS)].into()
}

fn with_adapter(mode: AdapterMode) -> WeightFiles {
    base().with_adapter(&adapter(ADAPTER), mode)
}

/// Returns two golden rows that fit one step together.
fn short_rows() -> Vec<Value> {
    rows(ADAPTER)[2..4].to_vec()
}

fn sequences() -> Vec<Arc<[u32]>> {
    short_rows().iter().map(|row| token_ids(row).into()).collect()
}

fn load(files: &WeightFiles, compute: &Compute) -> Result<Model, model::Error> {
    Model::load(&config(), files, Arc::new(Solo), compute).map(|(model, _)| model)
}

fn free_bytes(compute: &Compute) -> usize {
    compute.free_memory().unwrap().unwrap()
}

/// Loads a model. Returns it with the number of bytes that it has allocated.
fn load_measured(files: &WeightFiles, compute: &Compute) -> (Model, usize) {
    let before = free_bytes(compute);
    let model = load(files, compute).unwrap();
    (model, before - free_bytes(compute))
}

/// Runs `assay models` for a server, and checks that it succeeds.
fn models(server: &UpServer, arguments: &[&str]) {
    let call = assay(&[&["models"], arguments, &["--endpoint", &server.endpoint]].concat(), b"");
    assert_eq!(call.status, Some(0), "{arguments:?}: {}", call.stderr);
}

fn served_scores(server: &UpServer) -> Vec<f32> {
    score(Path::new(""), &["--endpoint", &server.endpoint], messages(&short_rows())).all_scores()
}

#[test]
fn a_version_with_an_adapter_uses_the_matrices_of_its_base_and_outlives_it() {
    Machine::with_gpus(1).run(|| {
        let compute = gpu(0, Dtype::Bf16);
        let files = with_adapter(AdapterMode::Default);
        let step = replica::step(&sequences());
        let empty = free_bytes(&compute);

        let (alone, bytes_alone) = load_measured(&files, &compute);
        let expected = alone.forward(&step).unwrap();
        drop(alone);

        let old = load(&base(), &compute).unwrap();
        let old_scores = old.forward(&step).unwrap();
        let (new, bytes_beside) = load_measured(&files, &compute);
        // the rest of the weights are vectors
        let saved = bytes_alone - bytes_beside;
        assert!(saved > old.weight_bytes() * 95 / 100, "{saved} of {}", old.weight_bytes());
        assert_ne!(old_scores, expected);
        assert_eq!(old.forward(&step).unwrap(), old_scores);

        let in_flight = new.submit(&step).unwrap();
        drop(old);
        assert_eq!(in_flight.wait().unwrap(), expected);
        assert_eq!(new.forward(&step).unwrap(), expected);
        assert_eq!(empty - free_bytes(&compute), bytes_alone);

        drop(new);
        assert_eq!(free_bytes(&compute), empty);
    });
}

#[test]
fn other_gpus_other_dtypes_and_merged_adapters_have_matrices_of_their_own() {
    Machine::with_gpus(2).run(|| {
        let step = replica::step(&sequences());
        let cases = [
            (base(), gpu(1, Dtype::Bf16)),
            (base(), gpu(0, Dtype::F16)),
            (with_adapter(AdapterMode::Merged), gpu(0, Dtype::Bf16)),
        ];

        for (files, compute) in cases {
            let alone = load(&files, &compute).unwrap().forward(&step).unwrap();
            let _base = load(&base(), &gpu(0, Dtype::Bf16)).unwrap();
            assert_eq!(load(&files, &compute).unwrap().forward(&step).unwrap(), alone, "{compute:?}");
        }
    });
}

#[test]
fn the_plan_of_memory_leaves_out_the_matrices_that_are_loaded() {
    Machine::with_gpus(1).set("FAKE_CUDA_MEMORY", 400 << 20).run(|| {
        let compute = gpu(0, Dtype::Bf16);
        let files = with_adapter(AdapterMode::Default);
        let _old = load(&base(), &compute).unwrap();

        // leave exactly what a version needs without the weights of its base
        let ranks = AdapterRanks::read(&files.adapters[0]).unwrap();
        let footprint = Footprint::new(&config(), 1, &compute, &[ranks]).unwrap();
        let needed = (footprint.total() - footprint.weights + WORKSPACE_BYTES).next_multiple_of(512);
        let context = Arc::new(CudaDriver::get().unwrap().open(0).unwrap());
        let _taken = context.allocate(free_bytes(&compute) - needed).unwrap();

        drop(load(&files, &compute).unwrap());
        let error = load(&with_adapter(AdapterMode::Merged), &compute).err().unwrap().to_string();
        assert!(error.starts_with("this rank needs ") && error.contains("that are loaded already"), "{error}");
    });
}

#[test]
fn an_adapter_is_loaded_beside_its_base_and_serves_after_unload_sleep_and_wake() {
    let host = vec![Compute { device: Device::HostKernels, ..gpu(0, Dtype::F32) }];
    let scores_of =
        |mode| replica::scores(&replica::load_from(config(), with_adapter(mode), 1, host.clone()), &sequences());
    let expected = scores_of(AdapterMode::Default);
    assert_ne!(expected, scores_of(AdapterMode::Merged));
    check_scores(ADAPTER, &expected, &short_rows());

    Machine::with_gpus(1).serve(&golden(BASE), &SERVER_FLAGS, |server| {
        let before = served_scores(server);
        models(server, &["load", "--adapter", adapter(ADAPTER).to_str().unwrap(), "--promote"]);
        assert_eq!(served_scores(server), expected);

        // both versions are loaded again at the same time
        models(server, &["sleep"]);
        models(server, &["wake"]);
        assert_eq!(served_scores(server), expected);
        // `wake` waits only for the served version
        let roll_back = || assay(&["models", "rollback", "--endpoint", &server.endpoint], b"").status == Some(0);
        wait_until("the first version is awake", WAKE_TIMEOUT, roll_back);
        assert_eq!(served_scores(server), before);

        models(server, &["promote", "2"]);
        models(server, &["unload", "1"]);
        assert_eq!(served_scores(server), expected);
    });
}

#[test]
fn an_adapter_that_replaces_a_tensor_of_its_base_is_merged() {
    let norm = StoredTensor::sines(&[config().hidden], 0, 1.0);
    let trained_norm = ModelFolder::adapter(ADAPTER, &golden(BASE)).edit_tensors(ADAPTER_WEIGHTS, |tensors| {
        tensors.insert("base_model.model.model.norm.weight".to_owned(), norm.clone());
    });
    let on_cpu = score(Path::new(trained_norm.path_str()), &[], messages(&short_rows())).all_scores();

    Machine::with_gpus(1).serve(&golden(BASE), &SERVER_FLAGS, |server| {
        models(server, &["load", "--adapter", trained_norm.path_str(), "--promote"]);
        let found = served_scores(server);
        assert!(
            found.iter().zip(&on_cpu).all(|(found, on_cpu)| (found - on_cpu).abs() < 1e-4),
            "{found:?}, {on_cpu:?}"
        );
    });
}
