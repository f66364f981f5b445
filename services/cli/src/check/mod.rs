//! `assay check`: finds problems of a deployment, as seen from this machine, and suggests fixes.
//!
//! Each check is a function from the [`Site`] to findings, and has a line in [`CHECKS`]. The function gathers facts; a
//! pure function beside it judges them, which tests call.

pub(crate) mod args;
mod certificates;
mod collective;
mod etcd;
mod expiry;
mod finding;
mod gateways;
mod leaders;
mod machine;
mod model;
mod peer;
mod replicas;
mod settings;
mod site;
mod workers;

use std::pin::Pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;

use self::args::Check;
use self::finding::{Finding, Mark, Section};
use self::site::Site;
use crate::connection::runtime;
use crate::screen;

/// A check: inspects one part of the deployment and returns its findings.
type CheckFn = for<'a> fn(&'a Site) -> Pin<Box<dyn Future<Output = Vec<Finding>> + 'a>>;

/// All checks with their titles, ordered so that each comes after those it depends on. Checks without findings are not
/// shown.
const CHECKS: [(&str, CheckFn); 10] = [
    ("settings", |site| Box::pin(settings::inspect(site))),
    ("certificates", |site| Box::pin(certificates::inspect(site))),
    ("this machine", |site| Box::pin(machine::inspect(site))),
    ("model", |site| Box::pin(model::inspect(site))),
    ("etcd", |site| Box::pin(etcd::inspect(site))),
    ("replicas", |site| Box::pin(replicas::inspect(site))),
    ("workers", |site| Box::pin(workers::inspect(site))),
    ("collective", |site| Box::pin(collective::inspect(site))),
    ("leaders", |site| Box::pin(leaders::inspect(site))),
    ("gateways", |site| Box::pin(gateways::inspect(site))),
];

/// Timeout of a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// All findings, for the JSON output.
#[derive(Serialize)]
struct CheckReport {
    /// True if nothing is wrong.
    ok: bool,
    sections: Vec<Section>,
}

/// Runs the command. `parser` is the tree of all commands: it reads the flags of the process of `--pid`.
pub(crate) fn run(args: &Check, parser: clap::Command) -> Result<ExitCode> {
    ensure!(args.pid.is_none() || args.service.is_none(), "--pid cannot be combined with `gateway` or `shard`");
    let running = args.pid.map(|pid| Check::of_process(pid, parser)).transpose()?;
    let site = Site::new(running.as_ref().unwrap_or(args))?;
    ensure!(
        site.role.is_some() || !site.gateways.is_empty(),
        "nothing to check: give `gateway` or `shard` with their flags, --pid, or --endpoint"
    );
    let report = runtime()?.block_on(inspect(&site, args.json))?;
    if args.json {
        screen::print(&(serde_json::to_string_pretty(&report)? + "\n"))?;
    } else {
        screen::print(&report.summary())?;
    }
    Ok(ExitCode::from(if report.ok { 0 } else { crate::SOME_FAILED }))
}

/// Runs the checks in order. Prints each section as soon as it is known, unless `silent`.
async fn inspect(site: &Site, silent: bool) -> Result<CheckReport> {
    let mut sections = Vec::new();
    for (about, inspect) in CHECKS {
        let findings = inspect(site).await;
        if findings.is_empty() {
            continue;
        }
        let section = Section { about, findings };
        if !silent {
            screen::print(&section.to_string())?;
        }
        sections.push(section);
    }
    let mut report = CheckReport { ok: false, sections };
    report.ok = report.count(Mark::Wrong) == 0;
    Ok(report)
}

// === impl CheckReport ===

impl CheckReport {
    fn count(&self, mark: Mark) -> usize {
        self.sections.iter().flat_map(|section| &section.findings).filter(|finding| finding.mark == mark).count()
    }

    fn summary(&self) -> String {
        let (wrong, warnings) = (self.count(Mark::Wrong), self.count(Mark::Warning));
        let wrong = if wrong == 0 { "nothing is wrong".to_owned() } else { format!("wrong: {wrong}") };
        if warnings == 0 { wrong + "\n" } else { format!("{wrong}, warnings: {warnings}\n") }
    }
}

#[cfg(test)]
mod tests;
