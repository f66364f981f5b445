//! The status of a gateway as text tables.

use std::fmt::Write as _;

use comfy_table::Table;
use proto::v1::{GetStatusResponse, ReplicaKind, ReplicaStatus, WaitReason};

use super::scores::describe_run;
use crate::budgets::budgets_table;
use crate::screen::{render_table, short_fingerprint, table, visible};

/// Formats all tables.
pub(super) fn render(status: &GetStatusResponse) -> String {
    let mut text = warnings(status) + &format!("gateway {}\n", status.gateway);
    let tables = [
        models_table(status),
        replicas_table(status),
        gateways_table(status),
        rewards_table(status),
        waiting_table(status),
        reasons_table(status),
        budgets_table(&status.budgets),
        tokens_table(status),
    ];
    for table in tables.into_iter().flatten() {
        let _ = write!(text, "\n{}", render_table(&table));
    }
    for run in status.runs().filter_map(describe_run) {
        let _ = write!(text, "\n{run}");
    }
    text
}

/// Formats only the warnings and the runs.
pub(super) fn render_runs(status: &GetStatusResponse) -> String {
    warnings(status) + &Vec::from_iter(status.runs().filter_map(describe_run)).join("\n")
}

/// Returns a paragraph for each warning, first for those of runs that may be hacked.
fn warnings(status: &GetStatusResponse) -> String {
    let mut runs =
        Vec::from_iter(status.runs().filter_map(|usage| Some((usage.describe_owner(), usage.run.as_ref()?))));
    runs.sort_by_key(|(_, run)| run.checks.iter().all(|check| check.divergence.is_none()));

    let mut text = String::new();
    for (owner, run) in runs {
        for warning in &run.warnings {
            let _ = writeln!(text, "WARNING for {}: {}\n", visible(&owner), visible(warning));
        }
    }
    for warning in &status.warnings {
        let _ = writeln!(text, "WARNING: {}\n", visible(warning));
    }
    text
}

fn models_table(status: &GetStatusResponse) -> Option<Table> {
    let header = [
        "MODEL", "GENERATION", "FINGERPRINT", "READY", "STANDBY", "OPEN", "WAITING", "SENT", "TOKENS/S", "RETRIED",
        "DTYPE",
    ];
    let mut table = table(&header, &[1, 3, 4, 5, 6, 7, 8, 9]);
    for model in &status.models {
        table.add_row([
            model.name.clone(),
            model.generation.to_string(),
            short_fingerprint(&model.fingerprint).to_owned(),
            model.replicas_ready.to_string(),
            model.replicas_standby.to_string(),
            model.conversations.to_string(),
            model.waiting_tokens.to_string(),
            model.sent_tokens.to_string(),
            format!("{:.0}", model.tokens_per_second),
            model.retried.to_string(),
            model.dtype.clone(),
        ]);
    }
    (!status.models.is_empty()).then_some(table)
}

fn replicas_table(status: &GetStatusResponse) -> Option<Table> {
    let mut table = table(&["REPLICA", "MODEL", "STATE", "EPOCH", "RANKS", "ADDRESS", "TOKENS/S", "REASON"], &[3, 6]);
    for replica in &status.replicas {
        table.add_row([
            replica.name.clone(),
            replica.model.clone(),
            replica.state().word(),
            replica.epoch.to_string(),
            ranks(replica),
            replica.address.clone(),
            if replica.tokens_per_second == 0 { String::new() } else { replica.tokens_per_second.to_string() },
            remarks(replica),
        ]);
    }
    (!status.replicas.is_empty()).then_some(table)
}

fn gateways_table(status: &GetStatusResponse) -> Option<Table> {
    let mut table = table(&["OTHER GATEWAYS", "STATE"], &[]);
    table.add_rows(status.other_gateways.iter().map(|name| [name, "registered"]));
    table.add_rows(status.vanished_gateways.iter().map(|name| [name, "vanished without shutting down"]));
    (table.row_count() > 0).then_some(table)
}

fn rewards_table(status: &GetStatusResponse) -> Option<Table> {
    let mut table = table(&["REWARD", "DIGEST", "MODELS"], &[]);
    for reward in &status.rewards {
        table.add_row([&reward.name, &reward.digest, &reward.models.join(", ")]);
    }
    (!status.rewards.is_empty()).then_some(table)
}

fn waiting_table(status: &GetStatusResponse) -> Option<Table> {
    let mut table = table(&["MODEL", "TENANT", "WAITING", "OLDEST"], &[2, 3]);
    for model in &status.models {
        for waiting in &model.waiting {
            let oldest = format!("{:.1} s", waiting.oldest_seconds);
            table.add_row([model.name.clone(), waiting.tenant.clone(), waiting.tokens.to_string(), oldest]);
        }
    }
    (table.row_count() > 0).then_some(table)
}

/// Lists the reasons why calls wait. Sleep has a line of its own.
fn reasons_table(status: &GetStatusResponse) -> Option<Table> {
    let mut table = table(&["MODEL", "TENANT", "CALLS WAIT BECAUSE"], &[]);
    for wait in status.waits.iter().filter(|wait| wait.reason() != WaitReason::Asleep) {
        table
            .add_row([&wait.model, &wait.tenant, &wait.message].map(|text| if text.is_empty() { "all" } else { text }));
    }
    (table.row_count() > 0).then_some(table)
}

/// Says what is wrong with a replica; empty if nothing is.
fn remarks(replica: &ReplicaStatus) -> String {
    let mut remarks = vec![replica.reason.clone()];
    if let Some(result) = &replica.known_answers {
        let verdict = result.verdict().word();
        remarks.push(format!("error on known answers: {:.3} ({}: {verdict})", result.error, result.origin));
    }
    remarks.extend(replica.slowdown.map(|factor| format!("{factor} times slower than others")));
    remarks.extend(replica.duplicates.iter().map(|address| format!("{address} has the same name")));
    remarks.retain(|remark| !remark.is_empty());
    remarks.join("; ")
}

/// Lists the tenants of which the prefix cache has saved tokens.
fn tokens_table(status: &GetStatusResponse) -> Option<Table> {
    let mut table = table(&["MODEL", "TENANT", "TOKENS", "COMPUTED", "REUSED"], &[2, 3, 4]);
    for usage in status.usage.iter().filter(|usage| usage.reused_tokens > 0) {
        let counts = [usage.tokens, usage.computed_tokens, usage.reused_tokens].map(|tokens| tokens.to_string());
        table.add_row([usage.model.clone(), usage.tenant.clone()].into_iter().chain(counts));
    }
    (table.row_count() > 0).then_some(table)
}

/// Formats the number of present ranks and their progress, once if all have the same.
fn ranks(replica: &ReplicaStatus) -> String {
    let ReplicaStatus { ranks, world_size, .. } = replica;
    let count = format!("{}/{world_size}", ranks.len());
    match ranks.as_slice() {
        [] if replica.kind() != ReplicaKind::Shards => "-".to_owned(),
        [] => count,
        [first, rest @ ..] if rest.iter().all(|rank| rank.progress == first.progress) => {
            format!("{count} {}", first.progress().word())
        }
        ranks => {
            let progress = ranks.iter().map(|rank| format!("{} {}", rank.rank, rank.progress().word()));
            format!("{count} ({})", progress.collect::<Vec<_>>().join(", "))
        }
    }
}

#[cfg(test)]
mod tests;
