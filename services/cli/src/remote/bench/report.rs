//! The results of a benchmark, as a table or as JSON.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::Serialize;

use super::totals::{BenchTotals, Quantiles};
use crate::remote::args::{Bench, TokenRange};
use crate::screen::{render_table, table};

/// The results of a benchmark.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct BenchReport {
    /// Description of the load.
    pub(super) load: String,
    pub(super) endpoints: String,
    /// Name of the model at the gateway. The kind of GPU is known only from `--gpu`.
    pub(super) model: String,
    pub(super) gpu: Option<String>,
    /// Time from the end of the warm-up to the last response.
    pub(super) seconds: f64,
    pub(super) calls: u64,
    /// Conversations with a score.
    pub(super) conversations: u64,
    /// Conversations without a response at the end of the measurement.
    pub(super) unanswered: u64,
    /// Finished conversations by status; those of a failed call by its gRPC code.
    pub(super) statuses: BTreeMap<String, u64>,
    pub(super) first_failure: Option<String>,
    pub(super) conversations_per_second: f64,
    pub(super) input_tokens_per_second: f64,
    pub(super) computed_tokens_per_second: f64,
    pub(super) latency_seconds: Quantiles,
    pub(super) queue_seconds: Quantiles,
    pub(super) compute_seconds: Quantiles,
    /// Histogram of the calls' latency: upper bound of each bucket in seconds, and its count.
    pub(super) latency_histogram: Vec<(f64, u64)>,
    pub(super) fingerprint: String,
}

/// Characters of the longest bar.
const MAX_BAR_WIDTH: u64 = 50;
/// Columns of a table that has only numbers.
const NUMERIC_COLUMNS: [usize; 7] = [0, 1, 2, 3, 4, 5, 6];

// === impl BenchReport ===

impl BenchReport {
    pub(super) fn new(args: &Bench, endpoints: String, model: String, totals: &BenchTotals) -> Self {
        let seconds = totals.seconds();
        let rate = |count: u64| if seconds > 0.0 { count as f64 / seconds } else { 0.0 };
        Self {
            load: describe_load(args),
            endpoints,
            model,
            gpu: args.gpu.clone(),
            seconds,
            calls: totals.calls,
            conversations: totals.scored,
            unanswered: totals.unanswered(),
            statuses: totals.statuses.clone(),
            first_failure: totals.first_failure.clone(),
            conversations_per_second: rate(totals.work.conversations),
            input_tokens_per_second: rate(totals.work.input_tokens),
            computed_tokens_per_second: rate(totals.work.computed_tokens),
            latency_seconds: totals.latency.quantiles(),
            queue_seconds: totals.queue.quantiles(),
            compute_seconds: totals.compute.quantiles(),
            latency_histogram: totals.latency.buckets(),
            fingerprint: totals.fingerprints.iter().map(String::as_str).collect::<Vec<_>>().join(", "),
        }
    }

    /// True if every conversation has a score.
    pub(super) fn all_scored(&self) -> bool {
        self.unanswered == 0 && self.statuses.values().sum::<u64>() == self.conversations
    }

    /// Formats the report as text.
    pub(super) fn text(&self) -> String {
        let mut rates =
            table(&["CONVERSATIONS/S", "INPUT TOKENS/S", "COMPUTED TOKENS/S", "SECONDS", "CALLS"], &NUMERIC_COLUMNS);
        rates.add_row([
            format!("{:.1}", self.conversations_per_second),
            format!("{:.0}", self.input_tokens_per_second),
            format!("{:.0}", self.computed_tokens_per_second),
            format!("{:.1}", self.seconds),
            self.calls.to_string(),
        ]);

        let mut times = table(&["MILLISECONDS", "MEAN", "P50", "P90", "P99", "P99.9", "MAX"], &NUMERIC_COLUMNS[1..]);
        let rows =
            [("latency", self.latency_seconds), ("queue", self.queue_seconds), ("compute", self.compute_seconds)];
        for (name, quantiles) in rows {
            let figures = [quantiles.mean, quantiles.p50, quantiles.p90, quantiles.p99, quantiles.p999, quantiles.max]
                .map(|time| format!("{:.1}", time * 1e3));
            times.add_row([vec![name.to_owned()], figures.to_vec()].concat());
        }

        let mut statuses = table(&["STATUS", "CONVERSATIONS"], &[1]);
        for (status, count) in &self.statuses {
            statuses.add_row([status.clone(), count.to_string()]);
        }
        if self.unanswered > 0 {
            statuses.add_row(["(open at the end)".to_owned(), self.unanswered.to_string()]);
        }

        let mut text = format!("{}\n{}\n\n", self.load, self.endpoints);
        for table in [rates, times, statuses] {
            let _ = writeln!(text, "{}", render_table(&table));
        }
        if let Some(failure) = &self.first_failure {
            let _ = writeln!(text, "first failure: {failure}\n");
        }
        text + &self.histogram()
    }

    fn histogram(&self) -> String {
        let max_count = self.latency_histogram.iter().map(|(_, count)| *count).max().unwrap_or_default().max(1);
        let mut text = String::new();
        for (end, count) in &self.latency_histogram {
            // Rounding up keeps small counts visible.
            let bar = "#".repeat((count * MAX_BAR_WIDTH).div_ceil(max_count) as usize);
            let line = format!("up to {:>9} ms {count:>9} {bar}", end * 1e3);
            let _ = writeln!(text, "{}", line.trim_end());
        }
        text
    }
}

/// Describes the load that the flags ask for.
fn describe_load(args: &Bench) -> String {
    let load = match args.rate {
        Some(rate) => format!("{rate} conversations/s"),
        None => format!("{} calls at a time", args.concurrency),
    };

    let TokenRange { min, max } = args.tokens;
    let range = if min == max { min.to_string() } else { format!("{min} to {max}") };
    let content = match (args.group, args.text) {
        (Some(group), _) => format!("groups of {group} responses of {range} words to {} words", args.prompt_tokens),
        (None, true) => format!("answers of {range} words to {} words", args.prompt_tokens),
        (None, false) => format!("conversations of {range} token ids below {}", args.vocab),
    };

    let transport = if args.stream { "over a stream".to_owned() } else { format!("{} a call", args.batch) };
    format!("{load}, {content}, {transport}, seed {}", args.seed)
}

#[cfg(test)]
mod tests;
