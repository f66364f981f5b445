//! The all-reduce after a projection that is split by input, fused with the norms and the residual add that follow
//! (docs/design/gpu.md).
//!
//! With several ranks, each rank owns some rows of every part of a step:
//! 1. It receives the partial results for its rows from all ranks.
//! 2. The norm kernel adds them in rank order in f32.
//! 3. The rank sends the normed rows to all others.
//!
//! This transfers as many bytes as a ring all-reduce. Each rank holds only its own rows of the residual stream. A
//! single rank has no partial results to add.

use std::ops::Range;

use architecture::Dtype;
use collective::RowSplit;

use super::DeviceAddress;
use super::kernels::{Kernels, Norm};
use crate::error::Result;

/// Sums the partial results of the ranks.
pub(crate) struct Reducer<'a> {
    pub(crate) kernels: Kernels<'a>,
    pub(crate) hidden: usize,
    pub(crate) eps: f64,
    /// Buffer for the partial results that this rank receives.
    pub(crate) received: DeviceAddress,
}

/// A sum over the ranks and the operations after it. `residual_out` = `residual` + sum, for this rank's rows, with a
/// norm of the sum if there is a `branch_weight`. Then `out` = norm(`residual_out`) with `weight`, for all rows.
/// Both results are optional. All addresses are those of a step's first row.
#[derive(Debug, Clone)]
pub(crate) struct Reduction {
    pub(crate) rows: Range<usize>,
    pub(crate) partial: DeviceAddress,
    pub(crate) residual: DeviceAddress,
    pub(crate) residual_out: DeviceAddress,
    /// The dtype of both. Only int8 has another one than the device.
    pub(crate) residual_dtype: Dtype,
    pub(crate) branch_weight: DeviceAddress,
    pub(crate) weight: DeviceAddress,
    pub(crate) out: DeviceAddress,
}

// === impl Reducer ===

impl Reducer<'_> {
    fn world_size(&self) -> usize {
        self.kernels.device.world_size()
    }

    /// Returns true if the rows of the residual stream are split over the ranks.
    pub(crate) fn splits_rows(&self) -> bool {
        self.world_size() > 1
    }

    fn split(&self, rows: &Range<usize>) -> RowSplit {
        RowSplit::new(rows.len(), self.world_size())
    }

    /// Returns the part of `rows` whose residual stream this rank holds.
    pub(crate) fn local_rows(&self, rows: &Range<usize>) -> Range<usize> {
        let local = self.split(rows).range(self.kernels.device.rank());
        rows.start + local.start..rows.start + local.end
    }

    /// Returns the address of a row, or [`DeviceAddress::NONE`] if the matrix is absent.
    fn row(&self, matrix: DeviceAddress, row: usize) -> DeviceAddress {
        self.row_in(self.kernels.device.dtype(), matrix, row)
    }

    fn row_in(&self, dtype: Dtype, matrix: DeviceAddress, row: usize) -> DeviceAddress {
        match matrix {
            DeviceAddress::NONE => matrix,
            _ => matrix + row * self.hidden * dtype.size(),
        }
    }

    /// Sums the partial results. Afterwards every rank has all rows of `out`.
    pub(crate) fn reduce(&self, reduction: &Reduction) -> Result<()> {
        let norm = self.exchange(reduction)?;
        let rows = self.local_rows(&reduction.rows).len();
        if reduction.residual_dtype == self.kernels.device.dtype() {
            self.kernels.norm(&norm, rows)?;
        } else {
            self.kernels.norm_with_f32_residual(&norm, rows)?;
        }

        let has_output = reduction.weight != DeviceAddress::NONE;
        if self.splits_rows() && has_output {
            self.gather_rows(reduction.out, &reduction.rows)?;
        }
        Ok(())
    }

    /// Sends this rank's rows to all ranks and receives theirs.
    fn gather_rows(&self, gathered: DeviceAddress, rows: &Range<usize>) -> Result<()> {
        self.kernels.device.all_gather(self.row(gathered, rows.start), self.split(rows), self.hidden)
    }

    /// Returns the arguments of the norm kernel for this rank's rows of its own partial results.
    pub(crate) fn local_norm(&self, reduction: &Reduction) -> Norm {
        let first = self.local_rows(&reduction.rows).start;
        Norm {
            residual: self.row_in(reduction.residual_dtype, reduction.residual, first),
            residual_out: self.row_in(reduction.residual_dtype, reduction.residual_out, first),
            branch_weight: reduction.branch_weight,
            weight: reduction.weight,
            out: self.row(reduction.out, first),
            ..Norm::new(self.row(reduction.partial, first), self.hidden, self.eps)
        }
    }

    /// Exchanges the partial results. Returns the arguments with which the norm kernel sums them for this rank's rows.
    fn exchange(&self, reduction: &Reduction) -> Result<Norm> {
        let mut norm = self.local_norm(reduction);
        if self.splits_rows() {
            let partial = self.row(reduction.partial, reduction.rows.start);
            self.kernels.device.exchange(partial, self.received, self.split(&reduction.rows), self.hidden)?;
            norm.x = self.received;
            norm.parts = self.world_size();
            norm.part_stride = self.local_rows(&reduction.rows).len() * self.hidden;
        }
        Ok(norm)
    }

    /// Sums the last partial results and returns the arguments of the final norm over all rows. `gathered` is a buffer
    /// for all rows.
    pub(crate) fn reduce_for_final_norm(&self, reduction: &Reduction, gathered: DeviceAddress) -> Result<Norm> {
        if !self.splits_rows() {
            return self.exchange(reduction);
        }

        self.reduce(&Reduction { residual_out: gathered, weight: DeviceAddress::NONE, ..reduction.clone() })?;
        self.gather_rows(gathered, &reduction.rows)?;
        Ok(Norm { weight: reduction.weight, ..Norm::new(gathered, self.hidden, self.eps) })
    }
}
