//! The classifier of DeBERTa: transformers' `DebertaV2ForSequenceClassification`.

use architecture::{Bidirectional, Config, Deberta};
use candle_core::{Device, Module as _, Result, Tensor};
use candle_nn::{Linear, VarBuilder, linear};
use candle_transformers::models::debertav2::{DebertaV2ContextPooler, DebertaV2Embeddings};
use model::{EncoderClassifier, EncoderLayer, LayerBuffers};
use ops::QueryRows;
use rayon::iter::{ParallelBridge as _, ParallelIterator as _};

use crate::attention::DisentangledAttention;
use crate::distances::{Distances, load_embeddings};
use crate::layer::{DebertaLayer, FloatProjections, Projections};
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

// === impl Classifier ===

impl Classifier {
    /// Reads the weights. `rounded_layers` has all layers in a dtype of 16 bits, or none.
    pub(crate) fn load(
        config: &Config,
        settings: &Bidirectional,
        deberta: &Deberta,
        tensors: &VarBuilder<'_>,
        rounded_layers: Vec<EncoderLayer>,
    ) -> Result<Self> {
        let candle_config = candle_config(config, settings, deberta);
        let embeddings = DebertaV2Embeddings::load(tensors.pp("deberta.embeddings"), &candle_config)?;
        let encoder = tensors.pp("deberta.encoder");
        let distances = load_embeddings(&encoder, config, deberta)?;

        let mut rounded_layers = rounded_layers.into_iter();
        let mut layers = Vec::new();
        for index in 0..config.layers.len() {
            let layer = encoder.pp("layer").pp(index);
            let projections = match rounded_layers.next() {
                Some(rounded) => Projections::Rounded(Box::new(rounded)),
                None => Projections::Float(Box::new(FloatProjections::load(&layer, &candle_config)?)),
            };
            let attention =
                DisentangledAttention::load(&layer.pp("attention.self"), config, deberta, distances.as_ref())?;
            layers.push(DebertaLayer { attention, projections });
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

        let distances = Distances::new(&self.deberta, tokens);
        let mut buffers = LayerBuffers::default();
        for (index, layer) in self.layers.iter().enumerate() {
            // the head reads only the first token
            let rows = if index + 1 == self.layers.len() { QueryRows::First } else { QueryRows::All };
            hidden = layer.forward(&hidden, rows, &distances, &mut buffers)?;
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
