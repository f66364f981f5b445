//! The tree of all commands. Each command defines its flags in its own folder.

mod help;
mod listing;
mod tips;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

pub(crate) use self::listing::list_commands;
use crate::args::{add_model_argument, parse_words};
#[cfg(feature = "research")]
use crate::research;
use crate::{check, completions, inspect, judges, keys, launch, plan, remote, score, serve, settle};

/// Scores conversations with reward models and judges, with identical scores in any batch.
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
    #[command(name = "eval", aliases = ["calibrate", "curate", "decontaminate", "fit", "recipe", "select"], hide = true)]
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
    Completions(completions::Completions),
    /// List all commands and their arguments, for tests
    #[command(hide = true)]
    Commands,
}

/// Parses the arguments of the process. Exits after a wrong call, and after printing the help.
pub(crate) fn parse() -> Args {
    let words: Vec<_> = std::env::args_os().collect();
    let parsed = parse_words(command(), words.clone()).and_then(|matches| Args::from_arg_matches(&matches));
    parsed.unwrap_or_else(|error| {
        let tree = tree();
        if error.use_stderr() {
            let text = error.to_string();
            let problem = text.split("\n\n").next().unwrap_or_default();
            launch::report_failure(&tree, problem.trim_start_matches("error: "));
        }
        tips::add_tip(error, &tree, &words).exit()
    })
}

/// Returns all commands with their arguments.
pub(crate) fn tree() -> clap::Command {
    add_model_argument(Args::command())
}

/// Returns the same with the layout of their help.
pub(crate) fn command() -> clap::Command {
    help::arrange(tree())
}

#[cfg(test)]
mod tests;
