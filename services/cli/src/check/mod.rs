//! `assay check`: finds problems of a deployment, as seen from this machine, and suggests fixes.
//!
//! Each check has a file and a line in [`CHECKS`]. Its function `inspect` gathers facts about the [`Deployment`]. Pure
//! functions named `judge_...` turn these facts into findings, so that tests can call them.
//!
//! With `--device`, only [`gpus`] runs, which needs no deployment.

pub(crate) mod args;
mod certificates;
mod collective;
mod deployment;
mod engines;
mod etcd;
mod expiry;
mod finding;
mod gateways;
mod gpus;
mod leaders;
mod machine;
mod model;
mod peer;
mod replicas;
mod rewards;
mod service;
mod settings;
mod warnings;
mod workers;

use std::pin::Pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;

use self::args::Check;
use self::deployment::Deployment;
use self::finding::{Finding, Section, Severity};
use crate::connection::runtime;
use crate::screen;

/// A check: inspects one part of the deployment and returns its findings.
type CheckFn = for<'a> fn(&'a Deployment) -> Pin<Box<dyn Future<Output = Vec<Finding>> + 'a>>;

/// All checks with their titles, ordered so that each comes after those it depends on. Checks without findings are not
/// shown.
const CHECKS: [(&str, CheckFn); 11] = [
    ("settings", |deployment| Box::pin(settings::inspect(deployment))),
    ("certificates", |deployment| Box::pin(certificates::inspect(deployment))),
    ("this machine", |deployment| Box::pin(machine::inspect(deployment))),
    ("model", |deployment| Box::pin(model::inspect(deployment))),
    ("engines", |deployment| Box::pin(engines::inspect(deployment))),
    ("etcd", |deployment| Box::pin(etcd::inspect(deployment))),
    ("replicas", |deployment| Box::pin(replicas::inspect(deployment))),
    ("workers", |deployment| Box::pin(workers::inspect(deployment))),
    ("collective", |deployment| Box::pin(collective::inspect(deployment))),
    ("leaders", |deployment| Box::pin(leaders::inspect(deployment))),
    ("gateways", |deployment| Box::pin(gateways::inspect(deployment))),
];

/// Timeout of a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// All findings, for the JSON output.
#[derive(Serialize)]
struct CheckReport {
    /// True if nothing is wrong.
    ok: bool,
    sections: Vec<Section>,
    /// True if sections are not printed as they are added.
    #[serde(skip)]
    is_silent: bool,
}

/// Runs the command. `parser` is the tree of all commands: it reads the flags of the process of `--pid`.
pub(crate) fn run(args: &Check, parser: clap::Command) -> Result<ExitCode> {
    ensure!(args.pid.is_none() || args.service.is_none(), "--pid cannot be combined with `gateway` or `shard`");
    ensure!(
        args.device.is_none() || args.service.is_none(),
        "--device checks GPUs alone: leave out `gateway` or `shard`, or put --device after `shard`"
    );

    let mut report = CheckReport { ok: true, sections: Vec::new(), is_silent: args.json };
    match &args.device {
        Some(devices) => gpus::inspect(devices, &mut |section| report.add(section))?,
        None => check_deployment(args, parser, &mut report)?,
    }

    if args.json {
        screen::print(&(serde_json::to_string_pretty(&report)? + "\n"))?;
    } else {
        screen::print(&report.summary())?;
    }
    Ok(ExitCode::from(if report.ok { 0 } else { crate::EXIT_SOME_FAILED }))
}

/// Runs [`CHECKS`] in order.
fn check_deployment(args: &Check, parser: clap::Command, report: &mut CheckReport) -> Result<()> {
    let running = args.pid.map(|pid| Check::from_process(pid, parser)).transpose()?;
    let deployment = Deployment::new(running.as_ref().unwrap_or(args))?;
    ensure!(
        deployment.service.is_some() || !deployment.gateways.is_empty(),
        "nothing to check: give `gateway` or `shard` with their flags, --pid, --endpoint, or --device"
    );

    runtime()?.block_on(async {
        for (title, inspect) in CHECKS {
            report.add(Section { title, findings: inspect(&deployment).await })?;
        }
        Ok(())
    })
}

// === impl CheckReport ===

impl CheckReport {
    /// Adds a section if it has findings, and prints it at once.
    fn add(&mut self, section: Section) -> Result<()> {
        if section.findings.is_empty() {
            return Ok(());
        }
        if !self.is_silent {
            screen::print(&section.to_string())?;
        }

        self.ok &= !section.has_errors();
        self.sections.push(section);
        Ok(())
    }

    fn count(&self, severity: Severity) -> usize {
        self.sections
            .iter()
            .flat_map(|section| &section.findings)
            .filter(|finding| finding.severity == severity)
            .count()
    }

    fn summary(&self) -> String {
        let errors = self.count(Severity::Error);
        let warnings = self.count(Severity::Warning);

        match (errors, warnings) {
            (0, 0) => "nothing is wrong\n".to_owned(),
            (_, 0) => format!("wrong: {errors}\n"),
            _ => format!("wrong: {errors}, warnings: {warnings}\n"),
        }
    }
}

#[cfg(test)]
mod tests;
