//! Flags of `assay status`, `assay usage` and `assay bench`.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::ArgGroup;
use gateway::tenants::Month;
use tonic::metadata::{Ascii, MetadataValue};

use crate::args::{EndpointArgs, parse_duration, parse_tenant};

/// Show the state of a gateway, its models and their replicas
///
/// READY replicas accept work, and those on STANDBY have weights that are not served. OPEN counts the conversations
/// without an answer. Their tokens are WAITING in the gateway, or SENT to replicas. TOKENS/S is the current speed.
/// RETRIED counts the work that was sent again after a fault.
///
/// Warnings come first. A run is the scores that one tenant gets from one reward: --tenant and --model select it.
///
/// The exit status is 0 if each model has a ready replica, 1 if one has none, and 2 if no gateway could be reached.
#[derive(Debug, clap::Args)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) gateways: EndpointArgs,

    /// Refresh after this many seconds, until Ctrl-C [default without a number: 2]
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "2", value_parser = parse_watch_interval)]
    pub(crate) watch: Option<Duration>,

    /// Show only the runs of this tenant
    #[arg(long, value_name = "NAME")]
    pub(crate) tenant: Option<String>,

    /// Show only the runs of this model or reward
    #[arg(long, value_name = "NAME")]
    pub(crate) model: Option<String>,

    /// Print one JSON object; with --watch one per line
    #[arg(long)]
    pub(crate) json: bool,
}

impl Status {
    pub(crate) fn selects_runs(&self) -> bool {
        self.tenant.is_some() || self.model.is_some()
    }
}

/// Show the usage of each tenant and model
///
/// With --month, any gateway reports the whole cluster, also by key. Without it, the numbers are sums over the gateways
/// of --endpoint, since each one started.
///
/// A key shows the usage of its own tenant, unless it was created with --sees-all. Tokens are counted as for limits:
/// all tokens of conversations with a score, with shared prefixes counted for each. Cached scores are free.
///
/// The exit status is 1 if usage may be missing because a gateway or etcd is down, and 2 if no gateway answers.
#[derive(Debug, clap::Args)]
pub(crate) struct Usage {
    #[command(flatten)]
    pub(crate) gateways: EndpointArgs,

    /// Month in UTC, at most 13 months ago [default without a value: the current one]
    #[arg(long, value_name = "YYYY-MM")]
    pub(crate) month: Option<Option<Month>>,

    /// Print comma-separated values; a name that a spreadsheet would take for a formula, number or date gets a
    /// leading '
    #[arg(long)]
    pub(crate) csv: bool,

    /// Print JSON
    #[arg(long, conflicts_with = "csv")]
    pub(crate) json: bool,
}

/// Measure the throughput and latency of a gateway under load
///
/// Example: assay bench --endpoint http://localhost:7600 --concurrency 256 --tokens 1024 --duration 60s
///
/// With --concurrency a fixed number of calls is open at any time. With --rate calls arrive at random times, and the
/// latency of each counts from its arrival, even if it was sent later. Calls that arrive during the warm-up are not
/// measured; the others are, even if they finish after the end. The throughput counts every score that comes back after
/// the warm-up. Ctrl-C stops early and shows the results so far.
///
/// The exit status is 1 if a measured conversation has no score, and 2 for a wrong call or if no gateway could be
/// reached.
#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("as_text").multiple(true).args(["text", "group"])))]
pub(crate) struct Bench {
    #[command(flatten)]
    pub(crate) gateways: EndpointArgs,

    /// Name of the model at the gateway; needed only if it serves several
    #[arg(long, value_name = "NAME")]
    pub(crate) model: Option<String>,

    /// Number of open calls; with --stream, of open items
    #[arg(long, value_name = "N", default_value = "64", conflicts_with = "rate")]
    pub(crate) concurrency: NonZeroUsize,

    /// Load in conversations per second, with Poisson arrivals
    #[arg(long, value_name = "R", value_parser = parse_rate)]
    pub(crate) rate: Option<f64>,

    /// Duration of the measurement, such as 30s or 5m
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    pub(crate) duration: Duration,

    /// Duration of the load before the measurement starts
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = parse_duration_or_zero)]
    pub(crate) warmup: Duration,

    /// Tokens in a conversation: a number, or a range to draw from, such as 64..512
    #[arg(long, value_name = "N|FROM..TO", default_value = "300")]
    pub(crate) tokens: TokenRange,

    /// Size of the vocabulary: token ids are drawn from 0 up to N - 1
    #[arg(long, value_name = "N", default_value = "500", value_parser = clap::value_parser!(u32).range(1..), conflicts_with = "as_text")]
    pub(crate) vocab: u32,

    /// Send messages of English words instead of token ids; --tokens is then the number of words in the response
    #[arg(long)]
    pub(crate) text: bool,

    /// Number of responses to each prompt; sent as text
    #[arg(long, value_name = "N")]
    pub(crate) group: Option<NonZeroUsize>,

    /// Number of words in the prompt of a text
    #[arg(long, value_name = "N", default_value = "64", requires = "as_text")]
    pub(crate) prompt_tokens: NonZeroUsize,

    /// Number of items in a call; an item is a conversation, or with --group a prompt and its responses
    #[arg(long, value_name = "N", default_value = "1", conflicts_with = "stream")]
    pub(crate) batch: NonZeroUsize,

    /// Send the items over one stream per gateway, instead of single calls
    #[arg(long)]
    pub(crate) stream: bool,

    /// Tenant that the requests are charged to
    #[arg(long, value_name = "NAME", value_parser = parse_tenant)]
    pub(crate) tenant: Option<MetadataValue<Ascii>>,

    /// Timeout of a call
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,

    /// Seed of the random conversations and arrivals [default: random]
    ///
    /// Use a new seed for each run: gateways cache scores, and would answer repeated conversations without computing
    /// them.
    #[arg(long, value_name = "N", default_value_t = fastrand::u64(..1_000_000), hide_default_value = true)]
    pub(crate) seed: u64,

    /// Write the results to this file, as JSON
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,

    /// Kind of GPU of the replicas; `assay plan --bench` uses the results only for this kind
    #[arg(long, value_name = "GPU", value_parser = crate::plan::args::gpu_names(), requires = "json")]
    pub(crate) gpu: Option<String>,
}

/// The range of tokens in a conversation, both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TokenRange {
    pub(crate) min: usize,
    pub(crate) max: usize,
}

// === impl TokenRange ===

impl FromStr for TokenRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (min, max) = text.split_once("..").unwrap_or((text, text));
        let parse = |text: &str| text.parse::<usize>().ok().filter(|number| (1..=1 << 20).contains(number));

        match (parse(min), parse(max)) {
            (Some(min), Some(max)) if min <= max => Ok(Self { min, max }),
            _ => Err("expected a number from 1 to 1048576, or two of them as in 64..512".to_owned()),
        }
    }
}

fn parse_duration_or_zero(text: &str) -> Result<Duration, String> {
    if matches!(text, "0" | "0s") { Ok(Duration::ZERO) } else { parse_duration(text) }
}

fn parse_rate(text: &str) -> Result<f64, String> {
    let rate = text.parse::<f64>().ok().filter(|rate| (1e-3..=1e6).contains(rate));
    rate.ok_or_else(|| "expected a number from 0.001 to 1000000".to_owned())
}

/// Parses the interval of `--watch`, in seconds.
fn parse_watch_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration(text)?;
    if interval < Duration::from_millis(100) { Err("expected 0.1 or more".to_owned()) } else { Ok(interval) }
}
