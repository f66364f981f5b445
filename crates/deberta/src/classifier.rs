//! The classifier of DeBERTa: transformers' `DebertaV2ForSequenceClassification`.

use architecture::{Bidirectional, Config, Deberta};
use candle_core::{Device, IndexOp as _, Module as _, Result, Tensor};
use candle_nn::{Linear, VarBuilder, linear};
use candle_transformers::models::debertav2::{
    DebertaV2ContextPooler, DebertaV2Embeddings, DebertaV2Intermediate, DebertaV2Output, DebertaV2SelfOutput,
};
use model::EncoderClassifier;
use rayon::iter::{ParallelBridge as _, ParallelIterator as _};

use crate::attention::DisentangledAttention;
use crate::distances::{Distances, load_embeddings};
use crate::settings::candle_config;

/// DeBERTa with its head.
pub(crate) struct Classifier {
    embeddings: DebertaV2Embeddings,
    layers: Vec<DebertaLayer>,
    pooler: DebertaV2ContextPooler,
    head: Linear,
    labels: usize,
    settings: Bidirectional,
    deberta: Deberta,
}

/// A layer. Both of its outputs include the residual add and a norm.
struct DebertaLayer {
    attention: DisentangledAttention,
    attention_output: DebertaV2SelfOutput,
    intermediate: DebertaV2Intermediate,
    output: DebertaV2Output,
}

// === impl Classifier ===

impl Classifier {
    pub(crate) fn load(
        config: &Config,
        settings: &Bidirectional,
        deberta: &Deberta,
        tensors: &VarBuilder<'_>,
    ) -> Result<Self> {
        let candle_config = candle_config(config, settings, deberta);
        let embeddings = DebertaV2Embeddings::load(tensors.pp("deberta.embeddings"), &candle_config)?;
        let encoder = tensors.pp("deberta.encoder");
        let distances = load_embeddings(&encoder, config, deberta)?;

        let mut layers = Vec::new();
        for index in 0..config.layers.len() {
            let layer = encoder.pp("layer").pp(index);
            layers.push(DebertaLayer {
                attention: DisentangledAttention::load(
                    &layer.pp("attention.self"),
                    config,
                    deberta,
                    distances.as_ref(),
                )?,
                attention_output: DebertaV2SelfOutput::load(layer.pp("attention.output"), &candle_config)?,
                intermediate: DebertaV2Intermediate::load(layer.clone(), &candle_config)?,
                output: DebertaV2Output::load(layer, &candle_config)?,
            });
        }

        let labels = config.outputs();
        let pooler = DebertaV2ContextPooler::load(tensors.clone(), &candle_config)?;
        let head = linear(config.hidden, labels, tensors.pp("classifier"))?;
        Ok(Self { embeddings, layers, pooler, head, labels, settings: settings.clone(), deberta: deberta.clone() })
    }

    fn forward(&self, ids: &[u32]) -> Result<Vec<f32>> {
        let tokens = ids.len();
        let types = Tensor::from_iter(self.settings.type_ids(ids), &Device::Cpu)?.unsqueeze(0)?; // (1, tokens)
        let ids = Tensor::new(ids, &Device::Cpu)?.unsqueeze(0)?; // (1, tokens)
        let mut hidden = self.embeddings.forward(Some(&ids), Some(&types), None, None, None)?.squeeze(0)?;

        let distances = Distances::new(&self.deberta, tokens)?;
        for (index, layer) in self.layers.iter().enumerate() {
            // the head reads only the first token
            let rows = if index + 1 == self.layers.len() { 1 } else { tokens };
            let attended = layer.attention.forward(&hidden, rows, &distances)?; // (rows, hidden)
            hidden = layer.attention_output.forward(&attended, &hidden.i(..rows)?)?;
            hidden = layer.output.forward(&layer.intermediate.forward(&hidden)?, &hidden)?;
        }

        let pooled = self.pooler.forward(&hidden.unsqueeze(0)?)?; // (1, hidden)
        self.head.forward(&pooled)?.squeeze(0)?.to_vec1()
    }
}

impl EncoderClassifier for Classifier {
    fn classify(&self, sequences: &[Vec<u32>], logits: &mut [f32]) -> model::Result<()> {
        // With a bridge, a thread that waits inside a matmul starts no second sequence. That bounds the memory.
        sequences.iter().zip(logits.chunks_exact_mut(self.labels)).par_bridge().try_for_each(|(ids, logits)| {
            let computed = self.forward(ids).map_err(|error| {
                model::Error::Sequence(format!("a conversation of {} tokens cannot be computed: {error}", ids.len()))
            })?;
            logits.copy_from_slice(&computed);
            Ok(())
        })
    }
}
