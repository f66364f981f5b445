//! Compares scores with the golden ones, and reads the committed bits.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use model::{Compute, Config, Device, Dtype, WeightFiles};
use serde_json::Value;
use tests::{GOLDEN, repo_root};

use crate::support::replica;

/// Hugging Face's own f32 is within 1e-5 of its float64.
pub(crate) const TOLERANCE: f64 = 5e-5;
/// Tokens of the largest step: every conversation of a checkpoint.
const STEP_TOKENS: usize = 5000;

/// The bits of scores by checkpoint and numerics. Each score is an f32 as eight hexadecimal digits, in order.
pub(crate) type Bits = BTreeMap<String, BTreeMap<String, String>>;

/// Returns the checkpoints for an expensive test: all at full depth, and otherwise one with windows and soft caps and one
/// with linear attention.
pub(crate) fn checkpoints_by_depth() -> &'static [&'static str] {
    fuzz::by_depth(&["gemma2-v4", "qwen3_5"][..], &GOLDEN)
}

/// Checks scores against the rows of a file with expected ones.
#[track_caller]
pub(crate) fn check_scores(name: &str, found: &[f32], rows: &[Value]) {
    assert_eq!(found.len(), rows.len(), "{name}");
    for (found, row) in found.iter().zip(rows) {
        let expected = row["score"].as_f64().unwrap();
        let error = (f64::from(*found) - expected).abs() / expected.abs().max(1.0);
        assert!(error < TOLERANCE, "{name}: {found}, expected {expected}");
    }
}

/// Checks the scores of a checkpoint on 1, 2 and 4 ranks, which have the same bits, and with the GPU's kernels on the CPU.
pub(crate) fn check_on_ranks(
    name: &str,
    config: &Config,
    weights: &WeightFiles,
    sequences: &[Arc<[u32]>],
    rows: &[Value],
) {
    let scores = |ranks: usize, compute: Compute, count: usize| {
        let replica = replica::load_from(config.clone(), weights.clone(), ranks, vec![compute; ranks]);
        let scores = replica::scores(&replica, &sequences[..count]);
        check_scores(name, &scores, &rows[..count]);
        scores
    };

    let one_rank = scores(1, Compute::default(), rows.len());
    for ranks in [2, 4] {
        assert_eq!(scores(ranks, Compute::default(), rows.len()), one_rank, "{name}, {ranks} ranks: other bits");
    }
    scores(2, compute(Device::HostKernels, Dtype::F32), fuzz::by_depth(rows.len().min(2), rows.len()));
}

pub(crate) fn compute(device: Device, dtype: Dtype) -> Compute {
    Compute { device, dtype, step_tokens: STEP_TOKENS, ..Compute::default() }
}

/// Returns the numerics that the bits depend on, besides the checkpoint.
pub(crate) fn numerics(name: &str, compute: Compute, ranks: usize) -> String {
    model::numerics(&replica::config(name), &compute, ranks).unwrap()
}

/// Returns true if new bits are to be written instead of compared: tests/golden/README.md.
pub(crate) fn is_to_commit() -> bool {
    std::env::vars_os().any(|(name, _)| name == "COMMIT_BITS")
}

pub(crate) fn bits_file() -> PathBuf {
    repo_root().join("tests/golden/bits.json")
}

pub(crate) fn committed_bits() -> Bits {
    serde_json::from_slice(&std::fs::read(bits_file()).unwrap()).unwrap()
}

/// Returns the committed scores of a checkpoint, if there are any for these numerics. Tests compare them with new ones.
#[cfg(all(feature = "cuda", target_os = "linux"))]
pub(crate) fn committed_scores(name: &str, compute: Compute, ranks: usize) -> Option<Vec<f32>> {
    let stored = committed_bits();
    let bits = stored.get(name)?.get(&numerics(name, compute, ranks))?;
    Some(bits.split(' ').map(|bits| f32::from_bits(u32::from_str_radix(bits, 16).unwrap())).collect())
}
