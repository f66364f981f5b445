//! `assay completions`: prints the script with which a shell completes commands and flags.

use std::process::ExitCode;

use anyhow::Result;
use clap_complete::Shell;

use crate::screen;

/// Print the script with which a shell completes commands and flags
///
/// Add one of these lines to the file that your shell reads at its start:
///
///     eval "$(assay completions bash)"
///     eval "$(assay completions zsh)"
///     assay completions fish | source
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Completions {
    /// Your shell
    shell: Shell,
}

/// Runs the command.
pub(crate) fn run(args: &Completions, mut assay: clap::Command) -> Result<ExitCode> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut assay, "assay", &mut script);
    screen::print(&String::from_utf8(script)?)?;
    Ok(ExitCode::SUCCESS)
}
