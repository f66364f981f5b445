//! Lists the warnings of gateways, about themselves and about runs. None of them changes the exit status.
//!
//! A check on the machine of a service may have no API key. So the warnings about replicas also come from etcd.

use std::collections::{BTreeMap, BTreeSet};

use client::{Endpoint, Endpoints, status_text};
use proto::v1::{GetStatusResponse, KnownAnswerVerdict, ReplicaStatus, Usage, Warning, WarningKind};

use super::deployment::Deployment;
use super::finding::Finding;
use super::service::CheckedService;
use crate::screen::visible;

/// Returns the findings. `statuses` are those of the gateways of `--endpoint`.
pub(super) async fn inspect(deployment: &Deployment, statuses: &[GetStatusResponse]) -> Vec<Finding> {
    let mut statuses = statuses.to_vec();
    let mut findings = Vec::new();
    if deployment.gateways.is_empty()
        && let Some(endpoint) = deployment.own_gateway()
    {
        match read_status(endpoint).await {
            Ok(status) => {
                findings.extend(judge_renamed_models(deployment, &status));
                statuses.push(status);
            }
            Err(reason) => findings.push(Finding::ok(format!(
                "keys, budgets and runs are not checked, which needs --endpoint or a running gateway: {reason}"
            ))),
        }
    }

    findings.extend(count_checked_gateways(&statuses));
    findings.extend(judge_vanished_gateways(&statuses));

    let registered = deployment.replicas().await;
    let replicas = statuses.iter().flat_map(|status| &status.replicas);
    findings.extend(judge_passed_answers(replicas.chain(registered.iter().flat_map(|entries| &entries.answers))));
    findings.extend(judge_warnings(&statuses, registered.map_or(&[], |entries| &entries.warnings)));
    findings
}

async fn read_status(endpoint: Endpoint) -> Result<GetStatusResponse, String> {
    let mut endpoints = Endpoints::new(vec![endpoint]).map_err(|error| error.to_string())?;
    let gateway = endpoints.dial().await.map_err(|(_, status)| status_text(&status))?;
    gateway.status().await.map_err(|status| status_text(&status))
}

/// Says how many of a cluster's gateways these statuses are from. The address of a load balancer reaches only one.
fn count_checked_gateways(statuses: &[GetStatusResponse]) -> Option<Finding> {
    // a single gateway names no others
    let lists = Vec::from_iter(statuses.iter().map(|status| &status.other_gateways).filter(|names| !names.is_empty()));
    let mut unchecked = (*lists.first()?).clone();
    let total = unchecked.len() + 1;
    unchecked.retain(|name| lists.iter().all(|others| others.contains(name)));

    let mut text = format!("{} of {total} gateways checked", total - unchecked.len());
    if !unchecked.is_empty() {
        text += &format!("; to compare the others, add their URLs to --endpoint: {}", visible(&unchecked.join(", ")));
    }
    Some(Finding::ok(text))
}

fn judge_vanished_gateways(statuses: &[GetStatusResponse]) -> Vec<Finding> {
    let names = BTreeSet::from_iter(statuses.iter().flat_map(|status| &status.vanished_gateways));
    let hint = "unless it was replaced, restart it (docs/runbook.md#a-gateway-has-vanished)";
    let judge = |name: &String| Finding::warning(format!("{} has vanished without shutting down", visible(name)), hint);
    names.into_iter().map(judge).collect()
}

/// Returns a warning for each model that the settings name, and the running gateway does not.
fn judge_renamed_models(deployment: &Deployment, status: &GetStatusResponse) -> Vec<Finding> {
    let Some(CheckedService::Gateway(settings, _)) = deployment.service() else { return Vec::new() };
    let named = settings.models_with_replicas().map(|model| model.settings.name());
    let hint =
        "undo the edit, or restart the gateways and the shards together (docs/guide/weights.md#keep-a-promotion)";

    let unknown = named.filter(|name| status.models.iter().all(|model| model.name != *name));
    unknown
        .map(|name| {
            Finding::warning(format!("the running gateway has no model {name}, which its settings name now"), hint)
        })
        .collect()
}

/// Returns a finding for the replicas of each model that reproduce their known answers, or have none. The others have a
/// warning.
fn judge_passed_answers<'a>(replicas: impl Iterator<Item = &'a ReplicaStatus>) -> Vec<Finding> {
    let mut passed = BTreeMap::<_, BTreeMap<&str, f32>>::new();
    let mut has_answers = BTreeMap::<&str, bool>::new();
    for replica in replicas {
        *has_answers.entry(&replica.model).or_default() |= replica.known_answers.is_some();
        if let Some(result) = &replica.known_answers
            && result.verdict() == KnownAnswerVerdict::Passed
        {
            passed.entry((&replica.model, &result.origin)).or_default().insert(&replica.name, result.error);
        }
    }

    let mut findings = Vec::new();
    for ((model, origin), errors) in passed {
        let count = errors.len();
        let error = errors.into_values().fold(0.0, f32::max);
        findings.push(Finding::ok(format!(
            "{model}: replicas that give the known answers of {origin}: {count}, with an error of at most {error:.3}"
        )));
    }
    for (model, _) in has_answers.into_iter().filter(|(_, has_answers)| !has_answers) {
        findings.push(Finding::ok(format!("{model}: no replica reports known answers, so its scores are not proven")));
    }
    findings
}

/// Returns a finding for each warning, once for all gateways and etcd.
fn judge_warnings(statuses: &[GetStatusResponse], of_registry: &[Warning]) -> Vec<Finding> {
    let mut warnings = of_registry.to_vec();
    warnings.extend(statuses.iter().flat_map(|status| &status.warning_details).cloned());
    let mut seen = BTreeSet::new();
    warnings.retain(|warning| seen.insert((warning.kind, warning.subject.clone())));

    let mut findings = Vec::from_iter(warnings.iter().map(|warning| Finding::warning(&warning.message, hint(warning))));
    // each gateway knows the runs of all
    findings.extend(statuses.iter().take(1).flat_map(GetStatusResponse::runs).flat_map(judge_run));
    findings
}

fn judge_run(usage: &Usage) -> impl Iterator<Item = Finding> {
    let warnings = usage.run.iter().flat_map(|run| &run.warning_details);
    warnings.map(|warning| {
        Finding::warning(visible(&format!("{}: {}", usage.describe_owner(), warning.message)), hint(warning))
    })
}

fn hint(warning: &Warning) -> &'static str {
    match warning.kind() {
        WarningKind::StaleCalibration => "docs/guide/parts.md#calibrate",
        WarningKind::Divergence => "read the responses (docs/runbook.md#assayrewardmaybehacked)",
        WarningKind::FallingCheck => "find out if the data has changed (docs/runbook.md#assaycheckfalls)",
        WarningKind::SkippingCheck | WarningKind::OutsideRange | WarningKind::BelowFallback => {
            "`assay status` shows the run (docs/guide/watch.md)"
        }
        WarningKind::MissedAnswers => "docs/runbook.md#assaymodelmissesitscard",
        WarningKind::DoubtfulAnswers => "docs/runbook.md#assayknownanswersaredoubtful",
        WarningKind::IgnoredWeights => "docs/runbook.md#assayweightsareignored",
        WarningKind::InvalidKeys => "docs/runbook.md#assaykeysareinvalid",
        WarningKind::StoppedKey => "docs/runbook.md#assaypinnedkeyisstopped",
        WarningKind::LowBudget => "docs/runbook.md#assaybudgetrunsout",
        WarningKind::DifferentClocks => "docs/runbook.md#assayclocksdiffer",
        WarningKind::FullEntry => "docs/runbook.md#assaylimitsentryisfull",
        WarningKind::RefusedRollouts => "docs/runbook.md#assayrefusesrollouts",
        WarningKind::TooManyRuns => "docs/reference/runs.md#names-of-runs",
        WarningKind::Unspecified => "docs/runbook.md",
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::RunStatus;

    use super::*;

    #[test]
    fn the_alarm_of_a_run_is_a_finding() {
        let warning = Warning::new(WarningKind::Divergence, "mix", "right", "may be hacked".to_owned());
        let run = RunStatus { warning_details: vec![warning], ..RunStatus::default() };
        let findings: Vec<_> =
            judge_run(&Usage { tenant: "lab".to_owned(), run: Some(run), ..Usage::default() }).collect();
        assert!(findings.len() == 1 && findings[0].hint.contains("#assayrewardmaybehacked"), "{findings:?}");
    }

    #[test]
    fn a_warning_of_several_gateways_is_named_once() {
        let warning = Warning { message: "key low has only 10 of 100".to_owned(), ..Warning::default() };
        let status = GetStatusResponse { warning_details: vec![warning], ..GetStatusResponse::default() };
        assert_eq!(judge_warnings(&[status.clone(), status], &[]).len(), 1);
    }
}
