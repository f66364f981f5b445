//! Gives each pooled token a second row, which a forward pass can compute more precisely than the others.
//!
//! The second row is a leaf of the prefix tree beside the ordinary one. It follows the same tokens, but no token follows
//! it, and the prefix cache never keeps it. So no other row depends on which tokens are pooled.

use super::{CachedPrefix, PackedBatch, Segment};

impl PackedBatch {
    /// Splits the sequences among batches that each have all tokens, and at most `count` pooled rows. Also returns the
    /// place of each sequence among those of all batches.
    ///
    /// Only the last batch writes to the prefix cache, so all read the same prefixes.
    pub fn split_sequences(&self, count: usize) -> (Vec<Self>, Vec<usize>) {
        let pooled = self.pooled_segments();
        let batch_of = |sequence: usize| pooled.partition_point(|&end| end < self.ends[sequence]) / count;
        let mut order = Vec::from_iter(0..self.ends.len());
        order.sort_by_cached_key(|&sequence| batch_of(sequence));

        let mut batches = Vec::new();
        for sequences in order.chunk_by(|&left, &right| batch_of(left) == batch_of(right)) {
            let ends = sequences.iter().map(|&sequence| self.ends[sequence]).collect();
            let labels = sequences.iter().filter_map(|&sequence| self.labels.get(sequence).cloned()).collect();
            batches.push(Self { ends, labels, ..self.clone() });
        }
        for batch in batches.iter_mut().rev().skip(1) {
            batch.cache.page_writes.clear();
            batch.cache.state_writes.clear();
        }

        let mut places = vec![0; order.len()];
        order.into_iter().enumerate().for_each(|(place, sequence)| places[sequence] = place);
        (batches, places)
    }

    /// Appends a second row for each pooled row, in their order. The sequences then end in these.
    pub fn with_second_rows(&self) -> Self {
        let pooled_rows = self.pooled_rows();

        // a second row branches off before its token, so a segment must end there
        let rows_before: Vec<usize> = pooled_rows.iter().filter_map(|row| row.checked_sub(1)).collect();
        let mut batch = self.clone().with_read_rows(&rows_before);
        batch.ends.truncate(self.ends.len());

        let pooled = batch.pooled_segments();
        assert_eq!(pooled.len(), pooled_rows.len(), "each pooled segment needs its second row");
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
            let Ok(index) = pooled.binary_search(end) else { unreachable!("each sequence ends in a pooled segment") };
            *end = first_added + index;
        }
        batch
    }
}
