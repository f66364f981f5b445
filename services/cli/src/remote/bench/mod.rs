//! `assay bench`: puts load on a gateway and measures throughput and latency.
//!
//! One task draws the calls and counts the results; each call is a task of its own.
//!
//! - Closed loop (`--concurrency`): a call starts when another one ends.
//! - Open loop (`--rate`): calls are due at random times, and latency counts from then. A slow gateway therefore cannot
//!   slow down the load, which would hide its latency.

mod caller;
mod report;
mod tally;
mod workload;

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use client::{Endpoints, Terms, retry_after, status_text};
use fastrand::Rng;
use indicatif::ProgressBar;
use proto::v1;
use runtime::Shutdown;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::Status;

use self::caller::BenchClient;
use self::report::BenchReport;
use self::tally::{BenchTotals, FinishedCall};
use self::workload::Workload;
use super::args::Bench;
use crate::connection;
use crate::screen;

/// Runs the command.
pub(crate) fn run(args: &Bench) -> Result<ExitCode> {
    let create = |path: &PathBuf| File::create(path).with_context(|| format!("cannot write {}", path.display()));
    let file = args.json.as_ref().map(create).transpose()?;
    let endpoints = Endpoints::new(args.gateways.endpoints()?)?;
    let names = endpoints.names().join(", ");
    let shutdown = Shutdown::on_signals().context("signals")?;
    let (model, tally) = connection::runtime()?.block_on(async {
        let (model, callers) = tokio::select! {
            callers = callers(endpoints, args) => callers?,
            () = shutdown.begun() => return Err(anyhow!("stopped before the load began")),
        };
        Ok((model, BenchRun::new(callers, args)?.run(&shutdown).await?))
    })?;
    let report = BenchReport::new(args, names, model, &tally);
    screen::print(&report.text())?;
    if let Some(mut file) = file {
        let text = serde_json::to_string_pretty(&report)? + "\n";
        file.write_all(text.as_bytes()).context("cannot write the results")?;
    }
    Ok(ExitCode::from(if report.is_sound() { 0 } else { crate::SOME_FAILED }))
}

/// Connects to each gateway. Returns the name of the model and the callers.
async fn callers(mut endpoints: Endpoints, args: &Bench) -> Result<(String, Vec<Arc<BenchClient>>)> {
    let options = v1::Options { model: args.model.clone().unwrap_or_default(), ..v1::Options::default() };
    let mut terms = Terms { options, tenant: args.tenant.clone(), timeout: Some(args.timeout) };
    let hint = |name: &str| format!("run `assay status --endpoint {name}` for details");
    let (mut model, mut callers) = (String::new(), Vec::new());
    for _ in 0..endpoints.count() {
        let failed = |(name, status): (String, Status)| anyhow!("{name}: {}: {}", status_text(&status), hint(&name));
        let gateway = endpoints.dial().await.map_err(failed)?;
        let served = gateway.models().await.map_err(|status| failed((gateway.name.clone(), status)))?;
        let chosen = gateway.choose(served, &terms.options)?;
        // features take as long as scores
        (model, terms.options.output) = (chosen.name, chosen.output);
        callers.push(Arc::new(BenchClient::new(gateway, terms.clone(), args.stream)));
    }
    Ok((model, callers))
}

fn described(args: &Bench) -> String {
    let load = match args.rate {
        Some(rate) => format!("{rate} conversations/s"),
        None => format!("{} calls at a time", args.concurrency),
    };
    let range = match (args.tokens.least, args.tokens.most) {
        (least, most) if least == most => least.to_string(),
        (least, most) => format!("{least} to {most}"),
    };
    let what = match (args.group, args.text) {
        (Some(group), _) => format!("groups of {group} responses of {range} words to {} words", args.prompt_tokens),
        (None, true) => format!("answers of {range} words to {} words", args.prompt_tokens),
        (None, false) => format!("conversations of {range} token ids below {}", args.vocab),
    };
    let how = if args.stream { "over a stream".to_owned() } else { format!("{} a call", args.batch) };
    format!("{load}, {what}, {how}, seed {}", args.seed)
}

/// A running benchmark.
struct BenchRun {
    callers: Vec<Arc<BenchClient>>,
    workload: Workload,
    pace: Pace,
    /// Time after which no more calls are due.
    end: Instant,
    /// Timeout of the responses after the end.
    patience: Duration,
    tally: BenchTotals,
    open: JoinSet<FinishedCall>,
    sent: usize,
    bar: ProgressBar,
}

/// The schedule of calls.
enum Pace {
    /// Closed loop: a call is due while fewer than this many are open.
    Closed(usize),
    /// Open loop: a thread sends the time of each call when it is due.
    Open(mpsc::UnboundedReceiver<Instant>),
}

/// Maximum number of open calls. With more, the client itself would be the bottleneck.
const MOST_OPEN: usize = 50_000;
/// Timeout of the responses after Ctrl-C.
const GRACE: Duration = Duration::from_secs(1);
/// Backoff after a failed call, if the gateway does not suggest one.
const REFUSED: Duration = Duration::from_millis(100);

// === impl Pace ===

impl Pace {
    /// Starts a schedule with random arrivals. It uses a thread, because tokio's timers have a resolution of only a
    /// millisecond.
    fn open(mut random: Rng, rate: f64, start: Instant) -> Self {
        let (sender, times) = mpsc::unbounded_channel();
        std::thread::spawn(move || {
            let mut next = start;
            while sender.send(next).is_ok() {
                next += Duration::from_secs_f64(Workload::gap(&mut random, rate));
                std::thread::sleep(next.saturating_duration_since(Instant::now()));
            }
        });
        Self::Open(times)
    }

    /// Waits for the next call and returns the time at which it was due. `open` is the number of open calls.
    async fn due(&mut self, open: usize) -> Instant {
        let due = match self {
            Self::Closed(most) if open < *most => Some(Instant::now()),
            // later calls keep their times, so their latency includes this wait
            Self::Open(times) if open < MOST_OPEN => times.recv().await,
            _ => None,
        };
        match due {
            Some(due) => due,
            None => std::future::pending().await,
        }
    }
}

// === impl BenchRun ===

impl BenchRun {
    fn new(callers: Vec<Arc<BenchClient>>, args: &Bench) -> Result<Self> {
        let workload = Workload::new(args);
        let start = Instant::now();
        let conversations = workload.conversations();
        let pace = match args.rate {
            None => Pace::Closed(args.concurrency.get()),
            // a random generator of its own, so that arrivals do not depend on the contents
            Some(rate) => Pace::open(Rng::with_seed(!args.seed), rate / conversations as f64, start),
        };
        let from = start + args.warmup;
        Ok(Self {
            callers,
            workload,
            pace,
            end: from + args.duration,
            patience: args.timeout,
            tally: BenchTotals::new(from, conversations)?,
            open: JoinSet::new(),
            sent: 0,
            bar: ProgressBar::new((args.warmup + args.duration).as_millis() as u64),
        })
    }

    /// Sends calls until the end or a signal, then waits for the responses.
    async fn run(mut self, shutdown: &Shutdown) -> Result<BenchTotals> {
        let (start, mut stopped) = (Instant::now(), pin!(shutdown.begun()));
        while Instant::now() < self.end {
            let open = self.open.len();
            tokio::select! {
                () = &mut stopped => break,
                Some(done) = self.open.join_next(), if open > 0 => self.tally.add(done?),
                due = self.pace.due(open) => self.begin(due),
                () = sleep_until(self.end) => {}
            }
            self.bar.set_position(start.elapsed().as_millis() as u64);
        }
        self.bar.finish_and_clear();
        let patience = if shutdown.has_begun() { GRACE } else { self.patience };
        let until = Instant::now() + patience;
        while !self.open.is_empty() {
            let done = tokio::select! {
                done = timeout_at(until, self.open.join_next()) => done,
                () = &mut stopped, if !shutdown.has_begun() => break,
            };
            match done {
                Ok(Some(done)) => self.tally.add(done?),
                _ => break,
            }
        }
        Ok(self.tally)
    }

    fn begin(&mut self, due: Instant) {
        let caller = Arc::clone(&self.callers[self.sent % self.callers.len()]);
        self.sent += 1;
        self.tally.begin(due);
        let items = self.workload.next_call();
        let closed = matches!(self.pace, Pace::Closed(_));
        self.open.spawn(async move {
            let answer = caller.call(items).await;
            let finished = Instant::now();
            if let (true, Err(status)) = (closed, &answer) {
                sleep(retry_after(status).unwrap_or(REFUSED)).await;
            }
            FinishedCall { due, finished, answer }
        });
    }
}
