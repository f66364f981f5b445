//! A transformer block of any architecture: h + attention(norm(h)), then h + mlp(norm(h)) with mlp(x) =
//! down(activation(gate x) * up x). Some architectures have a gated delta rule in place of attention.

use architecture::{Activation, LayerNorms};
use batch::RowBlock;
use collective::Activations;
use ops::{LayerCache, Norm, OutputRows, RowLayout};

use super::{AttentionHeads, DeltaRuleHeads, Linear, Loader, StepBuffers};
use crate::error::Result;

/// One rank's shard of a transformer block.
pub(crate) struct Block {
    norms: LayerNorms<Norm>,
    mixer: TokenMixer,
    gate: Linear,
    up: Linear,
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
    /// Loads the layer with this index.
    ///
    /// # Errors
    /// If a tensor is missing or invalid.
    pub(crate) fn load(loader: &Loader<'_>, layer: usize) -> Result<Self> {
        let shard = &loader.shard;
        let tensors = shard.layer(layer);
        let norms = tensors.norms.try_map(|slice| loader.norm(slice))?;

        Ok(Self {
            gate: loader.output_split(&tensors.gate, None)?,
            up: loader.output_split(&tensors.up, None)?,
            activation: shard.blueprint().activation,
            down: loader.input_split(&tensors.down)?,
            mixer: match (shard.delta_rule, &tensors.delta_rule) {
                (Some(sizes), Some(rule)) => {
                    TokenMixer::DeltaRule(Box::new(DeltaRuleHeads::load(loader, sizes, &tensors, rule)?))
                }
                _ => TokenMixer::Attention(Box::new(AttentionHeads::load(loader, layer, tensors, &norms)?)),
            },
            norms,
        })
    }

    /// Applies this layer to each block of the residual stream, [rows, hidden].
    ///
    /// # Errors
    /// If another rank has left.
    pub(crate) fn forward_all(
        &self,
        residuals: &mut [Activations],
        blocks: &[RowBlock],
        step: &mut StepBuffers,
        cache: &mut LayerCache<'_>,
    ) -> Result<()> {
        let TokenMixer::Attention(heads) = &self.mixer else {
            self.prepare(residuals.iter().zip(blocks), step, cache, OutputRows::All)?;
            return self.forward_prepared(residuals, blocks, step, cache);
        };

        // a query attends to no later row, so its keys are ready, and one norm serves keys, values and queries
        for (residual, rows) in residuals.iter_mut().zip(blocks) {
            self.norm_input(residual, rows, step);
            heads.write_keys_values(rows, step)?;
            self.forward_normed(residual, rows, step, cache)?;
        }
        step.pool.keep_pages(cache);
        Ok(())
    }

    /// Computes what later tokens need of each block of the residual stream, [rows, hidden]: keys and values, or the
    /// states of a gated delta rule. `outputs` are the rows for which [`forward_prepared`](Self::forward_prepared)
    /// follows.
    ///
    /// # Errors
    /// If another rank has left.
    pub(crate) fn prepare<'a>(
        &self,
        blocks: impl Iterator<Item = (&'a Activations, &'a RowBlock)>,
        step: &mut StepBuffers,
        cache: &mut LayerCache<'_>,
        outputs: OutputRows,
    ) -> Result<()> {
        for (residual, rows) in blocks {
            step.progress.tick()?;
            self.norm_input(residual, rows, step);
            match &self.mixer {
                TokenMixer::Attention(heads) => heads.write_keys_values(rows, step)?,
                TokenMixer::DeltaRule(heads) => heads.write_inputs(rows, step)?,
            }
        }

        match &self.mixer {
            TokenMixer::Attention(_) => step.pool.keep_pages(cache),
            TokenMixer::DeltaRule(heads) => heads.run(step, outputs, cache),
        }
        Ok(())
    }

    /// Applies this layer to blocks of the residual stream, after [`prepare`](Self::prepare).
    ///
    /// # Errors
    /// If another rank has left.
    pub(crate) fn forward_prepared(
        &self,
        residuals: &mut [Activations],
        blocks: &[RowBlock],
        step: &mut StepBuffers,
        cache: &LayerCache<'_>,
    ) -> Result<()> {
        for (residual, rows) in residuals.iter_mut().zip(blocks) {
            self.norm_input(residual, rows, step);
            self.forward_normed(residual, rows, step, cache)?;
        }
        Ok(())
    }

    /// Applies this layer to one block, whose norm is in `step.packed`.
    fn forward_normed(
        &self,
        residual: &mut Activations,
        rows: &RowBlock,
        step: &mut StepBuffers,
        cache: &LayerCache<'_>,
    ) -> Result<()> {
        match &self.mixer {
            TokenMixer::Attention(heads) => heads.forward(rows, step, cache)?,
            TokenMixer::DeltaRule(heads) => heads.forward(rows, step)?,
        }
        let LayerNorms { after_attention, before_mlp, after_mlp, .. } = &self.norms;
        let normed = step.packed.in_layout(self.input_layout());
        ops::add_residual_and_norm(residual, &mut step.y, after_attention.as_ref(), before_mlp, normed);

        self.feed_forward(rows, step)?;
        ops::add_residual(residual, &mut step.y, after_mlp.as_ref());
        step.progress.advance()
    }

    /// Returns the layout of the normed residual stream, which is the same for all projections that read it.
    fn input_layout(&self) -> RowLayout {
        self.gate.row_layout()
    }

    /// Begins a block of rows: writes the input of attention or of the gated delta rule to `step.packed`.
    fn norm_input(&self, residual: &Activations, rows: &RowBlock, step: &mut StepBuffers) {
        let second_rows = rows.sources.iter().filter(|&&row| row as usize >= step.first_second_row).count();
        step.packed.two_term_rows = second_rows;
        step.activated.two_term_rows = second_rows;

        let imitation = step.imitation;
        step.packed.in_layout(self.input_layout()).fill(residual, &|row, normed| {
            ops::rms_norm(row, &self.norms.before_attention, normed);
            imitation.round(normed);
        });
    }

    /// Computes the MLP for the rows in `step.packed`. The result is in `step.y`, [rows, hidden].
    fn feed_forward(&self, rows: &RowBlock, step: &mut StepBuffers) -> Result<()> {
        let StepBuffers { x, y, packed, activated, .. } = step;
        let activated = activated.in_layout(self.down.row_layout());

        match (self.gate.unadapted(&rows.adapters), self.up.unadapted(&rows.adapters)) {
            (Some(gate), Some(up)) => ops::gated_matmul([gate, up], self.activation, packed, activated),
            // the updates of adapters must be added before the activation, so it cannot be fused with the matmuls
            _ => {
                self.gate.forward(packed, &rows.adapters, x)?;
                self.up.forward(packed, &rows.adapters, y)?;
                ops::gate_and_pack(self.activation, x, y, activated);
            }
        } // (rows, intermediate)

        self.down.forward(activated, &rows.adapters, y)
    }
}
