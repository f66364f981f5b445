//! Tests of the GPU's kernels and forward pass, emulated on the CPU.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use architecture::{Config, Dtype, Output};
use batch::Packer;
use collective::Solo;
use serde_json::Value;

use super::host::HostDevice;
use super::{Device, DeviceModel, checks};
use crate::compute::{Compute, Device as DeviceKind};
use crate::forward::Forward;
use crate::weights::Weights;

/// Number of tokens in a full step, as on servers.
const FULL_STEP_TOKENS: usize = 8192;

/// A golden checkpoint, described in tests/golden/README.md.
struct Golden {
    config: Config,
    files: Vec<PathBuf>,
    /// Token ids.
    rows: Vec<Arc<[u32]>>,
}

impl Golden {
    fn open(name: &str) -> Self {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden").join(name);
        let text = |file: &str| std::fs::read_to_string(folder.join(file)).unwrap();
        let config = Config::parse(&folder.join("config.json"), &text("config.json")).unwrap();

        let mut files: Vec<_> = std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.retain(|path| path.extension().is_some_and(|extension| extension == "safetensors"));
        files.sort();

        let expected: Vec<Value> = serde_json::from_str(&text("expected.json")).unwrap();
        let ids = |row: &Value| {
            let ids = row["input_ids"].as_array().unwrap();
            ids.iter().map(|id| u32::try_from(id.as_u64().unwrap()).unwrap()).collect()
        };
        Self { config, files, rows: expected.iter().map(ids).collect() }
    }

    /// Loads the model with a single rank.
    fn load(&self, dtype: Dtype) -> Arc<DeviceModel> {
        let device: Box<dyn Device> = Box::new(HostDevice::new(dtype, Arc::new(Solo)));
        let weights = Weights::open(&self.files).unwrap();
        let model = DeviceModel::load(&self.config, &weights, device, &full_steps(dtype)).unwrap();
        assert_eq!(weights.unused(), Vec::<String>::new());
        Arc::new(model)
    }
}

fn full_steps(dtype: Dtype) -> Compute {
    Compute::new(DeviceKind::HostKernels, Some(dtype), FULL_STEP_TOKENS).unwrap()
}

fn pack(sequences: &[Arc<[u32]>]) -> crate::PackedBatch {
    let mut packer = Packer::default();
    sequences.iter().for_each(|sequence| packer.push(Arc::clone(sequence)));
    packer.pack()
}

fn scores(model: &Arc<DeviceModel>, sequences: &[Arc<[u32]>]) -> Vec<u32> {
    let partials = model.submit(&pack(sequences)).unwrap().wait().unwrap();
    partials.iter().map(|partial| partial.values[0].to_bits()).collect()
}

#[test]
fn a_score_has_the_same_bits_in_any_batch() {
    for dtype in [Dtype::F32, Dtype::Bf16] {
        let golden = Golden::open("gemma2-v4");
        let model = golden.load(dtype);
        let prompt = &golden.rows[0];
        let longer: Vec<Arc<[u32]>> = (0..4u32).map(|i| [prompt, &[7 + i, 9, 11][..]].concat().into()).collect();
        let mut sequences = golden.rows[..4].to_vec();
        sequences.extend(longer);

        let together = scores(&model, &sequences);
        for (sequence, score) in sequences.iter().zip(&together) {
            let alone = scores(&model, std::slice::from_ref(sequence));
            assert_eq!(alone[0], *score, "{dtype}");
        }
    }
}

/// Checks the first, a middle and the last sequence of a full step.
#[test]
fn a_score_has_the_same_bits_in_a_full_step() {
    let model = Golden::open("llama-sharded").load(Dtype::Bf16);
    let tokens = |seed: u32, len: u32| (0..len).map(|i| 3 + (i * i + 31 * seed) % 700).collect::<Arc<[u32]>>();
    let sequences: Vec<_> = (0..127).map(|seed| tokens(seed, 64)).chain([tokens(127, 63), tokens(128, 1)]).collect();
    assert_eq!(pack(&sequences).tokens.len(), FULL_STEP_TOKENS);

    let together = scores(&model, &sequences);
    for index in [0, 63, 127, 128] {
        assert_eq!(scores(&model, &sequences[index..=index]), [together[index]], "{index}");
    }
}

/// Features are the input of the head, so their product with the head's weights is the score.
#[test]
fn features_times_head_weights_equal_the_score() {
    for dtype in [Dtype::F32, Dtype::Bf16] {
        let mut golden = Golden::open("qwen3");
        let rows = golden.rows[..3].to_vec();
        let expected = golden.load(dtype).submit(&pack(&rows)).unwrap().wait().unwrap();
        let head = Weights::open(&golden.files).unwrap().matrix("score.weight", [1, golden.config.hidden]).unwrap();

        golden.config.output = Output::Features;
        let device: Box<dyn Device> = Box::new(HostDevice::new(dtype, Arc::new(Solo)));
        let weights = Weights::open(&golden.files).unwrap();
        let model = Arc::new(DeviceModel::load(&golden.config, &weights, device, &full_steps(dtype)).unwrap());
        let features = model.submit(&pack(&rows)).unwrap().wait().unwrap();
        assert_eq!((features.len(), features.outputs()), (3, golden.config.hidden));

        for (expected, features) in expected.iter().zip(features.iter()) {
            let score: f32 = features.values.iter().zip(&head).map(|(x, w)| x * w).sum();
            assert!((score - expected.values[0]).abs() < 1e-5 * expected.values[0].abs().max(1.0), "{dtype}: {score}");
            assert_eq!(features.checksum, expected.checksum, "{dtype}: of the same row");
        }
    }
}

#[test]
fn steps_in_flight_do_not_disturb_each_other() {
    let golden = Golden::open("llama-sharded");
    let model = golden.load(Dtype::F32);
    let batches: Vec<_> = golden.rows[..5].iter().map(|sequence| pack(std::slice::from_ref(sequence))).collect();

    let alone: Vec<_> = batches.iter().map(|batch| model.submit(batch).unwrap().wait().unwrap()).collect();
    let in_flight: Vec<_> = batches.iter().map(|batch| model.submit(batch).unwrap()).collect();
    let together: Vec<_> = in_flight.into_iter().map(|pending| pending.wait().unwrap()).collect();

    assert_eq!(alone, together);
}

/// The host has the shared memory of an H200, so these rows are both kept and computed again.
#[test]
fn the_kernels_for_int8_have_the_bits_of_the_cpu() {
    let checks = checks::int8::check_kernels(&HostDevice::new(Dtype::Bf16, Arc::new(Solo))).unwrap();
    assert_eq!(checks.len(), 28);
    checks.iter().for_each(|check| assert!(check.holds(), "{check}"));
}

mod full_depth {
    use super::*;

    /// For every change, `assay check` runs the same checks on a fake GPU: tests/src/gpu/start.rs.
    #[test]
    fn every_kernel_agrees_with_float64() {
        for dtype in [Dtype::F32, Dtype::Bf16, Dtype::F16] {
            let device = HostDevice::new(dtype, Arc::new(Solo));
            for check in checks::run(&device, &[]).unwrap() {
                println!("{:45} {:8.1e} of {:8.1e}", check.name, check.worst, check.largest);
                assert!(check.holds(), "{check:?}");
            }
        }
    }
}
