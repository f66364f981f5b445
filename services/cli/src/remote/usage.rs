//! `assay usage`: sums up the usage of tenants over several gateways, as a table or as comma-separated values.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Result, bail};
use client::{Endpoints, status_text};
use proto::v1::Usage;

use super::args;
use crate::connection;
use crate::screen::{self, render_table, table};

/// Usage by tenant and model.
type UsageTotals = BTreeMap<(String, String), Usage>;

const HEADER: [&str; 7] = ["TENANT", "MODEL", "SCORES", "FAILED", "TOKENS", "COMPUTED", "REUSED"];

/// Runs the command.
pub(crate) fn run(args: &args::Usage) -> Result<ExitCode> {
    let mut endpoints = Endpoints::new(args.gateways.endpoints()?)?;
    let (totals, failures) = connection::runtime()?.block_on(read_usage(&mut endpoints));
    if failures.len() == endpoints.count() {
        bail!("{}", failures.join("; "));
    }
    for error in &failures {
        tracing::warn!("not counted: {error}");
    }

    let text = if args.csv { to_csv(&totals) } else { to_table(&totals) };
    screen::print(&text)?;
    Ok(ExitCode::from(if failures.is_empty() { 0 } else { crate::EXIT_SOME_FAILED }))
}

/// Reads the status of every gateway. Returns the sums, and the errors of gateways that could not be reached.
async fn read_usage(endpoints: &mut Endpoints) -> (UsageTotals, Vec<String>) {
    let mut totals = UsageTotals::new();
    let mut failures = Vec::new();
    for _ in 0..endpoints.count() {
        let response = match endpoints.dial().await {
            Ok(gateway) => gateway.status().await.map_err(|status| (gateway.name, status)),
            Err(failure) => Err(failure),
        };
        match response {
            Ok(response) => response.usage.into_iter().for_each(|usage| add(&mut totals, usage)),
            Err((name, status)) => failures.push(format!("{name}: {}", status_text(&status))),
        }
    }
    (totals, failures)
}

fn add(totals: &mut UsageTotals, usage: Usage) {
    let total = totals.entry((usage.tenant.clone(), usage.model.clone())).or_default();
    total.scores += usage.scores;
    total.failed += usage.failed;
    total.tokens += usage.tokens;
    total.computed_tokens += usage.computed_tokens;
    total.reused_tokens += usage.reused_tokens;
}

fn rows(totals: &UsageTotals) -> impl Iterator<Item = [String; 7]> {
    totals.iter().map(|((tenant, model), Usage { scores, failed, tokens, computed_tokens, reused_tokens, .. })| {
        let numbers = [scores, failed, tokens, computed_tokens, reused_tokens].map(u64::to_string);
        let [scores, failed, tokens, computed, reused] = numbers;
        [tenant.clone(), model.clone(), scores, failed, tokens, computed, reused]
    })
}

fn to_table(totals: &UsageTotals) -> String {
    let mut table = table(&HEADER, &[2, 3, 4, 5, 6]);
    for row in rows(totals) {
        table.add_row(row);
    }
    render_table(&table)
}

/// Formats the usage as CSV (RFC 4180).
fn to_csv(totals: &UsageTotals) -> String {
    let quote = |field: &String| {
        if field.contains([',', '"', '\n']) { format!("\"{}\"", field.replace('"', "\"\"")) } else { field.clone() }
    };
    let line = |row: [String; 7]| row.iter().map(quote).collect::<Vec<_>>().join(",") + "\n";

    let header = HEADER.map(str::to_lowercase);
    std::iter::once(header).chain(rows(totals)).map(line).collect()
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
        let mut totals = UsageTotals::new();
        for usage in [usage("b,\"c\"", 1, 10), usage("a", 2, 20), usage("a", 3, 30)] {
            add(&mut totals, usage);
        }

        let expected =
            "tenant,model,scores,failed,tokens,computed,reused\na,m,5,4,50,2,6\n\"b,\"\"c\"\"\",m,1,2,10,1,3\n";
        assert_eq!(to_csv(&totals), expected);
        assert_eq!(to_table(&totals).lines().count(), 3);
    }
}
