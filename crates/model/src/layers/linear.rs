//! A rank's shard of a projection.

use std::sync::Arc;

use batch::AdapterRows;
use collective::{Activations, Collective};
use ops::{LowRankWeights, PackedRows, PackedWeights, RowLayout};

use crate::error::Result;

/// A projection.
pub(crate) struct Linear {
    /// `[in, out]`.
    weight: Arc<PackedWeights>,
    /// The updates by adapters 0, 1, ...; None for an adapter that leaves this projection as it is.
    adapters: Vec<Option<LowRankWeights>>,
    epilogue: Epilogue,
}

/// The operation that follows the matmul.
enum Epilogue {
    None,
    /// Adds a bias, `[out]`.
    Bias(Vec<f32>),
    /// Sums the partial results of all ranks, for a projection that is split by input.
    AllReduce(Arc<dyn Collective>),
}

// === impl Linear ===

impl Linear {
    /// Creates a projection whose result stays on this rank: a whole projection, or one that is split by output.
    pub(crate) fn local(weight: impl Into<Arc<PackedWeights>>) -> Self {
        Self { weight: weight.into(), adapters: Vec::new(), epilogue: Epilogue::None }
    }

    /// Creates a projection like [`Self::local`], with a bias `[out]`.
    pub(crate) fn biased(weight: impl Into<Arc<PackedWeights>>, bias: Vec<f32>) -> Self {
        Self { weight: weight.into(), adapters: Vec::new(), epilogue: Epilogue::Bias(bias) }
    }

    /// Creates a projection that is split by input. Its results are summed over the ranks.
    pub(crate) fn summed(weight: impl Into<Arc<PackedWeights>>, collective: Arc<dyn Collective>) -> Self {
        Self { weight: weight.into(), adapters: Vec::new(), epilogue: Epilogue::AllReduce(collective) }
    }

    /// Adds the updates by adapters 0, 1, ...
    pub(crate) fn with_adapters(self, adapters: Vec<Option<LowRankWeights>>) -> Self {
        Self { adapters, ..self }
    }

    /// Returns the layout that its input must have.
    pub(crate) fn row_layout(&self) -> RowLayout {
        self.weight.row_layout()
    }

    /// Returns the weights, if no adapter changes the projection of any of these rows.
    pub(crate) fn unadapted(&self, rows: &[AdapterRows]) -> Option<&PackedWeights> {
        rows.iter().all(|rows| self.adapter(rows.adapter).is_none()).then_some(&self.weight)
    }

    fn adapter(&self, number: usize) -> Option<&LowRankWeights> {
        self.adapters.get(number)?.as_ref()
    }

    /// Projects `x` [rows, in] to `to` [rows, out]. `adapters` lists the rows that are computed with an adapter; other
    /// rows may be left out. The bits of a row do not depend on other rows.
    ///
    /// # Errors
    /// If another rank has left.
    pub(crate) fn forward(&self, x: &PackedRows, adapters: &[AdapterRows], to: &mut Activations) -> Result<()> {
        self.weight.multiply(x, to);

        // the products x A of all adapters share one buffer, so that one all-reduce covers them
        let updates = adapters.iter().filter_map(|run| Some((self.adapter(run.adapter)?, &run.rows)));
        let inner = updates.clone().flat_map(|(update, rows)| update.multiply_a(x, rows));
        let mut inner = Activations::new(inner.collect(), 1);
        if let Epilogue::AllReduce(collective) = &self.epilogue {
            collective.all_reduce(to)?;
            if inner.rows() > 0 {
                collective.all_reduce(&mut inner)?;
            }
        }

        let mut remaining = inner.values();
        for (update, rows) in updates {
            let inner = remaining.split_off(..rows.len() * update.rank()).unwrap_or_default();
            update.add_times_b(inner, rows, to.values_mut());
        }

        if let Epilogue::Bias(bias) = &self.epilogue {
            for row in to.values_mut().chunks_exact_mut(bias.len()) {
                row.iter_mut().zip(bias).for_each(|(x, bias)| *x += bias);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
