//! The argument `MODEL` and the variable `ASSAY_URL`, which stand for `--model` and `--endpoint`. They are written out
//! as those flags before a command line is parsed, so that all rules of the flags apply to them.

use std::ffi::OsString;
use std::path::Path;

use clap::error::ContextKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

/// The id of the argument `MODEL`.
pub(crate) const MODEL_ARGUMENT: &str = "model_argument";

/// The commands that take it.
const MODEL_COMMANDS: [&str; 9] = ["up", "score", "inspect", "plan", "gateway", "shard", "fit", "train", "export"];

/// The commands that also work without a gateway, each with the flags that select other work. Only without those do
/// they read `ASSAY_URL`.
const URL_COMMANDS: [(&str, &[&str]); 3] = [
    ("score", &["model", "reward"]),
    ("eval", &["model", "reward", "offline_scores", "compare"]),
    ("check", &["pid", "device"]),
];

/// Adds `MODEL` to the commands of a tree.
pub(crate) fn add_model_argument(mut command: Command) -> Command {
    if MODEL_COMMANDS.contains(&command.get_name()) && has_flag(&command, "model") {
        let mut argument = Arg::new(MODEL_ARGUMENT).value_name("MODEL").help("The same as --model");
        if has_flag(&command, "input") {
            argument = argument.value_parser(refuse_file);
        }
        command = command.arg(argument);
    }
    command.mut_subcommands(add_model_argument)
}

/// True if the command has a flag with this long name.
pub(crate) fn has_flag(command: &Command, name: &str) -> bool {
    command.get_arguments().any(|argument| argument.get_long() == Some(name))
}

/// Parses a command line with its shorthands.
pub(crate) fn parse_words(assay: Command, mut words: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    let typed = assay.clone().ignore_errors(true).try_get_matches_from(&words).ok();
    let Some(flag) = typed.and_then(|matches| implied_flag(assay.get_name(), &matches)) else {
        return assay.try_get_matches_from(words);
    };

    let end_of_flags = words.iter().position(|word| word == "--").unwrap_or(words.len());
    words.insert(end_of_flags, flag.into());
    assay.try_get_matches_from(words).map_err(|mut error| {
        // the line of usage would show the flag beside its shorthand
        error.remove(ContextKind::Usage);
        error
    })
}

fn implied_flag(command: &str, matches: &ArgMatches) -> Option<String> {
    if let Some((name, matches)) = matches.subcommand() {
        return implied_flag(name, matches);
    }
    if let Ok(Some(model)) = matches.try_get_one::<String>(MODEL_ARGUMENT) {
        return Some(format!("--model={model}"));
    }

    let (_, other_work) = URL_COMMANDS.into_iter().find(|(name, _)| *name == command)?;
    for id in matches.ids().map(clap::Id::as_str) {
        if (id == "endpoint" || other_work.contains(&id)) && matches.value_source(id) == Some(ValueSource::CommandLine)
        {
            return None;
        }
    }

    #[expect(clippy::disallowed_methods, reason = "clap would read the variable also beside a local model")]
    let url = std::env::var("ASSAY_URL").ok()?;
    if url.is_empty() { None } else { Some(format!("--endpoint={url}")) }
}

fn refuse_file(model: &str) -> Result<String, String> {
    if Path::new(model).is_file() {
        let flag = if model.ends_with(".toml") { "--reward" } else { "--input" };
        return Err(format!("a file is no model: use {flag} {model}"));
    }
    Ok(model.to_owned())
}
