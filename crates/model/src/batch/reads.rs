//! Reads sequences at several positions. A segment that contains such a position is split there, so that another sequence
//! seems to end in it. The tokens, their positions and the keys that they see stay the same, and so do all bits.

use super::{PackedBatch, Segment};

impl PackedBatch {
    /// Adds positions at which sequences are read besides their ends. Each has the index of a sequence and a number of
    /// its tokens, at least 1. `ends` gets an element for each of them, in order.
    #[must_use]
    pub fn with_reads(self, reads: &[(usize, usize)]) -> Self {
        if reads.is_empty() {
            return self;
        }
        // each position as a segment and a number of its tokens
        let places: Vec<(usize, usize)> =
            reads.iter().map(|&(sequence, tokens)| self.place(sequence, tokens)).collect();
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

    /// Returns the tokens of the sequence that ends with a segment.
    pub(crate) fn path(&self, end: usize) -> Vec<u32> {
        let mut segments = vec![end];
        while let Some(parent) = segments.last().and_then(|last| self.segments[*last].parent) {
            segments.push(parent);
        }
        segments.iter().rev().flat_map(|segment| &self.tokens[self.segments[*segment].rows.clone()]).copied().collect()
    }

    /// Returns the segment that contains the last of the first `tokens` tokens of a sequence, and their number in it.
    fn place(&self, sequence: usize, tokens: usize) -> (usize, usize) {
        let mut number = self.ends[sequence];
        while let (true, Some(parent)) = (self.segments[number].position >= tokens, self.segments[number].parent) {
            number = parent;
        }
        let segment = &self.segments[number];
        (number, tokens.saturating_sub(segment.position).clamp(1, segment.rows.len()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::Packer;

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
            assert_eq!(read.path(*end), *sequence);
        }
        for ((sequence, tokens), end) in reads.iter().zip(&read.ends[sequences.len()..]) {
            assert_eq!(read.path(*end), sequences[*sequence][..*tokens], "{sequence}, {tokens}");
        }
        for segment in &read.segments {
            assert_eq!(segment.position, segment.parent.map_or(0, |parent| read.path(parent).len()));
        }
        let rows: Vec<_> = read.segments.iter().flat_map(|segment| segment.rows.clone()).collect();
        assert_eq!(rows, (0..batch.tokens.len()).collect::<Vec<_>>(), "in order, each row once");
        assert!(read.segments.iter().enumerate().all(|(number, it)| it.parent.is_none_or(|parent| parent < number)));
        assert_eq!(batch.clone().with_reads(&[]), batch);
    }
}
