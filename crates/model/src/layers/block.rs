//! A transformer block of any architecture: h + attention(norm(h)), then h + mlp(norm(h)) with mlp(x) =
//! down(activation(gate x) * up x). Some architectures have a gated delta rule in place of attention.

use architecture::{Activation, LayerNorms};
use collective::Activations;

use super::{AttentionHeads, DeltaRuleHeads, Linear, Loader, StepBuffers};
use crate::error::Result;
use crate::ops::{self, Norm};
use crate::plan::RowBlock;

/// One rank's shard of a transformer block.
pub(crate) struct Block {
    norms: LayerNorms<Norm>,
    mixer: TokenMixer,
    gate_up: [Linear; 2],
    activation: Activation,
    down: Linear,
}

/// The part of a block that combines the tokens of a conversation.
enum TokenMixer {
    Attention(Box<AttentionHeads>),
    DeltaRule(Box<DeltaRuleHeads>),
}

// === impl Block ===

impl Block {
    /// Loads layer `number`.
    ///
    /// # Errors
    /// If a tensor is missing or invalid.
    pub(crate) fn load(loader: &Loader<'_>, number: usize) -> Result<Self> {
        let share = &loader.share;
        let tensors = share.layer(number);
        let norms = tensors.norms.try_map(|part| loader.norm(part))?;
        Ok(Self {
            gate_up: [loader.own(&tensors.gate, None)?, loader.own(&tensors.up, None)?],
            activation: share.blueprint().activation,
            down: loader.summed(&tensors.down)?,
            mixer: match (share.delta_rule, &tensors.delta_rule) {
                (Some(sizes), Some(own)) => {
                    TokenMixer::DeltaRule(Box::new(DeltaRuleHeads::load(loader, sizes, &tensors, own)?))
                }
                _ => TokenMixer::Attention(Box::new(AttentionHeads::load(loader, number, tensors, &norms)?)),
            },
            norms,
        })
    }

    /// Computes what later tokens need of each range of rows, `h` [rows, hidden]: keys and values, or the states of a
    /// gated delta rule. `only_ends` is true if [`forward`](Self::forward) follows for pooled rows only.
    ///
    /// # Errors
    /// If another rank has left.
    pub(crate) fn prepare(
        &self,
        blocks: &[Activations],
        plans: &[RowBlock],
        step: &mut StepBuffers,
        only_ends: bool,
    ) -> Result<()> {
        for (h, rows) in blocks.iter().zip(plans) {
            step.packed.fill(h, |h, x| ops::rms_norm(h, &self.norms.before_attention, x));
            match &self.mixer {
                TokenMixer::Attention(heads) => heads.keys_values(rows, step)?,
                TokenMixer::DeltaRule(heads) => heads.inputs(rows, step)?,
            }
        }
        match &self.mixer {
            TokenMixer::Attention(_) => {}
            TokenMixer::DeltaRule(heads) => heads.run(step, only_ends),
        }
        Ok(())
    }

    /// Applies this layer to a range of rows of the residual stream, `h` [rows, hidden], after [`prepare`](Self::prepare).
    ///
    /// # Errors
    /// If another rank has left.
    pub(crate) fn forward(&self, h: &mut Activations, rows: &RowBlock, step: &mut StepBuffers) -> Result<()> {
        let norms = &self.norms;
        step.packed.fill(h, |h, x| ops::rms_norm(h, &norms.before_attention, x));
        match &self.mixer {
            TokenMixer::Attention(heads) => heads.forward(rows, step)?,
            TokenMixer::DeltaRule(heads) => heads.forward(rows, step)?,
        } // (rows, hidden)
        let StepBuffers { x, y, packed, activated, .. } = step;
        ops::add(h, y, norms.after_attention.as_ref());
        packed.fill(h, |h, x| ops::rms_norm(h, &norms.before_mlp, x));
        let [gate, up] = &self.gate_up;
        match (gate.unadapted(&rows.adapters), up.unadapted(&rows.adapters)) {
            (Some(gate), Some(up)) => ops::gated([gate, up], self.activation, packed, activated),
            _ => {
                gate.forward(packed, &rows.adapters, x)?;
                up.forward(packed, &rows.adapters, y)?;
                ops::gate(self.activation, x, y, activated);
            }
        } // (rows, intermediate)
        self.down.forward(activated, &rows.adapters, y)?; // (rows, hidden)
        ops::add(h, y, norms.after_mlp.as_ref());
        Ok(())
    }
}
