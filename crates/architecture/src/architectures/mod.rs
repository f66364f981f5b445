//! The implemented architectures. Each one has a file with its blueprint, an entry in `ALL`, and a golden checkpoint.

mod gemma;
mod gemma2;
mod gemma3;
mod internlm2;
mod llama;
mod mistral;
mod qwen2;
mod qwen3;
mod qwen3_5;

use crate::blueprint::Blueprint;

/// All architectures of decoders.
pub const ALL: [&Blueprint; 9] = [
    &gemma::BLUEPRINT,
    &gemma2::BLUEPRINT,
    &gemma3::BLUEPRINT,
    &internlm2::BLUEPRINT,
    &llama::BLUEPRINT,
    &mistral::BLUEPRINT,
    &qwen2::BLUEPRINT,
    &qwen3::BLUEPRINT,
    &qwen3_5::BLUEPRINT,
];
