//! Warns of flags that were typed and have no effect. Refusing them would break scripts.
//!
//! Flags are found by the struct that declares them, so that no list of their names can miss a new one.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, Id};

/// The ids of the flags on the command line. Flatten it first, because clap removes each flag that it has read.
#[derive(Debug, Clone, Default)]
pub(crate) struct TypedFlags(Vec<Id>);

/// Returns the ids of the flags of a struct.
pub(crate) fn flag_ids<Flags: Args>() -> Vec<Id> {
    Flags::augment_args(Command::default()).get_arguments().map(Arg::get_id).cloned().collect()
}

// === impl TypedFlags ===

impl TypedFlags {
    pub(crate) fn contains(&self, id: &str) -> bool {
        self.0.iter().any(|typed| typed == id)
    }

    /// Warns of those of these flags that were typed.
    pub(crate) fn warn_of_unused(&self, ids: &[impl AsRef<str>], reason: &str) {
        let unused = self.0.iter().map(Id::as_str).filter(|typed| ids.iter().any(|id| id.as_ref() == *typed));
        let flags = Vec::from_iter(unused.map(|id| format!("--{}", id.replace('_', "-"))));
        match &flags[..] {
            [] => {}
            [flag] => tracing::warn!("{flag} has no effect, because {reason}"),
            _ => tracing::warn!("{} have no effect, because {reason}", flags.join(", ")),
        }
    }
}

impl FromArgMatches for TypedFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let typed = matches.ids().filter(|id| matches.value_source(id.as_str()) == Some(ValueSource::CommandLine));
        Ok(Self(typed.cloned().collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for TypedFlags {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
