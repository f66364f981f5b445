//! Finds the dimensions of a model, in its config.json or by its name.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use architecture::{Config, Output};
use serde_json::json;

/// A model that can be planned for without its files.
struct KnownModel {
    name: &'static str,
    /// Prefix of its class name in transformers.
    architecture: &'static str,
    /// Hidden size, intermediate size, layers, heads, key/value heads, width of a head, vocabulary and positions.
    sizes: [usize; 8],
}

const fn known(name: &'static str, architecture: &'static str, sizes: [usize; 8]) -> KnownModel {
    KnownModel { name, architecture, sizes }
}

/// The models, with the figures of their config.json on the hub.
const KNOWN_MODELS: [KnownModel; 9] = [
    known("Skywork-Reward-Gemma-2-27B-v0.2", "Gemma2", [4608, 36_864, 46, 32, 16, 128, 256_000, 8192]),
    known("Skywork-Reward-Llama-3.1-8B-v0.2", "Llama", [4096, 14_336, 32, 32, 8, 128, 128_256, 131_072]),
    known("Skywork-Reward-V2-Llama-3.1-8B", "Llama", [4096, 14_336, 32, 32, 8, 128, 128_256, 131_072]),
    known("Skywork-Reward-V2-Llama-3.2-1B", "Llama", [2048, 8192, 16, 32, 8, 64, 128_256, 131_072]),
    known("Skywork-Reward-V2-Llama-3.2-3B", "Llama", [3072, 8192, 28, 24, 8, 128, 128_256, 131_072]),
    known("Skywork-Reward-V2-Qwen3-0.6B", "Qwen3", [1024, 3072, 28, 16, 8, 128, 151_936, 40_960]),
    known("Skywork-Reward-V2-Qwen3-1.7B", "Qwen3", [2048, 6144, 28, 16, 8, 128, 151_936, 40_960]),
    known("Skywork-Reward-V2-Qwen3-4B", "Qwen3", [2560, 9728, 36, 32, 8, 128, 151_936, 40_960]),
    known("Skywork-Reward-V2-Qwen3-8B", "Qwen3", [4096, 12_288, 36, 32, 8, 128, 151_936, 40_960]),
];

/// Returns a model's name and config, from a folder or from the known models.
pub(super) fn find(model: &str, output: Output) -> Result<(String, Config)> {
    let name = model.rsplit('/').find(|part| !part.is_empty()).unwrap_or(model);
    let file = Path::new(model).join("config.json");
    if file.is_file() {
        let text = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        return Ok((name.to_owned(), Config::parse_for(output, &file, &text)?));
    }

    let Some(known) = KNOWN_MODELS.iter().find(|known| known.name == name) else {
        let names = KNOWN_MODELS.map(|known| known.name).join(", ");
        bail!("{} does not exist, and the name is not one of the built-in models: {names}", file.display());
    };
    ensure!(output != Output::Labels, "{name} is a reward model: for a judge, name the folder of a language model");
    Ok((name.to_owned(), known.config()?))
}

// === impl KnownModel ===

impl KnownModel {
    fn config(&self) -> Result<Config> {
        let [hidden, intermediate, layers, heads, kv_heads, head_dim, vocab, positions] = self.sizes;
        let text = json!({
            "architectures": [format!("{}ForSequenceClassification", self.architecture)],
            "model_type": self.architecture.to_lowercase(),
            "num_labels": 1,
            "hidden_size": hidden,
            "intermediate_size": intermediate,
            "num_hidden_layers": layers,
            "num_attention_heads": heads,
            "num_key_value_heads": kv_heads,
            "head_dim": head_dim,
            "vocab_size": vocab,
            "max_position_embeddings": positions,
        });
        Ok(Config::parse(Path::new(self.name), &text.to_string())?)
    }
}

#[cfg(test)]
mod tests;
