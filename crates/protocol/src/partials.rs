//! Partial logits: for each conversation a short vector of values and a checksum, stored in two arrays.

use crate::checksum::fold;

/// The partial logits of one rank for one conversation.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Partial<'a> {
    /// The rank's summand of each output of the head.
    pub values: &'a [f32],
    /// A checksum of data that must be the same on all ranks.
    pub checksum: u64,
}

/// Partial logits in order: of one rank for each conversation of a step, or of each rank for one conversation.
#[derive(Debug, Clone, PartialEq)]
pub struct Partials {
    outputs: usize,
    /// The values, as `[entries, outputs]`.
    values: Vec<f32>,
    /// The checksums, as `[entries]`.
    checksums: Vec<u64>,
}

/// The error for values and checksums whose numbers do not match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{values} partial logits and {checksums} checksums, for {outputs} outputs each")]
pub struct ShapeMismatch {
    /// Number of values.
    pub values: usize,
    /// Number of checksums.
    pub checksums: usize,
    /// Expected number of values for each checksum.
    pub outputs: usize,
}

// === impl Partials ===

impl Partials {
    /// Creates an empty list for a head with this many outputs; 0 counts as 1.
    pub fn empty(outputs: usize) -> Self {
        Self { outputs: outputs.max(1), values: Vec::new(), checksums: Vec::new() }
    }

    /// Creates a list from values of the shape `[entries, outputs]` and their checksums.
    ///
    /// # Errors
    /// If there are not `outputs` values for each checksum, or if `outputs` is 0.
    pub fn new(outputs: usize, values: Vec<f32>, checksums: Vec<u64>) -> Result<Self, ShapeMismatch> {
        if outputs == 0 || Some(values.len()) != checksums.len().checked_mul(outputs) {
            return Err(ShapeMismatch { values: values.len(), checksums: checksums.len(), outputs });
        }
        Ok(Self { outputs, values, checksums })
    }

    /// Returns the number of values of each entry.
    pub fn outputs(&self) -> usize {
        self.outputs
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.checksums.len()
    }

    /// Returns true if there are no entries.
    pub fn is_empty(&self) -> bool {
        self.checksums.is_empty()
    }

    /// Returns an entry by its index.
    pub fn get(&self, index: usize) -> Option<Partial<'_>> {
        let checksum = *self.checksums.get(index)?;
        Some(Partial { values: self.values.chunks_exact(self.outputs).nth(index)?, checksum })
    }

    /// Returns all entries in order.
    pub fn iter(&self) -> impl Iterator<Item = Partial<'_>> {
        let values = self.values.chunks_exact(self.outputs);
        values.zip(&self.checksums).map(|(values, &checksum)| Partial { values, checksum })
    }

    /// Appends an entry. Excess values are dropped, and missing ones are zero.
    pub fn push(&mut self, partial: Partial<'_>) {
        let values = partial.values.iter().copied().chain(std::iter::repeat(0.0));
        self.values.extend(values.take(self.outputs));
        self.checksums.push(partial.checksum);
    }

    /// Extends each checksum to cover the conversation's token ids and embedded rows, whose checksums are in `paths`.
    #[must_use]
    pub fn with_path_checksums(mut self, paths: &[u64]) -> Self {
        for (checksum, path) in self.checksums.iter_mut().zip(paths) {
            *checksum = fold(*path, *checksum);
        }
        self
    }

    /// Returns the entries with these indices, in this order. Invalid indices are skipped.
    #[must_use]
    pub fn select(&self, indices: &[usize]) -> Self {
        let mut selected = Self::empty(self.outputs);
        for partial in indices.iter().filter_map(|&index| self.get(index)) {
            selected.push(partial);
        }
        selected
    }

    /// Collects the entry at `index` from the results of all ranks, in rank order.
    pub fn gather(ranks: &[Self], index: usize) -> Self {
        let mut gathered = Self::empty(ranks.first().map_or(1, Self::outputs));
        for partial in ranks.iter().filter_map(|partials| partials.get(index)) {
            gathered.push(partial);
        }
        gathered
    }

    /// Returns the values and the checksums.
    pub fn into_parts(self) -> (Vec<f32>, Vec<u64>) {
        (self.values, self.checksums)
    }
}

#[cfg(test)]
mod tests;
