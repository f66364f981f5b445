//! `assay usage`: the usage of a cluster in a month, or of some gateways since their start, as a table, CSV or JSON.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Result, bail};
use client::Endpoints;
use gateway::tenants::Month;
use proto::v1::{Usage, UsageTotal};
use serde::Serialize;

use super::args;
use crate::connection::{self, ask_any, ask_next};
use crate::screen::{self, render_table, table};

/// The usage to print.
#[derive(Serialize)]
struct UsageReport {
    /// None for the usage since the start of the gateways, which has no keys.
    month: Option<String>,
    usage: Vec<UsageTotal>,
    /// The reasons why usage may be missing.
    problems: Vec<String>,
}

const NUMBER_COLUMNS: [&str; 5] = ["SCORES", "FAILED", "TOKENS", "COMPUTED", "REUSED"];
const MONTH_NAMES: &str = "january february march april may june july august september october november december";

/// Runs the command.
pub(crate) fn run(args: &args::Usage) -> Result<ExitCode> {
    let mut endpoints = Endpoints::new(args.gateways.endpoints()?)?;
    let runtime = connection::runtime()?;
    let report = match args.month {
        Some(month) => runtime.block_on(read_month(&mut endpoints, month))?,
        None => runtime.block_on(read_since_start(&mut endpoints))?,
    };
    for problem in &report.problems {
        tracing::warn!("not counted: {problem}");
    }

    if args.json {
        screen::print(&(serde_json::to_string_pretty(&report)? + "\n"))?;
    } else if args.csv {
        screen::print(&report.to_csv())?;
    } else {
        screen::print(&report.to_table())?;
        if report.month.is_none() {
            tracing::warn!("this counts only these gateways, since their start: add --month for the whole cluster");
        }
    }
    Ok(ExitCode::from(if report.problems.is_empty() { 0 } else { crate::EXIT_SOME_FAILED }))
}

/// Reads the usage of a month, or else of the current one.
async fn read_month(endpoints: &mut Endpoints, month: Option<Month>) -> Result<UsageReport> {
    let month = month.map(|month| month.to_string()).unwrap_or_default();
    let response = ask_any(endpoints, async |gateway| gateway.usage(month.clone()).await).await?;
    if !response.durable {
        tracing::warn!("this server has no etcd, so its usage counts only from its start");
    }

    let mut problems = Vec::new();
    if !response.registry_fault.is_empty() {
        problems.push(format!("the recent usage of other gateways, because {}", response.registry_fault));
    }
    Ok(UsageReport { month: Some(response.month), usage: response.usage, problems })
}

/// Adds up the usage in the status of every gateway.
async fn read_since_start(endpoints: &mut Endpoints) -> Result<UsageReport> {
    let mut rows = Vec::new();
    let mut problems = Vec::new();
    for _ in 0..endpoints.count() {
        match ask_next(endpoints, async |gateway| gateway.status().await).await {
            Ok(status) => rows.extend(status.usage),
            Err(problem) => problems.push(problem),
        }
    }

    if problems.len() == endpoints.count() {
        bail!("{}", problems.join("; "));
    }
    Ok(UsageReport { month: None, usage: sum_by_tenant_and_model(rows), problems })
}

fn sum_by_tenant_and_model(rows: Vec<Usage>) -> Vec<UsageTotal> {
    let mut totals = BTreeMap::new();
    // a status also lists the runs that it has not charged
    for usage in rows.into_iter().filter(|usage| usage.scores + usage.failed > 0) {
        let empty = UsageTotal { tenant: usage.tenant.clone(), model: usage.model.clone(), ..UsageTotal::default() };
        let total = totals.entry((usage.tenant, usage.model)).or_insert(empty);
        total.scores += usage.scores;
        total.failed += usage.failed;
        total.tokens += usage.tokens;
        total.computed_tokens += usage.computed_tokens;
        total.reused_tokens += usage.reused_tokens;
    }
    totals.into_values().collect()
}

// === impl UsageReport ===

impl UsageReport {
    fn header(&self) -> Vec<&'static str> {
        let names: &[&str] = if self.month.is_some() { &["TENANT", "KEY", "MODEL"] } else { &["TENANT", "MODEL"] };
        [names, &NUMBER_COLUMNS].concat()
    }

    fn cells(&self, total: &UsageTotal, format_name: fn(&str) -> String) -> Vec<String> {
        let mut cells = vec![format_name(&total.tenant)];
        if self.month.is_some() {
            cells.push(format_name(&total.key));
        }
        cells.push(format_name(&total.model));

        let numbers = [total.scores, total.failed, total.tokens, total.computed_tokens, total.reused_tokens];
        cells.extend(numbers.iter().map(u64::to_string));
        cells
    }

    fn to_table(&self) -> String {
        let header = self.header();
        let numeric: Vec<_> = (header.len() - NUMBER_COLUMNS.len()..header.len()).collect();
        let mut table = table(&header, &numeric);
        for total in &self.usage {
            table.add_row(self.cells(total, |name| if name.is_empty() { "-" } else { name }.to_owned()));
        }
        render_table(&table)
    }

    /// Formats the usage as CSV (RFC 4180).
    fn to_csv(&self) -> String {
        // the month comes last, because programs may count the columns
        let month = self.month.as_ref().map(|month| format!(",{month}")).unwrap_or_default();
        let header = self.header().join(",").to_lowercase() + if month.is_empty() { "" } else { ",month" };
        let rows = self.usage.iter().map(|total| self.cells(total, csv_name).join(",") + &month);
        std::iter::once(header).chain(rows).map(|line| line + "\n").collect()
    }
}

/// Formats a name as a field of CSV that a spreadsheet keeps as text.
fn csv_name(name: &str) -> String {
    let field = if looks_like_value(name) { format!("'{name}") } else { name.to_owned() };
    if field.contains([',', ';', '"', '\t', '\r', '\n']) {
        format!("\"{}\"", field.replace('"', "\"\""))
    } else {
        field
    }
}

/// Returns true if a spreadsheet would turn a name into a formula, a number, a date or a truth value.
fn looks_like_value(name: &str) -> bool {
    let name = name.trim().to_lowercase();
    if name.starts_with(['=', '+', '-', '@']) || name == "true" || name == "false" {
        return true;
    }

    let letters: String = name.chars().filter(|character| character.is_alphabetic()).collect();
    let is_month = letters.len() >= 3 && MONTH_NAMES.split(' ').any(|month| month.starts_with(&letters));
    let is_number = !name.starts_with(char::is_alphabetic) && ["", "e", "t", "am", "pm"].contains(&letters.as_str());
    name.contains(|character: char| character.is_ascii_digit()) && (is_month || is_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_summed_by_tenant_and_model() {
        let usage = |tenant: &str, scores, tokens| Usage {
            tenant: tenant.to_owned(),
            model: "m".to_owned(),
            scores,
            tokens,
            computed_tokens: 1,
            reused_tokens: 3,
            failed: 2,
            ..Usage::default()
        };
        let usage = sum_by_tenant_and_model(vec![usage("b,\"c\"", 1, 10), usage("a", 2, 20), usage("a", 3, 30)]);
        let report = UsageReport { month: None, usage, problems: Vec::new() };

        let expected =
            "tenant,model,scores,failed,tokens,computed,reused\na,m,5,4,50,2,6\n\"b,\"\"c\"\"\",m,1,2,10,1,3\n";
        assert_eq!(report.to_csv(), expected);
        assert_eq!(report.to_table().lines().count(), 3);

        let monthly = UsageReport { month: Some("2026-12".to_owned()), ..report }.to_csv();
        assert!(monthly.contains(",reused,month\na,,m,5,4,50,2,6,2026-12\n"), "{monthly}");
    }

    #[test]
    fn names_stay_text_in_a_spreadsheet() {
        for name in ["=1+1", "+a", "-a", "@a", " =a", "007", "1e5", "2026-12", "sept2", "TRUE", "5%"] {
            assert_eq!(csv_name(name), format!("'{name}"));
        }
        for name in ["", "27b", "run-7", "e5", "may", "owner/model"] {
            assert_eq!(csv_name(name), name);
        }
    }
}
