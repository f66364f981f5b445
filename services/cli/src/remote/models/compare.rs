//! `assay models compare`: compares a loaded version with the served one on live traffic, and shows the comparison while
//! it runs.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};

use anyhow::{Result, bail};
use proto::v1::{CompareVersionsRequest, ComparedConversation, VersionComparison};

use super::args::ComparisonLimits;
use super::client::ModelClient;
use super::effects::note;
use crate::screen::{self, render_table, table};

/// Compares until the limits are reached or Ctrl-C is pressed. Returns the final text.
pub(super) async fn run(
    client: &ModelClient,
    generation: u64,
    limits: &ComparisonLimits,
    json: bool,
) -> Result<String> {
    let request = CompareVersionsRequest {
        model: client.model.clone(),
        generation,
        share: limits.share,
        conversations: limits.conversations.get(),
        seconds: limits.duration.as_secs_f64(),
    };
    let started = client.gateway().compare_versions(request).await;
    let mut comparisons = started.map_err(|status| client.error(&status))?;

    note("comparing the model's own scores of live requests, before any reward combines them");

    let redraws = !json && io::stdout().is_terminal();
    let mut last = VersionComparison::default();
    loop {
        let next = tokio::select! {
            next = comparisons.message() => next.map_err(|status| client.error(&status))?,
            _ = tokio::signal::ctrl_c() => None,
        };
        let Some(comparison) = next.and_then(|response| response.comparison) else { break };
        last = comparison;
        if redraws {
            screen::redraw(&format_comparison(&last))?;
        }
    }

    if !last.problem.is_empty() && last.conversations == 0 {
        bail!("{}", last.problem);
    }
    if last.conversations == 0 {
        tracing::warn!(
            "nothing was compared: no new scores were computed meanwhile; --input compares the rows of a file"
        );
    }
    if json {
        return Ok(serde_json::to_string_pretty(&last)? + "\n");
    }
    if redraws {
        screen::redraw("")?;
    }
    Ok(format_comparison(&last))
}

/// Formats the figures of a comparison.
pub(super) fn format_differences(comparison: &VersionComparison) -> String {
    let VersionComparison { generation, served, conversations, skipped, failed, .. } = *comparison;
    let reference = if served == 0 { "the expected scores".to_owned() } else { format!("generation {served}") };
    let mut text = format!("generation {generation}, compared with {reference}\n\n");

    let mut rows = table(&["", ""], &[]);
    let VersionComparison { dtype, served_dtype, .. } = comparison;
    if !dtype.is_empty() {
        let is_same = served_dtype.is_empty() || served_dtype == dtype;
        rows.add_row([
            "dtype",
            &if is_same { dtype.clone() } else { format!("{dtype}, compared with {served_dtype}") },
        ]);
    }

    let VersionComparison { mean, deviation, greatest, pairs, agreement, .. } = *comparison;
    let omissions = match (skipped, failed) {
        (0, 0) => String::new(),
        (0, _) => format!(" ({failed} without a score)"),
        _ => format!(" ({skipped} skipped while the gateway was busy, {failed} without a score)"),
    };
    rows.add_row(["conversations", &format!("{conversations}{omissions}")]);
    if conversations > 0 {
        rows.add_row(["mean difference", &format!("{mean:+.4}")]);
        rows.add_row(["standard deviation", &format!("{deviation:.4}")]);
        rows.add_row(["greatest difference", &format!("{greatest:.4}")]);
    }
    if pairs > 0 {
        let noun = if pairs == 1 { "pair" } else { "pairs" };
        let kind = if comparison.groups == Some(0) { " of single conversations" } else { "" };
        rows.add_row(["same order", &format!("{:.1} % of {pairs} {noun}{kind}", 100.0 * agreement)]);
    }

    let VersionComparison { groups, advantages, flipped_advantages, group_spread, group_error, .. } = *comparison;
    match groups {
        Some(0) if conversations > 0 => {
            rows.add_row(["groups", "none: no prompt has several responses"]);
        }
        Some(groups @ 1..) => {
            rows.add_row(["groups", &format!("{groups}, with a spread of {group_spread:.4}")]);
            if group_spread > 0.0 {
                rows.add_row([
                    "error within groups",
                    &format!("{:.1} % of the spread", 100.0 * group_error / group_spread),
                ]);
            }
            rows.add_row(["advantages flipped", &format!("{flipped_advantages} of {advantages}")]);
        }
        _ => {}
    }
    text.push_str(render_table(&rows).trim_start());
    text
}

/// Formats a comparison for people.
pub(super) fn format_comparison(comparison: &VersionComparison) -> String {
    let mut text = format_differences(comparison);
    if !comparison.worst.is_empty() {
        let mut rows = table(&["ORDER CHANGED", "TOKENS", "BEFORE", "NOW"], &[1, 2, 3]);
        for pair in &comparison.worst {
            for conversation in pair.higher.iter().chain(&pair.lower) {
                rows.add_row([
                    format_position(conversation),
                    conversation.tokens.to_string(),
                    format_score(conversation.served),
                    format_score(conversation.compared),
                ]);
            }
        }
        let _ = write!(text, "\n{}", render_table(&rows));
    }

    if !comparison.problem.is_empty() {
        let _ = writeln!(text, "\nended early: {}", comparison.problem);
    }
    text
}

fn format_score(score: f32) -> String {
    format!("{score:.4}")
}

/// Formats the request of a conversation, and its position there.
fn format_position(conversation: &ComparedConversation) -> String {
    format!("{} items[{}].results[{}]", conversation.request, conversation.item, conversation.conversation)
}
