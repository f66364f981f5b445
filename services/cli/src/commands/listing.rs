//! `assay commands`: lists all commands and their arguments, one property in a line. A test compares the lines with
//! `tests/surface/commands.txt`, because users depend on each of them.

use clap::builder::PossibleValue;
use clap::{Arg, Command, CommandFactory as _};

use super::Args;

/// Returns the lines.
pub(crate) fn list_commands() -> String {
    let mut assay = Args::command();
    assay.build();
    let mut lines = Vec::new();
    add("assay", &assay, &mut lines);
    lines.join("\n") + "\n"
}

/// Adds the lines of a command and its subcommands, under each of their names.
fn add(path: &str, command: &Command, lines: &mut Vec<String>) {
    lines.push(path.to_owned());
    // clap adds `help` to every command, and `--log` is listed once
    let arguments = command.get_arguments().filter(|argument| {
        let is_listed = argument.is_global_set() && path.contains(' ');
        !is_listed && !matches!(argument.get_id().as_str(), "help" | "version")
    });
    lines.extend(arguments.flat_map(properties).map(|property| format!("{path} {property}")));
    // nobody but the test depends on `commands`
    let inner = command.get_subcommands().filter(|inner| !matches!(inner.get_name(), "help" | "commands"));
    for inner in inner {
        for name in [inner.get_name()].into_iter().chain(inner.get_all_aliases()) {
            add(&format!("{path} {name}"), inner, lines);
        }
    }
}

/// Returns the form, the defaults, the possible values and the variable of an argument, under each of its names.
fn properties(argument: &Arg) -> Vec<String> {
    let form = argument.to_string();
    let (names, value) = match form.split_once(' ') {
        _ if argument.is_positional() => (vec![form.clone()], ""),
        value => (names(argument), value.map_or("", |(_, value)| value)),
    };
    let mut properties = vec![if argument.is_required_set() { format!("{value} required") } else { value.to_owned() }];
    // the value of a switch is no text, and a hidden default may be random
    if argument.get_action().takes_values() && !argument.is_hide_default_value_set() {
        properties.extend(argument.get_default_values().iter().map(|text| format!("default {}", text.display())));
    }
    let values = argument.get_possible_values();
    properties.extend(values.iter().flat_map(PossibleValue::get_name_and_aliases).map(|text| format!("value {text}")));
    properties.extend(argument.get_env().map(|name| format!("variable {}", name.display())));
    let of = |name: &String| properties.iter().map(|it| format!("{name} {}", it.trim())).collect::<Vec<_>>();
    names.iter().flat_map(of).map(|line| line.trim_end().to_owned()).collect()
}

/// Returns all names of a flag, hidden ones too.
fn names(argument: &Arg) -> Vec<String> {
    let long = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
    let short = argument.get_short().into_iter().chain(argument.get_all_short_aliases().unwrap_or_default());
    long.map(|name| format!("--{name}")).chain(short.map(|name| format!("-{name}"))).collect()
}
