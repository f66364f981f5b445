//! Reads sequences at several positions. A segment that contains such a position is split there, so that another sequence
//! seems to end in it. The tokens, their positions and the keys that they see stay the same, and so do all bits.

use super::{PackedBatch, Segment};

impl PackedBatch {
    /// Adds positions at which sequences are read besides their ends. Each has the index of a sequence and a number of
    /// its tokens, at least 1. `ends` gets an element for each of them, in order.
    #[must_use]
    pub fn with_reads(self, reads: &[(usize, usize)]) -> Self {
        let rows: Vec<usize> = reads.iter().map(|&(sequence, tokens)| self.row(sequence, tokens)).collect();
        self.with_read_rows(&rows)
    }

    /// Like [`with_reads`](Self::with_reads), for the positions after these rows.
    pub(crate) fn with_read_rows(self, rows: &[usize]) -> Self {
        if rows.is_empty() {
            return self;
        }

        // each position as a segment and a number of its tokens
        let place = |&row: &usize| {
            let number = self.segments.partition_point(|segment| segment.rows.end <= row);
            (number, row + 1 - self.segments[number].rows.start)
        };
        let places: Vec<(usize, usize)> = rows.iter().map(place).collect();
        let mut cuts = places.clone();
        cuts.extend(self.segments.iter().enumerate().map(|(number, segment)| (number, segment.rows.len())));
        cuts.sort_unstable();
        cuts.dedup();
        let number = |place: &(usize, usize)| cuts.binary_search(place).unwrap_or_default();
        let last = |segment: usize| number(&(segment, self.segments[segment].rows.len()));
        let mut segments: Vec<Segment> = Vec::with_capacity(cuts.len());
        let mut start = 0;
        for &(number, end) in &cuts {
            let whole = &self.segments[number];
            let mut part = whole.clone();
            part.rows = whole.rows.start + start..whole.rows.start + end;
            part.position = whole.position + start;
            part.parent = if start == 0 { whole.parent.map(last) } else { segments.len().checked_sub(1) };
            segments.push(part);
            start = if end == whole.rows.len() { 0 } else { end };
        }
        let ends = self.ends.iter().map(|&end| last(end)).chain(places.iter().map(number)).collect();
        Self { tokens: self.tokens, segments, ends }
    }

    /// Returns, for each sequence, the row at which the last occurrence of `pattern` in it starts.
    pub(crate) fn last_occurrences(&self, pattern: &[u32]) -> Vec<Option<usize>> {
        // for each row: the row before it, and the last occurrence up to it
        let mut previous: Vec<Option<usize>> = Vec::with_capacity(self.tokens.len());
        let mut found: Vec<Option<usize>> = Vec::with_capacity(self.tokens.len());

        for segment in &self.segments {
            let mut before = segment.parent.map(|parent| self.segments[parent].rows.end - 1);
            for row in segment.rows.clone() {
                previous.push(before);
                let mut backwards = std::iter::successors(Some(row), |&row| previous[row]);
                let matching = |_, token: &u32| backwards.next().filter(|&row| self.tokens[row] == *token);
                let start = pattern.iter().rev().try_fold(row, matching);
                found.push(start.or(before.and_then(|before| found[before])));
                before = Some(row);
            }
        }
        self.ends.iter().map(|&end| found[self.segments[end].rows.end - 1]).collect()
    }

    /// Returns the row of the last of the first `tokens` tokens of a sequence.
    fn row(&self, sequence: usize, tokens: usize) -> usize {
        let mut number = self.ends[sequence];
        while let (true, Some(parent)) = (self.segments[number].position >= tokens, self.segments[number].parent) {
            number = parent;
        }
        let segment = &self.segments[number];
        segment.rows.start + tokens.saturating_sub(segment.position).clamp(1, segment.rows.len()) - 1
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::{PackedBatch, Packer};

    /// Returns the rows of the sequence that ends with a segment.
    fn rows(batch: &PackedBatch, end: usize) -> Vec<usize> {
        let segments: Vec<usize> = std::iter::successors(Some(end), |&number| batch.segments[number].parent).collect();
        segments.iter().rev().flat_map(|&number| batch.segments[number].rows.clone()).collect()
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
        assert!(read.segments.iter().enumerate().all(|(number, it)| it.parent.is_none_or(|parent| parent < number)));
        assert_eq!(batch.clone().with_reads(&[]), batch);
    }
}
