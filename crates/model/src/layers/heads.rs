//! The heads of a model and of the adapters beside it.

use std::ops::Range;

use architecture::ModelShard;
use batch::AdapterRows;
use collective::Activations;
use protocol::Partials;

use super::ScoreHead;
use crate::error::Result;
use crate::weights::Weights;

/// The head of the model, and those of adapters 1, 2, ...
pub(crate) struct ScoreHeads(Vec<ScoreHead>);

impl ScoreHeads {
    /// Loads the heads of a rank, which computes these columns of them. `adapted` is the model with each adapter.
    pub(crate) fn load(
        shard: &ModelShard,
        columns: &Range<usize>,
        model: &Weights,
        adapted: &[Weights],
    ) -> Result<Self> {
        let variants = std::iter::once(model).chain(adapted);
        variants.map(|weights| ScoreHead::load(shard, columns.clone(), weights)).collect()
    }

    /// Returns an empty list of results.
    pub(crate) fn empty_partials(&self) -> Partials {
        Partials::empty(self.0[0].outputs())
    }

    /// Appends this rank's partial result for each of `rows` [rows, hidden]. `adapters` lists all of them, in order.
    ///
    /// # Errors
    /// Those of [`ScoreHead::forward`].
    pub(crate) fn forward(&self, rows: &Activations, adapters: &[AdapterRows], partials: &mut Partials) -> Result<()> {
        let width = rows.columns();
        for run in adapters {
            let values = rows.values()[run.rows.start * width..run.rows.end * width].to_vec();
            self.0[run.adapter].forward(&Activations::new(values, width), partials)?;
        }
        Ok(())
    }
}

impl FromIterator<ScoreHead> for ScoreHeads {
    fn from_iter<I: IntoIterator<Item = ScoreHead>>(heads: I) -> Self {
        Self(heads.into_iter().collect())
    }
}
