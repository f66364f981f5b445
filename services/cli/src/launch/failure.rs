//! Tells the rest of a job that one of its commands has failed.
//!
//! This reads the words of the command line, because the failure may be that they cannot be parsed.

use std::path::Path;

use super::folder::JobFolder;
use super::presence::record_failed_start;
use crate::screen;

/// Fails the `eval` around `assay wait`, or leaves the error of `assay up --cluster` for `assay wait`.
pub(crate) fn report_failure(assay: &clap::Command, error: &str) {
    let words: Vec<_> = std::env::args_os().skip(1).filter_map(|word| word.into_string().ok()).collect();
    let command = words.iter().find_map(|word| assay.find_subcommand(word));

    // The caller prints the error, so further ones are dropped.
    match command.map(clap::Command::get_name) {
        Some("wait") if !words.iter().any(|word| word == "--json") => drop(screen::print("false\n")),
        Some("up") => {
            if let Some(path) = cluster_folder(&words)
                && let Ok(folder) = JobFolder::open(Path::new(path))
            {
                let _ = record_failed_start(&folder, error);
            }
        }
        _ => {}
    }
}

fn cluster_folder(words: &[String]) -> Option<&str> {
    match words.iter().position(|word| word == "--cluster") {
        Some(flag) => words.get(flag + 1).map(String::as_str).filter(|value| !value.starts_with('-')),
        None => words.iter().find_map(|word| word.strip_prefix("--cluster=")),
    }
}
