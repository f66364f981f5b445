//! Sends the calls of a benchmark and collects their results.
//!
//! One task draws the calls and counts the results; each call is a task of its own.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use client::retry_after;
use fastrand::Rng;
use indicatif::ProgressBar;
use runtime::Shutdown;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::gateway_client::BenchClient;
use super::schedule::Schedule;
use super::totals::{BenchTotals, FinishedCall};
use super::workload::Workload;
use crate::remote::args::Bench;

/// Timeout of the responses after Ctrl-C.
const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(1);
/// Backoff after a failed call, if the gateway does not suggest one.
const DEFAULT_BACKOFF: Duration = Duration::from_millis(100);

/// A running benchmark.
pub(super) struct BenchRun {
    clients: Vec<Arc<BenchClient>>,
    workload: Workload,
    schedule: Schedule,
    /// Time after which no more calls are due.
    end: Instant,
    /// Timeout of the responses after the end.
    response_timeout: Duration,
    totals: BenchTotals,
    open_calls: JoinSet<FinishedCall>,
    calls_sent: usize,
    progress: ProgressBar,
}

// === impl BenchRun ===

impl BenchRun {
    pub(super) fn new(clients: Vec<Arc<BenchClient>>, args: &Bench) -> Result<Self> {
        let workload = Workload::new(args);
        let start = Instant::now();
        let conversations_per_call = workload.conversations_per_call();
        let schedule = match args.rate {
            None => Schedule::Closed(args.concurrency.get()),
            // Arrivals have a random generator of their own, so that they do not depend on the contents.
            Some(rate) => Schedule::open_loop(Rng::with_seed(!args.seed), rate / conversations_per_call as f64, start),
        };

        let measure_from = start + args.warmup;
        Ok(Self {
            clients,
            workload,
            schedule,
            end: measure_from + args.duration,
            response_timeout: args.timeout,
            totals: BenchTotals::new(start, measure_from, conversations_per_call)?,
            open_calls: JoinSet::new(),
            calls_sent: 0,
            progress: ProgressBar::new((args.warmup + args.duration).as_millis() as u64),
        })
    }

    /// Sends calls until the end or a signal, then waits for the responses.
    pub(super) async fn run(mut self, shutdown: &Shutdown) -> Result<BenchTotals> {
        let start = Instant::now();
        let mut interrupted = pin!(shutdown.begun());
        while Instant::now() < self.end {
            let open = self.open_calls.len();
            tokio::select! {
                () = &mut interrupted => break,
                Some(finished_call) = self.open_calls.join_next(), if open > 0 => self.totals.add(finished_call?),
                due = self.schedule.next_due(open) => self.start_call(due),
                () = sleep_until(self.end) => {}
            }
            self.progress.set_position(start.elapsed().as_millis() as u64);
        }
        self.progress.finish_and_clear();

        let response_timeout = if shutdown.has_begun() { INTERRUPT_TIMEOUT } else { self.response_timeout };
        let deadline = Instant::now() + response_timeout;
        while !self.open_calls.is_empty() {
            let finished_call = tokio::select! {
                finished_call = timeout_at(deadline, self.open_calls.join_next()) => finished_call,
                () = &mut interrupted, if !shutdown.has_begun() => break,
            };
            match finished_call {
                Ok(Some(finished_call)) => self.totals.add(finished_call?),
                _ => break,
            }
        }
        Ok(self.totals)
    }

    fn start_call(&mut self, due: Instant) {
        let client = Arc::clone(&self.clients[self.calls_sent % self.clients.len()]);
        self.calls_sent += 1;
        self.totals.count_start(due);

        let items = self.workload.next_call();
        let is_closed_loop = matches!(self.schedule, Schedule::Closed(_));

        self.open_calls.spawn(async move {
            let result = client.call(items).await;
            let finished = Instant::now();
            if is_closed_loop && let Err(status) = &result {
                sleep(retry_after(status).unwrap_or(DEFAULT_BACKOFF)).await;
            }
            FinishedCall { due, finished, result }
        });
    }
}
