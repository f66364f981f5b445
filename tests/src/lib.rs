//! Helpers for tests and benches: paths of the repository and its golden checkpoints, and the sum of the ranks'
//! contributions.

pub mod random_model;

use std::path::{Path, PathBuf};

use protocol::{Disagreement, Expected, Outputs, Partials, RankStep, Stamp};

/// The checkpoints with committed reference scores. `tests/golden/README.md` describes each of them.
pub const GOLDEN: [&str; 11] = [
    "gemma2-v4", "gemma2-v5", "gemma3", "internlm2", "llama-sharded", "mistral", "qwen2", "qwen3", "qwen3_5",
    "qwen3_5-images", "gemma",
];

/// A checkpoint with one key head. It is not in [`GOLDEN`], whose checkpoints tests divide between ranks.
pub const MULTI_QUERY: &str = "gemma-multi-query";

/// A checkpoint whose conversations end with its pad token, so that scores are read at the token before. The gateway
/// does that and not the replica. It is therefore not in [`GOLDEN`], whose token ids tests send to replicas directly.
pub const EOS_PAD: &str = "llama-eos-pad";

/// Returns the folder with the workspace's `Cargo.toml`.
pub fn repo_root() -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests.parent().map_or_else(|| tests.to_path_buf(), Path::to_path_buf)
}

/// Returns the folder of a golden checkpoint.
pub fn golden(name: &str) -> PathBuf {
    repo_root().join("tests/golden").join(name)
}

/// Adds up the contributions of a replica's ranks for one conversation of a step.
///
/// # Errors
/// Those of [`protocol::add_up`].
pub fn add_up(ranks: &[Partials], conversation: usize) -> Result<Outputs, Disagreement> {
    let stamp = Stamp { generation: 0, epoch: 0, step: 0 };
    let outputs = ranks.first().map_or(1, Partials::outputs);
    let expected = Expected { ranks: ranks.len(), outputs, generation: 0, epoch: 0 };

    let steps = (0..).map(|rank| RankStep { rank, stamp });
    let contributions = steps.zip(ranks).filter_map(|(step, partials)| Some((step, partials.get(conversation)?)));
    protocol::add_up(expected, contributions).map(|(outputs, _)| outputs)
}
