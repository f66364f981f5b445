//! `assay judges`: lists the built-in judges, or prints the file of one.

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::builder::PossibleValuesParser;
use judge::BUILT_IN;

use crate::screen;

/// List the built-in judges, or print one as a start for your own
///
///     assay judges default >mine.toml
///     assay score --model Qwen/Qwen3-4B --judge mine.toml --input rows.jsonl
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Judges {
    /// Judge to print, as TOML
    #[arg(value_name = "NAME", value_parser = PossibleValuesParser::new(BUILT_IN))]
    name: Option<String>,
}

/// Runs the command.
pub(crate) fn run(args: &Judges) -> Result<ExitCode> {
    let text = match &args.name {
        Some(name) => judge::built_in_text(name).context("there is no such judge")?.to_owned(),
        None => list_judges(),
    };

    screen::print(&text)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns a table of the judges. The first line of each file describes it.
fn list_judges() -> String {
    let mut table = screen::table(&["NAME", "DESCRIPTION"], &[]);
    for name in BUILT_IN {
        let first_line = judge::built_in_text(name).and_then(|text| text.lines().next()).unwrap_or_default();
        table.add_row([name, first_line.trim_start_matches("# ")]);
    }
    screen::render_table(&table)
}
