//! The ranks of an adapter's updates, from the header of its file. They determine its memory.

use std::collections::BTreeMap;

use architecture::MatrixSlice;

use super::adapter::AdapterTensors;
use super::names::plain;
use crate::error::Result;
use crate::weight_files::AdapterFiles;

/// The ranks of the updates of a LoRA adapter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdapterRanks {
    /// All projections are updated with this rank.
    Uniform(usize),
    /// The rank for each matrix that is updated, by name.
    PerMatrix(BTreeMap<String, usize>),
}

impl AdapterRanks {
    /// Reads the ranks of an adapter.
    ///
    /// # Errors
    /// If the header cannot be read.
    pub fn read(adapter: &AdapterFiles) -> Result<Self> {
        let pairs = AdapterTensors::open(adapter)?.pairs.into_iter();
        Ok(Self::PerMatrix(pairs.filter_map(|(name, pair)| Some((name, *pair.a.stored.shape.first()?))).collect()))
    }

    /// Returns the highest rank.
    pub(crate) fn max_rank(&self) -> usize {
        match self {
            Self::Uniform(rank) => *rank,
            Self::PerMatrix(ranks) => ranks.values().copied().max().unwrap_or_default(),
        }
    }

    /// Returns the rank of the update of a matrix; 0 if there is none.
    pub(crate) fn rank(&self, slice: &MatrixSlice) -> usize {
        match self {
            Self::Uniform(rank) => *rank,
            Self::PerMatrix(ranks) => ranks.get(plain(&slice.name)).copied().unwrap_or_default(),
        }
    }
}
