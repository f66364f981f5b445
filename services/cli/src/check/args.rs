//! Flags of `assay check`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use anyhow::{Context as _, Result, ensure};
use clap::{FromArgMatches as _, Subcommand};

use crate::args::{EndpointAddress, EndpointArgs, KeyArgs, TlsArgs, parse_words};
use crate::serve;
use crate::settings::Devices;

/// Check a deployment: list what works, what does not, and how to fix it
///
/// Put `assay check` in front of the flags that start a gateway or a shard, on its machine or in its
/// pod. With --endpoint it checks gateways from outside, as clients see them. With --device it checks
/// GPUs, and prints a report for an issue:
///
///     assay check gateway --config gateway.toml
///     assay check shard --config shard.toml --replica a
///     kubectl exec POD -- assay check --pid 1
///     assay check --endpoint https://reward.lab:7600
///     assay check --device cuda
///
/// It starts and downloads nothing. It writes to etcd to measure the latency, and removes that again.
/// The exit status is 0 if nothing is wrong, 1 if something is, and 2 for a wrong call.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment, arg_required_else_help = true)]
pub(crate) struct Check {
    /// Gateways to check from outside: http://host:port, https://host:port or host:port [default: ASSAY_URL, if
    /// nothing else is checked]
    #[arg(long, value_name = "URL,...", value_delimiter = ',')]
    endpoint: Vec<EndpointAddress>,

    #[command(flatten)]
    key: KeyArgs,

    #[command(flatten)]
    tls: TlsArgs,

    /// Check the running gateway or shard with this process id, using its own flags; in a container it is 1
    #[arg(long, value_name = "PID", conflicts_with = "endpoint")]
    pub(super) pid: Option<u32>,

    /// Check the driver, libraries and kernels without a model: cuda for all GPUs, cuda:N from GPU N on, or cuda:N,M,...
    #[arg(long, value_name = "DEVICE", conflicts_with_all = ["endpoint", "pid"])]
    pub(super) device: Option<Devices>,

    /// Print one JSON object
    #[arg(long, global = true)]
    pub(super) json: bool,

    #[command(subcommand)]
    pub(super) service: Option<ServiceArgs>,
}

/// The service to check, running or not.
#[derive(Debug, Subcommand)]
pub(super) enum ServiceArgs {
    /// Check with the settings and flags of a gateway
    Gateway(Box<serve::args::Gateway>),
    /// Check with the settings and flags of a shard worker
    Shard(Box<serve::args::Shard>),
}

// === impl Check ===

impl Check {
    /// Reads the flags of a running process. Changes to its working directory, so that relative paths in its flags
    /// hold.
    pub(super) fn from_process(pid: u32, parser: clap::Command) -> Result<Self> {
        let command_line =
            std::fs::read(format!("/proc/{pid}/cmdline")).with_context(|| format!("there is no process {pid}"))?;
        let not_a_service =
            || format!("process {pid} is not `assay gateway` or `assay shard`; for `assay up` use `assay status`");

        // `assay gateway ...` is parsed as `assay check gateway ...`.
        let words = ["assay", "check"].map(OsStr::new).into_iter().chain(assay_arguments(&command_line));
        let matches = parse_words(parser, words.map(OsStr::to_owned).collect()).with_context(not_a_service)?;
        let matches = matches.subcommand_matches("check").with_context(not_a_service)?;
        let check = Self::from_arg_matches(matches).with_context(not_a_service)?;
        ensure!(check.service.is_some(), not_a_service());

        std::env::set_current_dir(format!("/proc/{pid}/cwd")).with_context(|| format!("process {pid}"))?;
        Ok(check)
    }

    /// Returns the gateways to check from outside.
    pub(super) fn gateways(&self) -> EndpointArgs {
        EndpointArgs { endpoint: self.endpoint.clone(), key: self.key.clone(), tls: self.tls.clone() }
    }
}

/// Extracts the arguments of `assay` from a command line in /proc. Skips a wrapper such as `timeout 60` or `nice`.
pub(super) fn assay_arguments(command_line: &[u8]) -> impl Iterator<Item = &OsStr> {
    let words: Vec<_> = command_line.strip_suffix(b"\0").unwrap_or(command_line).split(|byte| *byte == 0).collect();
    let program = words.iter().position(|word| word.rsplit(|byte| *byte == b'/').next() == Some(b"assay"));
    words.into_iter().skip(program.unwrap_or_default() + 1).map(OsStr::from_bytes)
}
