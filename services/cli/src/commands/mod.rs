//! The tree of all commands. Each command defines its flags in its own folder.

mod help;
mod listing;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

pub(crate) use self::listing::list_commands;
#[cfg(feature = "research")]
use crate::research;
use crate::{check, inspect, judges, keys, launch, plan, remote, score, serve, settle};

/// Scores conversations with reward models and judges, with the same bits in any batch.
#[derive(Debug, Parser)]
#[command(version, propagate_version = true)]
pub(crate) struct Args {
    /// Log level on standard error: error, warn, info or debug, or a filter such as warn,checkpoint=debug [default:
    /// warn; for services the level of their settings, or info]
    #[arg(long, global = true, env = "ASSAY_LOG", value_name = "FILTER", hide_env = true, display_order = 900)]
    pub(crate) log: Option<String>,

    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Up(serve::args::Up),
    Score(score::args::Score),
    #[cfg(feature = "research")]
    #[command(flatten)]
    Research(research::Command),
    /// Stands in for the research commands in a build without the feature `research`
    #[cfg(not(feature = "research"))]
    #[command(name = "eval", aliases = ["curate", "decontaminate", "fit", "recipe", "select"], hide = true)]
    Research {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Stands in for the command in a build without the feature `train`
    #[cfg(not(feature = "train"))]
    #[command(name = "train", hide = true)]
    Train {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    Status(remote::args::Status),
    Models(remote::models::args::Models),
    Usage(remote::args::Usage),
    Bench(remote::args::Bench),
    Inspect(inspect::args::Inspect),
    Judges(judges::Judges),
    Gateway(serve::args::Gateway),
    Shard(serve::args::Shard),
    Wait(launch::wait::Wait),
    Check(check::args::Check),
    Plan(plan::args::Plan),
    Keys(keys::args::Keys),
    Settle(settle::Settle),
    Config(serve::args::Config),
    /// List all commands and their arguments, for tests
    #[command(hide = true)]
    Commands,
}

/// Parses the arguments of the process. Exits after a wrong call, and after printing the help.
pub(crate) fn parse() -> Args {
    let parsed = command().try_get_matches().and_then(|matches| Args::from_arg_matches(&matches));
    parsed.unwrap_or_else(|error| add_suggestion(error).exit())
}

fn command() -> clap::Command {
    help::arrange(Args::command())
}

/// Adds a suggestion to the errors of common mistakes.
pub(crate) fn add_suggestion(mut error: clap::Error) -> clap::Error {
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    let is_score = usage.contains(" score ");
    let suggestion = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument, Some(ContextValue::String(file))) if is_score && !file.starts_with('-') => {
            format!("use --input {file}")
        }
        (ErrorKind::UnknownArgument, Some(ContextValue::String(flag)))
            if flag == "--judge" && (usage.contains(" shard ") || usage.contains(" plan ")) =>
        {
            "pass --output-kind labels: replicas compute the labels of any judge, and gateways take --judge".to_owned()
        }
        (ErrorKind::UnknownArgument, Some(ContextValue::String(flag)))
            if flag == "--judge" && usage.contains(" train ") =>
        {
            "leave it out: this trains a reward model, and a judge is a language model as it is".to_owned()
        }
        (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(missing)))
            if missing.iter().any(|argument| argument.starts_with("--model <DIR")) =>
        {
            "or pass --endpoint with the address of a gateway that serves a model".to_owned()
        }
        _ => return error,
    };

    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![suggestion.into()]));
    error
}

#[cfg(test)]
mod tests;
