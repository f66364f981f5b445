//! Tests of the trials, on the CPU that emulates a device.

use std::path::Path;
use std::sync::Arc;

use architecture::{Config, Dtype};
use batch::Packer;

use super::{Trial, check_row_counts};
use crate::compute::{Compute, Device};

const COMPUTE: Compute = Compute {
    device: Device::HostKernels,
    dtype: Dtype::Bf16,
    arithmetic: crate::Arithmetic::Float,
    step_tokens: 96,
    pool: crate::PoolSize::NONE,
    gpu: crate::GpuOptions::DEFAULT,
};

fn config() -> Config {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/gemma2-v5/config.json");
    Config::parse(&file, &std::fs::read_to_string(&file).unwrap()).unwrap()
}

fn batch(lengths: &[u32]) -> crate::PackedBatch {
    let mut packer = Packer::default();
    lengths.iter().for_each(|&len| packer.push((0..len).map(|i| 3 + (i * len) % 700).collect::<Arc<[u32]>>()));
    packer.pack()
}

fn batch_of(tokens: &[u32]) -> crate::PackedBatch {
    let mut packer = Packer::default();
    packer.push(tokens.into());
    packer.pack()
}

#[test]
fn random_weights_make_the_same_scores_each_time() {
    let scores = || Trial::random(COMPUTE, &config(), 0).unwrap().forward(&batch(&[40, 23])).unwrap();
    let first = scores();
    assert_eq!(first, scores());
    assert!(first.iter().all(|partial| partial.values[0].is_finite() && partial.values[0] != 0.0), "{first:?}");
}

#[test]
fn a_profile_accounts_for_the_whole_step() {
    let trial = Trial::random(COMPUTE, &config(), 0).unwrap();
    let profile = trial.profile(&batch(&[40, 23])).unwrap();
    let layers = trial.config().layers.len();

    let count = |kind: &str| profile.kinds.iter().find(|total| total.name == kind).unwrap().count;
    assert_eq!((count("matmul"), count("attention")), (4 * layers + 1, layers));
    assert!(count("pointwise") > 0 && count("copy") > 0 && count("collective") == 0);

    let kernels = |name: &str| profile.kernels.iter().find(|total| total.name == name).unwrap().count;
    assert_eq!(
        (kernels("gated_bf16"), kernels("attention_64_bf16"), kernels("matmul [64, 192]")),
        (layers, layers, layers)
    );

    let busy: f64 = profile.kinds.iter().map(|total| total.seconds).sum();
    assert!((busy + profile.idle - profile.seconds).abs() < 1e-9 && profile.idle >= 0.0, "{profile:?}");

    // a step without a profile leaves no timestamps
    trial.forward(&batch(&[5])).unwrap();
    assert_eq!(trial.profile(&batch(&[40, 23])).unwrap().kinds[0].count, 4 * layers + 1);
}

#[test]
fn a_profile_reports_the_flops_and_bytes_of_kernels() {
    let trial = Trial::random(COMPUTE, &config(), 0).unwrap();
    let batch = batch(&[40, 23]);
    let config = trial.config();
    let profile = trial.profile(&batch).unwrap();

    let work = |name: &str| profile.kinds.iter().chain(&profile.kernels).find(|total| total.name == name).unwrap().work;
    assert_eq!(work("matmul").flops, trial.matmul_operations(&batch));

    // gate, up and their product with 2 bytes per element, for all rows; in the last layer, for the two pooled rows
    let rows = 63 * (config.layers.len() - 1) + 2;
    assert_eq!(work("gated_bf16").bytes, (rows * 3 * config.intermediate * 2) as f64);

    let visible_keys =
        |window: Option<usize>, query: usize| (0..=query).filter(|key| query - key < window.unwrap_or(99)).count();
    let (last, inner) = config.layers.split_last().unwrap();
    let inner_keys = inner.iter().flat_map(|layer| (0..40).chain(0..23).map(|query| visible_keys(layer.window, query)));
    let keys = inner_keys.sum::<usize>() + visible_keys(last.window, 39) + visible_keys(last.window, 22);
    assert_eq!(work("attention").flops, (4 * keys * config.heads * config.head_dim) as f64);
}

#[test]
fn matmul_operation_counts_match_the_layer_shapes() {
    let trial = Trial::random(COMPUTE, &config(), 0).unwrap();
    let config = trial.config();
    let width = |heads: usize| (heads * config.head_dim) as f64;
    let hidden = config.hidden as f64;
    let inner = config.intermediate as f64;

    let layer = 2.0 * hidden * (2.0 * width(config.heads) + 2.0 * width(config.kv_heads) + 3.0 * inner);
    let keys = 2.0 * hidden * 2.0 * width(config.kv_heads);
    let expected = 63.0 * ((config.layers.len() - 1) as f64 * layer + keys) + 2.0 * (layer - keys);
    assert!((trial.matmul_operations(&batch(&[40, 23])) - expected).abs() < 1.0);
}

#[test]
fn matmul_trials_report_a_rate_and_no_bits_that_depend_on_row_count() {
    let rate = Trial::random(COMPUTE, &config(), 0).unwrap().matmul_rate(32, 0.0).unwrap();
    assert!(rate.rate > 0.0 && rate.shapes.len() == 4 && rate.shapes.iter().all(|shape| shape.2 > 0.0), "{rate:?}");
    let sweep = check_row_counts(COMPUTE, &config(), &[1, 2, 33, 96, 1000]).unwrap();
    assert!(sweep.iter().all(|shape| shape.tried == 12 && shape.differing.is_empty()), "{sweep:?}");
}

#[test]
fn a_step_beyond_what_was_planned_is_refused() {
    let trial = Trial::random(COMPUTE, &config(), 0).unwrap();
    let error = trial.submit(&batch(&[97])).err().unwrap();
    assert_eq!(error.to_string(), "a step of 97 tokens exceeds the maximum of 96");
}

#[test]
fn random_adapters_change_the_scores_of_their_rows() {
    let trial = Trial::random(COMPUTE, &config(), 2).unwrap();
    let tokens: Vec<u32> = (3..33).collect();
    let mut packer = Packer::default();
    packer.push(tokens.clone().into());
    (1..=2).for_each(|adapter| packer.push([&[crate::ADAPTER_ID_BASE + adapter], &tokens[..]].concat().into()));

    let scores: Vec<f32> = trial.forward(&packer.pack()).unwrap().iter().map(|partial| partial.values[0]).collect();
    assert!(scores[0] != scores[1] && scores[1] != scores[2] && scores[0] != scores[2], "{scores:?}");

    let base = Trial::random(COMPUTE, &config(), 0).unwrap().forward(&batch_of(&tokens)).unwrap();
    assert_eq!(base.iter().next().unwrap().values, [scores[0]]);
}
