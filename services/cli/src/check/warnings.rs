//! Lists the warnings that gateways report, about themselves and about runs. None of them changes the exit status.

use std::collections::BTreeSet;

use proto::v1::{BudgetStatus, GetStatusResponse, Usage, Warning, WarningKind};

use super::finding::Finding;
use crate::screen::visible;

/// Returns a finding for each warning, once for all gateways.
pub(super) fn judge_warnings(statuses: &[GetStatusResponse]) -> Vec<Finding> {
    let mut seen = BTreeSet::new();
    let mut findings = Vec::new();
    for status in statuses {
        // an older gateway reports its budgets without their warnings
        let of_budgets = status.budgets.iter().filter_map(BudgetStatus::warning);
        for warning in status.warning_details.iter().cloned().chain(of_budgets) {
            if seen.insert((warning.kind, warning.subject.clone())) {
                findings.push(Finding::warning(&warning.message, hint(&warning)));
            }
        }
    }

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
    fn a_budget_is_named_once_by_old_and_new_gateways() {
        let budget = |key: &str, remaining| BudgetStatus {
            key: key.to_owned(),
            tokens: 100,
            remaining,
            ..BudgetStatus::default()
        };
        let old = GetStatusResponse {
            budgets: vec![budget("low", 10), budget("enough", 11)],
            ..GetStatusResponse::default()
        };
        let new = GetStatusResponse { warning_details: Vec::from_iter(old.budgets[0].warning()), ..old.clone() };

        for statuses in [vec![old.clone()], vec![new.clone(), new, old]] {
            let findings = judge_warnings(&statuses);
            assert!(findings.len() == 1 && findings[0].text.contains("key low has only 10 of 100"), "{findings:?}");
        }
    }
}
