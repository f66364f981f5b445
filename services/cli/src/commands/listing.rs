//! `assay commands`: lists all commands and their arguments, one property in a line. A test compares the lines with
//! `tests/surface/commands.txt`, because users depend on each of them.

use clap::builder::PossibleValue;
use clap::{Arg, Command};

/// Returns the lines of all commands.
pub(crate) fn list_commands() -> String {
    let mut assay = super::tree();
    assay.build();

    let mut lines = Vec::new();
    add_command("assay", &assay, &mut lines);
    lines.join("\n") + "\n"
}

/// Adds the lines of a command and its subcommands, under each of their names.
fn add_command(path: &str, command: &Command, lines: &mut Vec<String>) {
    lines.push(path.to_owned());

    // clap adds `help` to every command, and the global `--log` is listed only at the root.
    let is_root = !path.contains(' ');
    for argument in command.get_arguments() {
        let is_builtin = matches!(argument.get_id().as_str(), "help" | "version");
        if !is_builtin && (is_root || !argument.is_global_set()) {
            lines.extend(describe_argument(argument).iter().map(|line| format!("{path} {line}")));
        }
    }

    // Only the test depends on `commands`.
    for subcommand in command.get_subcommands().filter(|command| !matches!(command.get_name(), "help" | "commands")) {
        for name in [subcommand.get_name()].into_iter().chain(subcommand.get_all_aliases()) {
            add_command(&format!("{path} {name}"), subcommand, lines);
        }
    }
}

/// Returns a line for each property of an argument, under each of its names.
fn describe_argument(argument: &Arg) -> Vec<String> {
    let usage = argument.to_string();
    let (names, value_name) = if argument.is_positional() {
        (vec![usage.clone()], "")
    } else {
        (flag_names(argument), usage.split_once(' ').map_or("", |(_, value_name)| value_name))
    };
    let properties = properties(argument, value_name);

    let mut lines = Vec::new();
    for name in names {
        for property in &properties {
            lines.push(format!("{name} {}", property.trim()).trim_end().to_owned());
        }
    }
    lines
}

/// Returns the form of an argument's value, its defaults, its possible values and its environment variable.
fn properties(argument: &Arg, value_name: &str) -> Vec<String> {
    let form = if argument.is_required_set() { format!("{value_name} required") } else { value_name.to_owned() };
    let mut properties = vec![form];

    // The value of a switch is no text, and a hidden default may be random.
    if argument.get_action().takes_values() && !argument.is_hide_default_value_set() {
        properties.extend(argument.get_default_values().iter().map(|text| format!("default {}", text.display())));
    }

    let values = argument.get_possible_values();
    properties.extend(values.iter().flat_map(PossibleValue::get_name_and_aliases).map(|text| format!("value {text}")));
    properties.extend(argument.get_env().map(|name| format!("variable {}", name.display())));
    properties
}

/// Returns all names of a flag, hidden ones too.
fn flag_names(argument: &Arg) -> Vec<String> {
    let long = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
    let short = argument.get_short().into_iter().chain(argument.get_all_short_aliases().unwrap_or_default());
    long.map(|name| format!("--{name}")).chain(short.map(|name| format!("-{name}"))).collect()
}
