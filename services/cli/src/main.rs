//! The `assay` binary: scores conversations with reward models.
//!
//! Only this crate reads flags and the environment. The crates below it take structs.
#![allow(
    rustdoc::invalid_html_tags,
    rustdoc::invalid_rust_codeblocks,
    reason = "the comments of flags are the text of --help, not Markdown"
)]

mod address;
mod args;
mod budgets;
mod check;
mod cluster_plan;
mod commands;
mod completions;
mod connection;
mod inspect;
mod judges;
mod keys;
mod launch;
mod plan;
mod remote;
#[cfg(feature = "research")]
mod research;
mod score;
mod screen;
mod serve;
mod settings;
mod settle;
mod sources;

use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use runtime::telemetry::{self, Format, Telemetry};

use self::commands::{Args, Command};

/// Exit status if some conversations have no score, or a check found something wrong.
const EXIT_SOME_FAILED: u8 = 1;
/// Exit status of a failure: a wrong call, a broken model, a full disk.
const EXIT_ERROR: u8 = 2;

fn main() -> ExitCode {
    for (name, value) in settings::nccl_defaults() {
        #[expect(unsafe_code, reason = "NCCL takes these settings only from the environment")]
        // SAFETY: no other thread has been started yet
        unsafe {
            std::env::set_var(name, value);
        }
    }

    model::set_node_name(settings::node_name());

    let Args { log, command } = commands::parse();

    run(command, log.as_deref()).unwrap_or_else(|error| {
        print_error(&error);
        launch::report_failure(&commands::tree(), &format!("{error:#}"));
        ExitCode::from(EXIT_ERROR)
    })
}

/// Prints the error that ends a command. This does not use the log, which may itself have failed to start.
fn print_error(error: &anyhow::Error) {
    let _ = writeln!(std::io::stderr(), "error: {}", screen::visible_lines(&format!("{error:#}")));
}

/// Runs a command. Services start their own log, because their settings configure it.
fn run(command: Command, log: Option<&str>) -> Result<ExitCode> {
    runtime::shutdown::ignore_user_signals().context("cannot watch for signals")?;

    match command {
        Command::Up(up) => serve::up(up, log),
        Command::Wait(wait) => with_log(log, || launch::wait::run(&wait)),
        Command::Gateway(gateway) => serve::gateway(&gateway, log),
        Command::Shard(shard) => serve::shard(&shard, log),
        Command::Score(score) => with_log(log, || score::run(&score)),
        #[cfg(feature = "research")]
        Command::Research(command) => with_log(log, || research::run(&command)),
        #[cfg(not(feature = "research"))]
        Command::Research { .. } => {
            anyhow::bail!(
                "eval, calibrate, curate, decontaminate, fit, recipe and select were left out of this build to save build time: \
                 `cargo build --release --package assay` includes them"
            )
        }
        #[cfg(not(feature = "train"))]
        Command::Train { .. } => {
            anyhow::bail!(
                "train was left out of this build, as it is from the images: `cargo build --release --package assay` \
                 includes it"
            )
        }
        Command::Bench(bench) => with_log(log, || remote::bench::run(&bench)),
        Command::Status(status) => with_log(log, || remote::status::run(&status)),
        Command::Models(models) => with_log(log, || remote::models::run(&models)),
        Command::Usage(usage) => with_log(log, || remote::usage::run(&usage)),
        Command::Inspect(inspect) => with_log(log, || inspect::run(inspect)),
        Command::Judges(judges) => judges::run(&judges),
        Command::Check(check) => with_log(log, || check::run(&check, commands::tree())),
        Command::Plan(plan) => with_log(log, || plan::run(&plan)),
        Command::Keys(keys) => with_log(log, || keys::run(&keys)),
        Command::Settle(settle) => with_log(log, || settle::run(&settle)),
        Command::Config(config) => serve::config(&config),
        Command::Completions(completions) => completions::run(&completions, commands::command()),
        Command::Commands => {
            screen::print(&commands::list_commands())?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Runs a command with a brief log for a terminal.
fn with_log(filter: Option<&str>, command: impl FnOnce() -> Result<ExitCode>) -> Result<ExitCode> {
    let telemetry =
        Telemetry { log: filter.unwrap_or("warn,columns=info").to_owned(), format: Format::Brief, otlp: None };
    let _telemetry = telemetry::init(&telemetry, "assay", std::io::stderr().is_terminal())?;
    command()
}
