//! A layer of DeBERTa, in f32 or in a dtype of 16 bits.

use candle_core::{Device, IndexOp as _, Module as _, Result, Tensor};
use candle_nn::{Linear, VarBuilder, linear};
use candle_transformers::models::debertav2::{Config, DebertaV2Intermediate, DebertaV2Output, DebertaV2SelfOutput};
use model::{EncoderLayer, LayerBuffers, LayerSequences};
use ops::{Activations, QueryRows};

use crate::attention::DisentangledAttention;
use crate::distances::Distances;
use crate::kernels::Kernels;
use crate::numerics::device_error;

/// The weights of a layer.
pub(crate) struct DebertaLayer {
    pub(crate) attention: DisentangledAttention,
    pub(crate) projections: Projections,
}

/// Everything of a layer except its attention.
pub(crate) enum Projections {
    /// In f32. Another matmul than candle's would change the bits, and with them the fingerprint.
    Float(Box<FloatProjections>),
    Rounded(Box<EncoderLayer>),
}

/// The projections of candle-transformers. Both outputs include the residual add and a norm.
pub(crate) struct FloatProjections {
    queries: Linear,
    keys: Linear,
    values: Linear,
    attention_output: DebertaV2SelfOutput,
    intermediate: DebertaV2Intermediate,
    output: DebertaV2Output,
}

impl FloatProjections {
    pub(crate) fn load(layer: &VarBuilder<'_>, config: &Config) -> Result<Self> {
        let projection = |name| linear(config.hidden_size, config.hidden_size, layer.pp("attention.self").pp(name));
        Ok(Self {
            queries: projection("query_proj")?,
            keys: projection("key_proj")?,
            values: projection("value_proj")?,
            attention_output: DebertaV2SelfOutput::load(layer.pp("attention.output"), config)?,
            intermediate: DebertaV2Intermediate::load(layer.clone(), config)?,
            output: DebertaV2Output::load(layer.clone(), config)?,
        })
    }
}

impl DebertaLayer {
    /// Returns the output for these `rows` of a sequence `(tokens, hidden)`.
    pub(crate) fn forward(
        &self,
        hidden: &Tensor,
        rows: QueryRows,
        distances: &Distances,
        buffers: &mut LayerBuffers,
    ) -> Result<Tensor> {
        match &self.projections {
            Projections::Float(layer) => {
                let input = if rows == QueryRows::First { hidden.i(..1)? } else { hidden.clone() };
                let projected =
                    [layer.queries.forward(&input)?, layer.keys.forward(hidden)?, layer.values.forward(hidden)?];
                let attended = self.attention.forward(projected, distances, Kernels::Candle)?;
                let attended = layer.attention_output.forward(&attended, &input)?;
                layer.output.forward(&layer.intermediate.forward(&attended)?, &attended)
            }
            Projections::Rounded(layer) => {
                let sequences = LayerSequences { lengths: &[hidden.dim(0)?], rows };
                let mut hidden = to_activations(hidden)?;
                let result = layer.forward(&mut hidden, sequences, buffers, |projected, to| {
                    let attended = self.attend([&projected.queries, &projected.keys, &projected.values], distances);
                    *to = attended.map_err(|error| device_error(&error))?;
                    Ok(())
                });
                result.map_err(candle_core::Error::msg)?;
                to_tensor(&hidden)
            }
        }
    }

    fn attend(&self, projected: [&Activations; 3], distances: &Distances) -> Result<Activations> {
        let [queries, keys, values] = projected.map(to_tensor);
        to_activations(&self.attention.forward([queries?, keys?, values?], distances, Kernels::Ops)?)
    }
}

fn to_tensor(rows: &Activations) -> Result<Tensor> {
    Tensor::from_slice(rows.values(), (rows.rows(), rows.columns()), &Device::Cpu)
}

fn to_activations(rows: &Tensor) -> Result<Activations> {
    Ok(Activations::new(rows.flatten_all()?.to_vec1()?, rows.dim(1)?))
}
