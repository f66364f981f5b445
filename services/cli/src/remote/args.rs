//! Flags of the commands that connect to a gateway.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::ArgGroup;
use runtime::config::DurationText;
use runtime::tls::ClientTls;
use tonic::metadata::{Ascii, MetadataValue};

use super::endpoints::EndpointAddress;

/// TLS settings for connections to gateways.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct TlsArgs {
    /// PEM file with the authorities that sign the gateways' certificates [default: those that the system trusts]
    #[arg(long, help_heading = "TLS", value_name = "FILE", requires = "endpoint")]
    pub(crate) ca: Option<PathBuf>,

    /// PEM file with a client certificate, for gateways that require one
    #[arg(long, help_heading = "TLS", value_name = "FILE", requires = "key", requires = "endpoint")]
    pub(crate) certificate: Option<PathBuf>,

    /// PEM file with the private key of --certificate
    #[arg(long, help_heading = "TLS", value_name = "FILE", requires = "certificate")]
    pub(crate) key: Option<PathBuf>,

    /// Name in the gateways' certificates [default: the host of --endpoint]
    #[arg(long, help_heading = "TLS", value_name = "NAME", requires = "endpoint")]
    pub(crate) domain: Option<String>,
}

/// The credentials of the caller.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct KeyArgs {
    /// API key, for gateways that require one; prefer the variable ASSAY_API_KEY, because other users of the machine
    /// can see flags
    #[arg(long, env = "ASSAY_API_KEY", value_name = "KEY", hide_env_values = true)]
    pub(crate) api_key: Option<String>,
}

/// Flags of `assay score` for scores from a gateway.
#[derive(Debug, Clone, clap::Args)]
#[command(
    next_help_heading = "Scores from a gateway",
    group(ArgGroup::new("local").multiple(true).conflicts_with("endpoint")
        .args(["tensor_parallel", "device", "dtype", "threads", "max_batch_tokens", "revision"]))
)]
pub(crate) struct Remote {
    /// Gateways that compute the scores: http://host:port, https://host:port or host:port
    ///
    /// If one fails, the next of the list takes over. Example: --endpoint http://gw-0:7600,http://gw-1:7600
    #[arg(long, value_name = "URL,...", value_delimiter = ',')]
    endpoint: Vec<EndpointAddress>,

    /// Tenant that the requests are charged to
    #[arg(long, value_name = "NAME", requires = "endpoint", value_parser = tenant)]
    pub(crate) tenant: Option<MetadataValue<Ascii>>,

    /// Timeout of each row at the gateway, such as 30s; its conversations then have the status deadline_exceeded
    /// [default: none]
    #[arg(long, value_name = "DURATION", requires = "endpoint", value_parser = length)]
    pub(crate) timeout: Option<Duration>,

    /// Time to keep retrying while no gateway can be reached or none has a replica, such as 10m
    #[arg(long, value_name = "DURATION", requires = "endpoint", value_parser = length, default_value = "60s")]
    pub(crate) retry_for: Duration,

    /// Continue if the gateways start to serve another version of the model
    ///
    /// Scores of two versions are not comparable: a difference between two conversations may come from the versions. By
    /// default a run therefore stops with exit status 2 when a second version appears, for example during an upgrade,
    /// and its output has scores of the first version only. With this flag it continues, and --stats lists all
    /// fingerprints.
    #[arg(long, requires = "endpoint")]
    pub(crate) mixed_versions: bool,

    #[command(flatten)]
    key: KeyArgs,

    #[command(flatten)]
    tls: TlsArgs,
}

/// The gateways, and the access to them.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct EndpointArgs {
    /// Gateways: http://host:port, https://host:port or host:port, such as http://localhost:7600
    #[arg(long, value_name = "URL,...", value_delimiter = ',', required = true)]
    pub(crate) endpoint: Vec<EndpointAddress>,

    #[command(flatten)]
    pub(crate) key: KeyArgs,

    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

/// Show the state of a gateway, its models and their replicas
///
/// The exit status is 0 if each model has a ready replica, 1 if one has none, and 2 if no gateway could be reached.
#[derive(Debug, clap::Args)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) gateways: EndpointArgs,

    /// Refresh after this many seconds, until Ctrl-C [default without a number: 2]
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "2", value_parser = pace)]
    pub(crate) watch: Option<Duration>,

    /// Print one JSON object; with --watch one per line
    #[arg(long)]
    pub(crate) json: bool,
}

/// Show the usage of each tenant and model
///
/// The numbers are sums over all gateways of --endpoint, since each one started. A key shows the usage of its own
/// tenant, unless it was created with --sees-all. Tokens are counted as for limits: all tokens of conversations with a
/// score, with shared prefixes counted for each.
///
/// The exit status is 1 if some gateways could not be reached, and 2 if none could.
#[derive(Debug, clap::Args)]
pub(crate) struct Usage {
    #[command(flatten)]
    pub(crate) gateways: EndpointArgs,

    /// Print comma-separated values
    #[arg(long)]
    pub(crate) csv: bool,
}

/// Measure the throughput and latency of a gateway under load
///
/// Example: assay bench --endpoint http://localhost:7600 --concurrency 256 --tokens 1024 --duration 60s
///
/// With --concurrency a fixed number of calls is open at any time. With --rate calls arrive at random times, and the
/// latency of each counts from its arrival, even if it was sent later. Calls that arrive during the warm-up are not
/// measured; the others are, even if they finish after the end. Ctrl-C stops early and shows the results so far.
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
    #[arg(long, value_name = "R", value_parser = rate)]
    pub(crate) rate: Option<f64>,

    /// Duration of the measurement, such as 30s or 5m
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = length)]
    pub(crate) duration: Duration,

    /// Duration of the load before the measurement starts
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = length_or_none)]
    pub(crate) warmup: Duration,

    /// Tokens in a conversation: a number, or a range to draw from, such as 64..512
    #[arg(long, value_name = "N|FROM..TO", default_value = "300")]
    pub(crate) tokens: Tokens,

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
    #[arg(long, value_name = "NAME", value_parser = tenant)]
    pub(crate) tenant: Option<MetadataValue<Ascii>>,

    /// Timeout of a call
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = length)]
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
pub(crate) struct Tokens {
    pub(crate) least: usize,
    pub(crate) most: usize,
}

// === impl Tokens ===

impl FromStr for Tokens {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (least, most) = text.split_once("..").unwrap_or((text, text));
        let number = |text: &str| text.parse::<usize>().ok().filter(|number| (1..=1 << 20).contains(number));
        match (number(least), number(most)) {
            (Some(least), Some(most)) if least <= most => Ok(Self { least, most }),
            _ => Err("expected a number from 1 to 1048576, or two of them as in 64..512".to_owned()),
        }
    }
}

// === impl Remote ===

impl Remote {
    /// True if a gateway computes the scores.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.endpoint.is_empty()
    }

    /// Returns the gateways.
    pub(crate) fn gateways(&self) -> EndpointArgs {
        EndpointArgs { endpoint: self.endpoint.clone(), key: self.key.clone(), tls: self.tls.clone() }
    }
}

// === impl TlsArgs ===

impl TlsArgs {
    /// Returns the TLS settings, if any flag is set.
    pub(super) fn settings(&self) -> Option<ClientTls> {
        let Self { ca, certificate, key, domain } = self.clone();
        let settings = ClientTls { ca, certificate, key, domain };
        (settings != ClientTls::default()).then_some(settings)
    }
}

/// Parses a positive duration: a number with a unit, or seconds.
pub(crate) fn length(text: &str) -> Result<Duration, String> {
    let length = match text.parse::<f64>() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string()),
        Err(_) => DurationText::parse(text),
    };
    match length? {
        Duration::ZERO => Err("expected a duration above 0".to_owned()),
        length => Ok(length),
    }
}

fn length_or_none(text: &str) -> Result<Duration, String> {
    if matches!(text, "0" | "0s") { Ok(Duration::ZERO) } else { length(text) }
}

fn rate(text: &str) -> Result<f64, String> {
    let rate = text.parse::<f64>().ok().filter(|rate| (1e-3..=1e6).contains(rate));
    rate.ok_or_else(|| "expected a number from 0.001 to 1000000".to_owned())
}

/// Parses the interval of `--watch`, in seconds.
fn pace(text: &str) -> Result<Duration, String> {
    let pace = length(text)?;
    if pace < Duration::from_millis(100) { Err("expected 0.1 or more".to_owned()) } else { Ok(pace) }
}

/// Parses a tenant's name that fits into gRPC metadata.
pub(super) fn tenant(text: &str) -> Result<MetadataValue<Ascii>, String> {
    let sound = (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
    let name = text.parse().ok().filter(|_| sound);
    name.ok_or_else(|| "expected 1 to 64 ASCII characters".to_owned())
}

#[cfg(test)]
mod tests;
