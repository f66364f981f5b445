//! `assay usage`: sums up the usage of tenants over several gateways, as a table or as comma-separated values.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Result, bail};
use client::{Endpoints, status_text};
use proto::v1::Usage;

use super::args;
use crate::connection;
use crate::screen::{self, shown, table};

/// Usage by tenant and model.
type Sums = BTreeMap<(String, String), Usage>;

const HEADER: [&str; 6] = ["TENANT", "MODEL", "SCORES", "FAILED", "TOKENS", "COMPUTED"];

/// Runs the command.
pub(crate) fn run(args: &args::Usage) -> Result<ExitCode> {
    let mut endpoints = Endpoints::new(args.gateways.endpoints()?)?;
    let (sums, failed) = connection::runtime()?.block_on(read(&mut endpoints));
    if failed.len() == endpoints.count() {
        bail!("{}", failed.join("; "));
    }
    failed.iter().for_each(|why| tracing::warn!("not counted: {why}"));
    let text = if args.csv { as_csv(&sums) } else { as_table(&sums) };
    screen::print(&text)?;
    Ok(ExitCode::from(if failed.is_empty() { 0 } else { crate::SOME_FAILED }))
}

/// Reads the status of every gateway. Returns the sums, and the errors of gateways that could not be reached.
async fn read(endpoints: &mut Endpoints) -> (Sums, Vec<String>) {
    let (mut sums, mut failed) = (Sums::new(), Vec::new());
    for _ in 0..endpoints.count() {
        let asked = match endpoints.dial().await {
            Ok(gateway) => gateway.status().await.map_err(|status| (gateway.name, status)),
            Err(failed) => Err(failed),
        };
        match asked {
            Ok(said) => said.usage.into_iter().for_each(|usage| add(&mut sums, usage)),
            Err((name, status)) => failed.push(format!("{name}: {}", status_text(&status))),
        }
    }
    (sums, failed)
}

fn add(sums: &mut Sums, usage: Usage) {
    let sum = sums.entry((usage.tenant.clone(), usage.model.clone())).or_default();
    sum.scores += usage.scores;
    sum.failed += usage.failed;
    sum.tokens += usage.tokens;
    sum.computed_tokens += usage.computed_tokens;
}

fn rows(sums: &Sums) -> impl Iterator<Item = [String; 6]> {
    sums.iter().map(|((tenant, model), Usage { scores, failed, tokens, computed_tokens, .. })| {
        let numbers = [scores, failed, tokens, computed_tokens].map(u64::to_string);
        let [scores, failed, tokens, computed] = numbers;
        [tenant.clone(), model.clone(), scores, failed, tokens, computed]
    })
}

fn as_table(sums: &Sums) -> String {
    let mut table = table(&HEADER, &[2, 3, 4, 5]);
    for row in rows(sums) {
        table.add_row(row);
    }
    shown(&table)
}

/// Formats the usage as CSV (RFC 4180).
fn as_csv(sums: &Sums) -> String {
    let quoted = |field: &String| match field.contains([',', '"', '\n']) {
        true => format!("\"{}\"", field.replace('"', "\"\"")),
        false => field.clone(),
    };
    let line = |row: [String; 6]| row.iter().map(quoted).collect::<Vec<_>>().join(",") + "\n";
    let header = HEADER.map(str::to_lowercase);
    std::iter::once(header).chain(rows(sums)).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_summed_by_tenant_and_model() {
        let usage = |tenant: &str, scores, tokens| {
            let (tenant, model) = (tenant.to_owned(), "m".to_owned());
            Usage { tenant, model, scores, tokens, computed_tokens: 1, failed: 2, ..Usage::default() }
        };
        let mut sums = Sums::new();
        [usage("b,\"c\"", 1, 10), usage("a", 2, 20), usage("a", 3, 30)].into_iter().for_each(|it| add(&mut sums, it));
        let expected = "tenant,model,scores,failed,tokens,computed\na,m,5,4,50,2\n\"b,\"\"c\"\"\",m,1,2,10,1\n";
        assert_eq!(as_csv(&sums), expected);
        assert_eq!(as_table(&sums).lines().count(), 3);
    }
}
