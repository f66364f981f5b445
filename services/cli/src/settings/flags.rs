//! Merges flags into a settings file. Clap derives the flags from the settings struct, and updates it after the file is
//! read.

use std::marker::PhantomData;
use std::path::Path;

use anyhow::Result;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::Settings;

/// The flags for the settings `T`.
#[derive(Debug)]
pub(crate) struct Flags<T> {
    matches: ArgMatches,
    settings: PhantomData<T>,
}

// === impl Flags ===

impl<T: Settings + FromArgMatches> Flags<T> {
    /// Reads the settings file, or takes the defaults, and applies the flags.
    pub(crate) fn apply_to(&self, file: Option<&Path>) -> Result<T> {
        let mut settings = T::load(file)?;
        T::update_from_arg_matches(&mut settings, &self.matches)?;
        Ok(settings)
    }
}

impl<T: Args> Args for Flags<T> {
    fn augment_args(command: Command) -> Command {
        T::augment_args_for_update(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        T::augment_args_for_update(command)
    }
}

impl<T> FromArgMatches for Flags<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self { matches: matches.clone(), settings: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.matches = matches.clone();
        Ok(())
    }
}
