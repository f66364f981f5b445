//! Reads sequences at several positions. A segment that contains such a position is split there, so that another
//! sequence seems to end in it. The tokens, their positions and the keys that they see stay the same, and so do all
//! bits.

use super::{PackedBatch, Segment};

/// The end of a segment after splitting: an index of an original segment, and a number of its tokens.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cut {
    segment: usize,
    tokens: usize,
}

impl PackedBatch {
    /// Adds positions at which sequences are read besides their ends. Each has the index of a sequence and a number of
    /// its tokens, at least 1. `ends` gets an element for each of them, in order.
    #[must_use]
    pub fn with_reads(self, reads: &[(usize, usize)]) -> Self {
        let rows: Vec<usize> =
            reads.iter().map(|&(sequence, tokens)| self.last_row_of_prefix(sequence, tokens)).collect();
        self.with_read_rows(&rows)
    }

    /// Like [`with_reads`](Self::with_reads), for the positions after these rows.
    pub fn with_read_rows(self, rows: &[usize]) -> Self {
        if rows.is_empty() {
            return self;
        }

        let cut_after = |&row: &usize| {
            let segment = self.segments.partition_point(|segment| segment.rows.end <= row);
            Cut { segment, tokens: row + 1 - self.segments[segment].rows.start }
        };
        let end_of = |segment: usize| Cut { segment, tokens: self.segments[segment].rows.len() };
        let read_cuts: Vec<Cut> = rows.iter().map(cut_after).collect();

        // each cut ends one new segment, so its index in this list is the index of that segment
        let mut cuts = read_cuts.clone();
        cuts.extend((0..self.segments.len()).map(end_of));
        cuts.sort_unstable();
        cuts.dedup();
        let new_index = |cut: Cut| cuts.binary_search(&cut).unwrap_or_default();

        let mut segments: Vec<Segment> = Vec::with_capacity(cuts.len());
        let mut start = 0;
        for cut in &cuts {
            let original = &self.segments[cut.segment];
            let parent =
                if start == 0 { original.parent.map(end_of).map(new_index) } else { segments.len().checked_sub(1) };
            segments.push(Segment {
                rows: original.rows.start + start..original.rows.start + cut.tokens,
                position: original.position + start,
                parent,
                adapter: original.adapter,
            });
            start = if cut.tokens == original.rows.len() { 0 } else { cut.tokens };
        }

        let sequence_ends = self.ends.iter().copied().map(end_of);
        let ends = sequence_ends.chain(read_cuts).map(new_index).collect();
        Self { segments, ends, ..self }
    }

    /// Returns, for each sequence, the row at which the last occurrence of `pattern` in it starts.
    pub fn last_occurrences(&self, pattern: &[u32]) -> Vec<Option<usize>> {
        // for each row: the row before it, and the last occurrence up to it
        let mut previous: Vec<Option<usize>> = Vec::with_capacity(self.tokens.len());
        let mut occurrences: Vec<Option<usize>> = Vec::with_capacity(self.tokens.len());

        for segment in &self.segments {
            let mut previous_row = segment.parent.map(|parent| self.segments[parent].rows.end - 1);
            for row in segment.rows.clone() {
                previous.push(previous_row);

                let mut backwards = std::iter::successors(Some(row), |&row| previous[row]);
                let matching = |_, token: &u32| backwards.next().filter(|&row| self.tokens[row] == *token);
                let start = pattern.iter().rev().try_fold(row, matching);

                occurrences.push(start.or(previous_row.and_then(|previous_row| occurrences[previous_row])));
                previous_row = Some(row);
            }
        }
        self.ends.iter().map(|&end| occurrences[self.segments[end].rows.end - 1]).collect()
    }

    /// Returns the row at which the first `tokens` tokens of a sequence end. The step must compute that token.
    pub fn last_row_of_prefix(&self, sequence: usize, tokens: usize) -> usize {
        let mut index = self.ends[sequence];
        while self.segments[index].position >= tokens
            && let Some(parent) = self.segments[index].parent
        {
            index = parent;
        }

        let segment = &self.segments[index];
        segment.rows.start + tokens.saturating_sub(segment.position).clamp(1, segment.rows.len()) - 1
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::{PackedBatch, Packer};

    /// Returns the rows of the sequence that ends with a segment.
    fn rows(batch: &PackedBatch, end: usize) -> Vec<usize> {
        let segments: Vec<usize> = std::iter::successors(Some(end), |&index| batch.segments[index].parent).collect();
        segments.iter().rev().flat_map(|&index| batch.segments[index].rows.clone()).collect()
    }

    fn path(batch: &PackedBatch, end: usize) -> Vec<u32> {
        rows(batch, end).into_iter().map(|row| batch.tokens[row]).collect()
    }

    #[test]
    fn the_last_occurrence_is_found_across_segments() {
        let mut packer = Packer::default();
        let prompt: Vec<u32> = (10..40).chain([1, 1, 2, 9, 1]).collect();
        for response in [&[1, 2, 5][..], &[1, 3], &[2, 1, 1, 1, 2]] {
            packer.push([&prompt[..], response].concat().into());
        }
        packer.push(Arc::from([1, 2]));
        let reads: Vec<_> = (25..=40).map(|tokens| (2, tokens)).collect();

        for batch in [packer.pack(), packer.pack().with_reads(&reads)] {
            let expected = |&end: &usize| {
                let start = path(&batch, end).windows(3).rposition(|tokens| tokens == [1, 1, 2]);
                start.map(|start| rows(&batch, end)[start])
            };
            assert_eq!(batch.last_occurrences(&[1, 1, 2]), batch.ends.iter().map(expected).collect::<Vec<_>>());
        }
    }

    #[test]
    fn each_read_position_ends_a_segment() {
        let mut packer = Packer::default();
        let prompt: Vec<u32> = (0..300).collect();
        let sequences = [[&prompt[..], &[1, 2, 3, 4]].concat(), [&prompt[..], &[1, 2, 7]].concat(), vec![5, 6, 7]];
        sequences.iter().for_each(|sequence| packer.push(Arc::from(&sequence[..])));
        let batch = packer.pack();

        let reads = [(0, 302), (0, 303), (1, 10), (0, 304), (1, 303), (2, 1), (0, 10)];
        let read = batch.clone().with_reads(&reads);

        assert_eq!(read.tokens, batch.tokens);
        for (sequence, end) in sequences.iter().zip(&read.ends) {
            assert_eq!(path(&read, *end), *sequence);
        }
        for ((sequence, tokens), end) in reads.iter().zip(&read.ends[sequences.len()..]) {
            assert_eq!(path(&read, *end), sequences[*sequence][..*tokens], "{sequence}, {tokens}");
        }

        for segment in &read.segments {
            assert_eq!(segment.position, segment.parent.map_or(0, |parent| path(&read, parent).len()));
        }
        let rows: Vec<_> = read.segments.iter().flat_map(|segment| segment.rows.clone()).collect();
        assert_eq!(rows, (0..batch.tokens.len()).collect::<Vec<_>>(), "in order, each row once");
        assert!(
            read.segments.iter().enumerate().all(|(index, segment)| segment.parent.is_none_or(|parent| parent < index))
        );
        assert_eq!(batch.clone().with_reads(&[]), batch);
    }
}
