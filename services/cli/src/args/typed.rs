//! Finds flags by the struct that declares them, so that no list of their names can miss a new one.

use clap::{Arg, Args, Command, Id};

/// Returns the ids of the flags of a struct.
pub(crate) fn flag_ids<Flags: Args>() -> Vec<Id> {
    Flags::augment_args(Command::default()).get_arguments().map(Arg::get_id).cloned().collect()
}
