//! Adds advice to the errors of the client, which knows no flags.

use std::fmt;
use std::path::Path;

use client::Error;

/// An error of the client with its advice.
#[derive(Debug)]
pub(crate) struct ExplainedError {
    pub(crate) error: Error,
    hint: String,
}

impl fmt::Display for ExplainedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.error, self.hint)
    }
}

impl std::error::Error for ExplainedError {}

/// Converts the error of a job, and adds a hint if it comes from the client.
pub(crate) fn explain_job_error(error: job::Error) -> anyhow::Error {
    match error {
        job::Error::Client(error) => explain_client_error(error),
        other => other.into(),
    }
}

/// Converts an error of the client, and adds a hint for the command line.
pub(crate) fn explain_client_error(error: Error) -> anyhow::Error {
    let hint = match &error {
        // beside ASSAY_URL alone, --model would load such a name in this process
        Error::Model { served, .. } if served.iter().any(|name| name.contains('/') || Path::new(name).exists()) => {
            "; --model names it, together with --endpoint".to_owned()
        }
        Error::Model { .. } => "; --model names it".to_owned(),
        Error::Length { .. } => "; lower --max-length".to_owned(),
        Error::Unreachable { .. } => ": is it up, and is this the port for gRPC? --retry-for tries longer".to_owned(),
        Error::NoReplica { endpoints, .. } => {
            let endpoints = endpoints.join(",");
            format!(": run `assay status --endpoint {endpoints}` for the cause, or raise --retry-for to wait longer")
        }
        Error::OtherReward { .. } => ": give all gateways the same settings, which `assay check` compares".to_owned(),
        Error::Output { .. } => "; set --output-kind to the output that is served".to_owned(),
        Error::Version { .. } => {
            ": score the rest separately, score everything again, or pass --mixed-versions to continue".to_owned()
        }
        Error::Unsupported { option, .. } => format!(": leave out --{}", option.replace('_', "-")),
        Error::NoEndpoint | Error::Option(_) | Error::Refused { .. } => String::new(),
    };

    ExplainedError { error, hint }.into()
}
