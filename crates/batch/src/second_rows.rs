//! Gives each pooled token a second row, which a forward pass can compute more precisely than the others.
//!
//! The second row is a leaf of the prefix tree beside the ordinary one. It follows the same tokens, but no token follows
//! it, and the prefix cache never keeps it. So no other row depends on which tokens are pooled.

use super::{CachedPrefix, PackedBatch, Segment};

impl PackedBatch {
    /// Returns batches with all tokens, each for at most `count` consecutive sequences. Only the last one writes to the
    /// prefix cache, so all read the same prefixes.
    pub fn split_sequences(&self, count: usize) -> impl Iterator<Item = Self> {
        (0..self.ends.len()).step_by(count).map(move |start| {
            let sequences = start..self.ends.len().min(start + count);
            let mut batch = self.clone();
            if sequences.end < self.ends.len() {
                batch.cache.page_writes.clear();
                batch.cache.state_writes.clear();
            }
            batch.labels = self.labels.get(sequences.clone()).unwrap_or_default().to_vec();
            batch.ends = self.ends[sequences].to_vec();
            batch
        })
    }

    /// Appends a second row for each pooled row, in their order. The sequences then end in these.
    pub fn with_second_rows(&self) -> Self {
        let pooled_rows = self.pooled_rows();

        // a second row branches off before its token, so a segment must end there
        let rows_before: Vec<usize> = pooled_rows.iter().filter_map(|row| row.checked_sub(1)).collect();
        let mut batch = self.clone().with_read_rows(&rows_before);
        batch.ends.truncate(self.ends.len());

        let pooled = batch.pooled_segments();
        let first_added = batch.segments.len();
        for (&segment, row) in pooled.iter().zip(pooled_rows) {
            let second_row = batch.tokens.len();
            batch.tokens.push(self.tokens[row]);
            batch.segments.push(Segment { rows: second_row..second_row + 1, ..batch.segments[segment] });
            if let Some(prefix) = self.cache.prefix_before(row) {
                batch.cache.prefixes.push(CachedPrefix { first_row: second_row, ..prefix.clone() });
            }
        }

        for end in &mut batch.ends {
            *end = first_added + pooled.binary_search(end).unwrap_or_default();
        }
        batch
    }
}
