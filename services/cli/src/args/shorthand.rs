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

/// The commands that also work without a gateway, each with the flags that select other work. Only without those, and
/// without a model to load, do they read `ASSAY_URL`.
const URL_COMMANDS: [(&str, &[&str]); 3] =
    [("score", &["reward"]), ("eval", &["reward", "offline_scores", "compare"]), ("check", &["pid", "device"])];

/// Adds `MODEL` to the commands of a tree.
pub(crate) fn add_model_argument(mut command: Command) -> Command {
    if MODEL_COMMANDS.contains(&command.get_name()) && has_flag(&command, "model") {
        let takes_reward = has_flag(&command, "reward");
        // `inspect` takes a scored file here
        let takes_rows = has_flag(&command, "input") && command.get_name() != "inspect";
        let parser = move |model: &str| refuse_file(model, takes_reward, takes_rows);
        let argument = Arg::new(MODEL_ARGUMENT).value_name("MODEL").help("The same as --model");
        command = command.arg(argument.value_parser(parser));
        command = command.mut_args(|flag| match flag.get_long() {
            Some("model") => flag.value_parser(move |model: &str| refuse_file(model, takes_reward, false)),
            _ => flag,
        });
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
    let flags = typed.map(|matches| implied_flags(assay.get_name(), &matches)).unwrap_or_default();
    if flags.is_empty() {
        return assay.try_get_matches_from(words);
    }

    let end_of_flags = words.iter().position(|word| word == "--").unwrap_or(words.len());
    words.splice(end_of_flags..end_of_flags, flags.into_iter().map(OsString::from));
    assay.try_get_matches_from(words).map_err(|mut error| {
        // the line of usage would show the flag beside its shorthand
        error.remove(ContextKind::Usage);
        error
    })
}

fn implied_flags(command: &str, matches: &ArgMatches) -> Vec<String> {
    if let Some((name, matches)) = matches.subcommand() {
        // it only shares its name with `assay check`
        let is_config_check = (command, name) == ("config", "check");
        return if is_config_check { Vec::new() } else { implied_flags(name, matches) };
    }

    let [argument, flag] = [MODEL_ARGUMENT, "model"].map(|id| matches.try_get_one::<String>(id).ok().flatten());
    let mut flags = Vec::from_iter(argument.map(|model| format!("--model={model}")));
    // a name that is neither a path nor of the form owner/name can only be a served one
    if argument.or(flag).is_none_or(|model| !model.contains('/') && !Path::new(model).exists()) {
        flags.extend(implied_endpoint(command, matches));
    }
    flags
}

fn implied_endpoint(command: &str, matches: &ArgMatches) -> Option<String> {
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

/// Refuses a file that belongs to another flag of the command.
fn refuse_file(model: &str, takes_reward: bool, takes_rows: bool) -> Result<String, String> {
    let (flag, has_flag) = if model.ends_with(".toml") { ("--reward", takes_reward) } else { ("--input", takes_rows) };
    if has_flag && Path::new(model).is_file() {
        return Err(format!("a file is no model: use {flag} {model}"));
    }
    Ok(model.to_owned())
}
