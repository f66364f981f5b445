//! Writes models with about 130 million random parameters, stored in f32 (0.5 GB), with a golden checkpoint's tokenizer.
//! They are large enough for tests of speed and exactness, and too large to be committed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use architecture::{Config, ModelShard};
use safetensors::Dtype;
use safetensors::tensor::TensorView;
use serde_json::json;

/// The width of the residual stream.
pub const HIDDEN: usize = 1024;
/// Number of layers.
pub const LAYERS: usize = 8;
/// Number of keys in the sliding window.
pub const WINDOW: usize = 4096;
/// Number of query heads.
pub const HEADS: usize = 8;
/// Number of key and value heads.
pub const KV_HEADS: usize = 4;
/// The width of a head.
pub const HEAD_DIM: usize = 128;
/// The width of the MLP.
pub const INTERMEDIATE: usize = 4096;

const VOCAB: usize = 4096;
/// The first id of ordinary tokens.
const FIRST_ORDINARY_TOKEN: usize = 300;

/// The checkpoint on disk.
pub struct RandomCheckpoint {
    /// The folder with the checkpoint and its tokenizer.
    pub folder: PathBuf,
    /// The parsed config.
    pub config: Config,
    /// The safetensors files.
    pub weights: Vec<PathBuf>,
}

/// A pseudo-random number generator with a seed: SplitMix64 (Steele, Lea and Flood 2014).
pub struct TokenRng(u64);

/// Writes a Gemma-2 model to `folder`.
///
/// # Errors
/// If the folder cannot be written.
pub fn write(folder: &Path) -> Result<RandomCheckpoint> {
    write_with(folder, &[])
}

/// Writes that model with other sizes, by their names in its config.
///
/// # Errors
/// If the folder cannot be written.
pub fn write_with(folder: &Path, sizes: &[(&str, usize)]) -> Result<RandomCheckpoint> {
    let mut config = json!({
        "architectures": ["Gemma2ForSequenceClassification"], "model_type": "gemma2", "id2label": {"0": "LABEL_0"},
        "hidden_size": HIDDEN, "num_hidden_layers": LAYERS, "num_attention_heads": HEADS, "vocab_size": VOCAB,
        "num_key_value_heads": KV_HEADS, "head_dim": HEAD_DIM, "intermediate_size": INTERMEDIATE, "rms_norm_eps": 1e-6,
        "max_position_embeddings": 8192, "sliding_window": WINDOW, "query_pre_attn_scalar": 144, "pad_token_id": 0,
        "attn_logit_softcapping": 50.0, "final_logit_softcapping": 30.0, "hidden_activation": "gelu_pytorch_tanh",
    });
    for &(name, size) in sizes {
        config[name] = size.into();
    }

    std::fs::create_dir_all(folder)?;
    let path = folder.join("config.json");
    let text = config.to_string();
    std::fs::write(&path, &text)?;
    for file in ["tokenizer.json", "tokenizer_config.json", "chat_template.jinja"] {
        std::fs::copy(crate::golden("gemma2-v5").join(file), folder.join(file))?;
    }

    let config = Config::parse(&path, &text)?;
    let weights = folder.join("model.safetensors");
    write_tensors(&mut TokenRng::new(0), shapes(&config)?, &weights)?;
    Ok(RandomCheckpoint { folder: folder.to_owned(), config, weights: vec![weights] })
}

/// Writes a LoRA adapter of this rank for all projections of `base`, with its own head. Returns the folder.
///
/// # Errors
/// If the folder cannot be written.
pub fn write_adapter(base: &Config, folder: &Path, seed: u64, rank: usize) -> Result<PathBuf> {
    std::fs::create_dir_all(folder)?;
    let config = json!({ "peft_type": "LORA", "r": rank, "lora_alpha": rank });
    std::fs::write(folder.join("adapter_config.json"), config.to_string())?;

    let mut random = TokenRng::new(seed);
    let mut tensors = Vec::new();
    for (name, shape) in shapes(base)? {
        let name = format!("base_model.model.{name}");
        match (name.strip_suffix("_proj.weight"), &shape[..]) {
            (Some(module), &[outputs, inputs]) => {
                tensors.push((format!("{module}_proj.lora_A.weight"), vec![rank, inputs]));
                tensors.push((format!("{module}_proj.lora_B.weight"), vec![outputs, rank]));
            }
            _ if name.ends_with("score.weight") => tensors.push((name, shape)),
            _ => {}
        }
    }

    let weights = folder.join("adapter_model.safetensors");
    write_tensors(&mut random, tensors, &weights)?;
    Ok(folder.to_owned())
}

/// Writes random tensors of these names and shapes.
fn write_tensors(
    random: &mut TokenRng,
    tensors: impl IntoIterator<Item = (String, Vec<usize>)>,
    file: &Path,
) -> Result<()> {
    let tensors: Vec<_> = tensors.into_iter().map(|(name, shape)| (name, noise(random, &shape), shape)).collect();
    write_file(Dtype::F32, &tensors, file)
}

/// Writes a safetensors file. Each tensor has a name, bytes and a shape.
///
/// # Errors
/// If the bytes do not fit the shape, or the file cannot be written.
pub fn write_file(dtype: Dtype, tensors: &[(String, Vec<u8>, Vec<usize>)], file: &Path) -> Result<()> {
    let views = tensors.iter().map(|(name, bytes, shape)| Ok((name, TensorView::new(dtype, shape.clone(), bytes)?)));
    Ok(safetensors::serialize_to_file(views.collect::<Result<Vec<_>>>()?, None, file)?)
}

/// Returns the shapes of all tensors, by name.
fn shapes(config: &Config) -> Result<BTreeMap<String, Vec<usize>>> {
    let shard = ModelShard::new(config, 0, 1)?;
    let mut matrices = vec![shard.embedding()];
    matrices.extend(shard.head());
    let mut vectors = vec![shard.final_norm()];
    let mut shapes = BTreeMap::new();

    for layer in (0..config.layers.len()).map(|number| shard.layer(number)) {
        matrices.extend(layer.matrices().cloned());
        vectors.extend(layer.norms.iter().cloned());
        vectors.extend(layer.biases.into_iter().flatten());
        if let Some(rule) = layer.delta_rule {
            let [convolution, ..] = rule.convolutions;
            shapes.insert(convolution.name, vec![convolution.shape[0], 1, convolution.shape[1]]);
            vectors.extend([rule.decay_bias, rule.decay_rate, rule.norm]);
        }
    }

    shapes.extend(matrices.into_iter().map(|matrix| (matrix.name, matrix.shape.to_vec())));
    shapes.extend(vectors.into_iter().map(|vector| (vector.name, vec![vector.len])));
    Ok(shapes)
}

/// Returns random weights whose scale keeps the activations stable over the layers.
fn noise(random: &mut TokenRng, shape: &[usize]) -> Vec<u8> {
    let scale = (3.0 / shape[shape.len() - 1] as f32).sqrt();
    let count = shape.iter().product::<usize>();
    let mut bytes = vec![0; count * size_of::<f32>()];
    bytes.as_chunks_mut().0.iter_mut().for_each(|number| *number = (random.unit() * scale).to_le_bytes());
    bytes
}

// === impl TokenRng ===

impl TokenRng {
    /// Creates a generator with this seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number of the range.
    pub fn range(&mut self, range: Range<usize>) -> usize {
        range.start + (self.next() % range.len() as u64) as usize
    }

    /// Returns a number between -1 and 1.
    fn unit(&mut self) -> f32 {
        (self.next() >> 40) as f32 / (1 << 23) as f32 - 1.0
    }

    /// Returns the token ids of a conversation: a prefix, and a random number of further tokens in the range `extra_tokens`.
    pub fn conversation(&mut self, prefix: &[u32], extra_tokens: Range<usize>) -> Arc<[u32]> {
        let extra_tokens = self.range(extra_tokens);
        prefix
            .iter()
            .copied()
            .chain((0..extra_tokens).map(|_| self.range(FIRST_ORDINARY_TOKEN..VOCAB) as u32))
            .collect()
    }
}
