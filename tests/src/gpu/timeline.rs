//! Reads the activity of the fake GPUs' streams.

use std::ops::Range;

use super::fake::machine_variable;

/// The variable with the path of the file that the fake driver writes: tests/gpu/fake/cuda.cpp.
pub(crate) const TIMELINE: &str = "FAKE_CUDA_TIMELINE";

/// An operation of a stream.
#[derive(Debug)]
pub(crate) struct Span {
    gpu: u64,
    stream: u64,
    /// Start and end in microseconds.
    time: Range<u64>,
    operation: String,
}

/// Returns all operations so far.
pub(crate) fn timeline() -> Vec<Span> {
    let text = std::fs::read_to_string(machine_variable(TIMELINE)).unwrap();
    let span = |line: &str| {
        let words: Vec<&str> = line.splitn(5, ' ').collect();
        let number = |word: usize| words[word].parse().unwrap();
        Span { gpu: number(0), stream: number(1), time: number(2)..number(3), operation: words[4].to_owned() }
    };
    text.lines().map(span).collect()
}

/// Returns the number of operations with this name.
pub(crate) fn count_operations(spans: &[Span], name: &str) -> usize {
    spans.iter().filter(|span| span.operation == name).count()
}

/// Returns the number of exchanges between ranks that overlapped with another operation of their GPU, and of those that
/// did not.
pub(crate) fn count_overlapping_exchanges(spans: &[Span]) -> (usize, usize) {
    let overlaps = |exchange: &Span, other: &Span| {
        let is_simultaneous = other.time.start < exchange.time.end && exchange.time.start < other.time.end;
        other.gpu == exchange.gpu && other.stream != exchange.stream && is_simultaneous
    };
    let exchanges = spans.iter().filter(|span| span.operation == "ranks");
    let (overlapping, alone): (Vec<_>, Vec<_>) =
        exchanges.partition(|exchange| spans.iter().any(|other| overlaps(exchange, other)));
    (overlapping.len(), alone.len())
}
