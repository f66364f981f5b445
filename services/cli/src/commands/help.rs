//! The layout of the help: groups of commands, headings of flags, and the summary that `-h` prints.
//!
//! Headings are assigned by the names of flags, because several structs define the flags of one heading.

use std::fmt::Write as _;

use clap::{Arg, Command};

use crate::args::{LimitArgs, MODEL_ARGUMENT, REWARD_FLAG};
use crate::settings::ModelChoices;

/// The commands of `assay --help`, by heading.
const COMMAND_GROUPS: [(&str, &str); 4] = [
    ("Serve and score", "up score select inspect judges completions"),
    ("Run a cluster", "plan gateway shard wait config check"),
    ("Manage a server", "status models keys settle usage bench"),
    ("Make and evaluate reward models", "eval calibrate fit train recipe curate decontaminate"),
];

/// The heading of [`ModelChoices`].
const MODEL: &str = "Model";
/// The heading of [`LimitArgs`].
const CONVERSATIONS: &str = "Conversations";

/// The flags of long lists, by heading. All others stay under "Options".
const FLAG_GROUPS: [(&str, &str); 8] = [
    (MODEL, "model reward name judge adapters known-answers"),
    (CONVERSATIONS, "missing"),
    (
        "Compute",
        "device dtype replicas tensor-parallel threads max-batch-tokens prefix-cache share-prefixes weights-memory \
         attention nccl-multiprocessors max-load-error output-kind batch-tokens disk-space",
    ),
    (
        "Server",
        "listen port http cluster advertise etcd etcd-program local-port keys identity workers permitted-sources ready-file exit-with-stdin",
    ),
    ("Hugging Face hub", "revision offline cache-dir hub-endpoint hub-token"),
    ("LoRA", "rank alpha target-modules"),
    ("Loss", "loss loss-parameter temperature margin centring l2"),
    ("Optimizer", "epochs batch-size learning-rate warmup schedule weight-decay max-gradient"),
];

/// The flags under a heading that `-h` shows too.
const COMMON_FLAGS: &str = "model reward judge truncate device replicas tensor-parallel listen port cluster etcd keys endpoint \
                            max-length dtype loss epochs learning-rate";

/// Maximum number of arguments in a list without headings.
const MAX_PLAIN_ARGUMENTS: usize = 23;

/// Lays out the help of `assay` and of all its commands.
pub(super) fn arrange(assay: Command) -> Command {
    let commands = list_groups(&assay);
    let style = assay.get_styles().get_header();
    let template = format!("{{about}}\n{{usage-heading}} {{usage}}\n\n{commands}{style}Options:{style:#}\n{{options}}");
    arrange_flags(assay).help_template(template)
}

/// Lists the commands under their headings, which clap cannot do.
fn list_groups(assay: &Command) -> String {
    let header = assay.get_styles().get_header();
    let literal = assay.get_styles().get_literal();

    let mut text = String::new();
    for (heading, names) in COMMAND_GROUPS {
        let mut lines = String::new();
        for name in names.split(' ') {
            if let Some(command) = assay.find_subcommand(name)
                && let Some(about) = command.get_about()
                && !command.is_hide_set()
            {
                let _ = writeln!(lines, "  {literal}{name:15}{literal:#}{}", first_clause(&about.to_string()));
            }
        }
        if !lines.is_empty() {
            let _ = writeln!(text, "{header}{heading}:{header:#}\n{lines}");
        }
    }
    text
}

fn arrange_flags(mut command: Command) -> Command {
    if command.get_arguments().count() > MAX_PLAIN_ARGUMENTS {
        command = command.mut_args(add_heading);
    }
    if command.get_positionals().any(|argument| argument.get_id() == MODEL_ARGUMENT) {
        let takes_reward = command.get_arguments().any(|argument| argument.get_id() == REWARD_FLAG);
        command = command.mut_args(|flag| offer_model_argument(flag, takes_reward));
    }
    command.mut_args(summarize).mut_subcommands(arrange_flags)
}

/// Keeps a required `--model` out of the line of usage, which has `MODEL`.
fn offer_model_argument(flag: Arg, takes_reward: bool) -> Arg {
    if is_among(&flag, "model") && flag.is_required_set() {
        return flag
            .required(false)
            .required_unless_present(MODEL_ARGUMENT)
            .required_unless_present_any(takes_reward.then_some(REWARD_FLAG));
    }
    flag
}

fn add_heading(flag: Arg) -> Arg {
    match FLAG_GROUPS.into_iter().find(|(_, names)| is_among(&flag, names)) {
        Some((heading, _)) => flag.help_heading(heading),
        None if ModelChoices::ids().contains(flag.get_id()) => flag.help_heading(MODEL),
        None if LimitArgs::ids().contains(flag.get_id()) || flag.get_id() == "policy" => {
            flag.help_heading(CONVERSATIONS)
        }
        None => flag,
    }
}

/// Leaves rare flags and all details to `--help`.
fn summarize(flag: Arg) -> Arg {
    if flag.get_help_heading().is_some() && !is_among(&flag, COMMON_FLAGS) {
        return flag.hide_short_help(true);
    }

    let Some(help) = flag.get_help() else { return flag };
    let summary = first_clause(&help.to_string()).to_owned();
    let details = flag.get_long_help().unwrap_or(help).clone();
    flag.help(summary).long_help(details)
}

fn is_among(flag: &Arg, names: &str) -> bool {
    names.split(' ').any(|name| flag.get_long() == Some(name))
}

fn first_clause(text: &str) -> &str {
    let ends = [". ", "; ", ": ", " [", ", which "].into_iter().filter_map(|separator| text.find(separator));
    &text[..ends.min().unwrap_or(text.len())]
}
