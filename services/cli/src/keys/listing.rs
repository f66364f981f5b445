//! `assay keys list`: the keys, and the state of the budgets.

use anyhow::{Result, ensure};
use client::Endpoints;
use comfy_table::Table;
use gateway::tenants::{KeyFile, KeyPolicy};
use proto::v1::BudgetStatus;
use serde::Serialize;

use super::args::ListArgs;
use crate::args::EndpointArgs;
use crate::budgets::{ALL_KEYS, budgets_table};
use crate::connection::{ask_any, runtime};
use crate::screen::{render_table, table};

/// The output of the command.
#[derive(Serialize)]
pub(super) struct KeyListing {
    #[serde(flatten)]
    pub(super) file: KeyFile,
    pub(super) budgets: Vec<BudgetStatus>,
}

impl KeyListing {
    /// Lists the keys of a file. Only gateways know what they have spent.
    pub(super) fn of_file(file: KeyFile, args: &ListArgs) -> Self {
        let mut budgets = Vec::new();
        if !file.tenants.is_empty() || file.keys.values().any(|key| key.budget.is_some()) {
            match ask_for_budgets(args) {
                Ok(reported) => budgets = reported,
                Err(error) => tracing::warn!("cannot show what is spent of the budgets: {error:#}"),
            }
        }
        Self { file, budgets }
    }

    pub(super) fn render(mut self, json: bool) -> Result<String> {
        self.file.take_earlier_secrets();
        if json {
            return Ok(serde_json::to_string_pretty(&self)? + "\n");
        }

        let keys = render_table(&keys_table(&self.file));
        match budgets_table(&self.budgets) {
            Some(budgets) => Ok(format!("{keys}\n{}", render_table(&budgets))),
            None => Ok(keys),
        }
    }
}

fn ask_for_budgets(args: &ListArgs) -> Result<Vec<BudgetStatus>> {
    ensure!(!args.endpoint.is_empty(), "name a gateway with --endpoint");
    let gateways = EndpointArgs { endpoint: args.endpoint.clone(), key: args.key.clone(), tls: args.tls.clone() };
    let mut endpoints = Endpoints::new(gateways.endpoints()?)?;
    Ok(runtime()?.block_on(ask_any(&mut endpoints, async |gateway| gateway.status().await))?.budgets)
}

fn keys_table(file: &KeyFile) -> Table {
    let mut table = table(&["KEY", "TENANT", "SHARE", "LIMITS", "MODELS", "PINNED TO", "EXPIRES", "PERMISSIONS"], &[2]);
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());

    for (id, key) in &file.keys {
        let models = key.models.as_ref().map(|models| models.iter().cloned().collect::<Vec<_>>().join(","));
        let generation = key.generation.map(|generation| format!("generation {generation}"));
        let reward = key.reward_digest.as_ref().map(|digest| format!("reward {}", digest.as_str()));
        let pins: Vec<_> =
            generation.into_iter().chain(key.fingerprint.as_ref().map(ToString::to_string)).chain(reward).collect();
        table.add_row([
            id.to_string(),
            key.tenant.to_string(),
            or_dash(key.share.map(|share| share.to_string())),
            or_dash(describe_limits(key)),
            models.unwrap_or_else(|| "all".to_owned()),
            or_dash((!pins.is_empty()).then(|| pins.join(", "))),
            or_dash(key.expires.map(|end| end.to_string())),
            describe_permissions(key).to_owned(),
        ]);
    }
    for (name, tenant) in &file.tenants {
        table.add_row([ALL_KEYS, name.as_str(), "-", &tenant.budget.to_string(), "-", "-", "-", "-"]);
    }
    table
}

/// Formats the limits of a key, if it has any.
fn describe_limits(key: &KeyPolicy) -> Option<String> {
    let describe_limits = [
        key.conversations_per_second.map(|limit| format!("{limit} conversations/s")),
        key.tokens_per_minute.map(|limit| format!("{limit} tokens/min")),
        key.tokens_in_flight.map(|limit| format!("{limit} tokens in flight")),
        key.budget.map(|budget| format!("{budget}")),
    ];
    let describe_limits: Vec<_> = describe_limits.into_iter().flatten().collect();
    (!describe_limits.is_empty()).then(|| describe_limits.join(", "))
}

fn describe_permissions(key: &KeyPolicy) -> &'static str {
    match (key.sees_all, key.manages_models) {
        (true, true) => "sees-all, manages-models",
        (true, false) => "sees-all",
        (false, true) => "manages-models",
        (false, false) => "-",
    }
}
