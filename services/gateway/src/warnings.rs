//! The warnings of a gateway that are about no single run. `assay status`, `assay check`, the page, the log and the alerts
//! all take them from here.
//!
//! Each follows from the present state, so it ends with its cause. Only that of refused rollouts stays for a
//! while. Every key may read the messages, so they name no path.

use std::collections::BTreeMap;
use std::sync::Arc;

use discovery::{Event, Member};
use generations::{ModelRecord, WeightsContent, find_ignored};
use proto::v1::{BudgetStatus, KnownAnswerResult, KnownAnswerVerdict, ReplicaStatus, Warning, WarningKind};
use runtime::metrics::GaugeSet;

use crate::replicas::RegistryFacts;
use crate::scoring::{NamedReward, StoppedKey, stopped_keys};
use crate::tenants::Accounts;
use crate::{clocks, metrics};

/// The state of a gateway, as far as it can cause a warning.
pub(crate) struct WarningSources<'a> {
    pub(crate) rewards: &'a [Arc<NamedReward>],
    pub(crate) replicas: &'a [ReplicaStatus],
    pub(crate) accounts: &'a Accounts,
    pub(crate) facts: &'a RegistryFacts,
    /// The minutes of the other gateways' clocks, by their name.
    pub(crate) clocks: &'a BTreeMap<String, u64>,
}

/// Exports the warnings as metrics, and logs each when it begins.
pub(crate) struct WarningReporter {
    gauges: GaugeSet,
    reported: Vec<Warning>,
}

/// Maximum number of replicas that a message names.
const MAX_NAMED_REPLICAS: usize = 4;

// === impl WarningSources ===

impl WarningSources<'_> {
    /// Returns the warnings, without those about the keys and the budgets of tenants that are not visible.
    pub(crate) fn warnings(&self, is_visible: impl Fn(&str) -> bool) -> Vec<Warning> {
        let mut warnings = warn_of_weights(self.replicas, self.facts);
        warnings.extend(self.rewards.iter().flat_map(|reward| reward.stale_calibrations()));
        warnings.extend(self.rewards.iter().flat_map(|reward| reward.refused_rollouts.warnings(&is_visible)));
        if self.accounts.has_invalid_keys() {
            warnings.push(warn_of_invalid_keys());
        }
        let stopped = stopped_keys(self.accounts, self.rewards);
        warnings.extend(stopped.iter().filter(|stop| is_visible(stop.key.tenant.as_str())).map(warn_of_stopped_key));
        warnings.extend(self.accounts.full_entries(&is_visible).into_iter().map(warn_of_full_entry));
        warnings.extend(self.accounts.budgets(is_visible).iter().filter_map(BudgetStatus::warning));
        warnings.extend(clocks::warnings(self.clocks));
        warnings
    }
}

/// Returns the warnings that follow from these entries of the registry alone, for a command that reads it itself.
pub fn registry_warnings(replicas: &[ReplicaStatus], members: Vec<Member>) -> Vec<Warning> {
    let facts = RegistryFacts::default();
    facts.apply(&Event::Reset(members));
    warn_of_weights(replicas, &facts)
}

fn warn_of_weights(replicas: &[ReplicaStatus], facts: &RegistryFacts) -> Vec<Warning> {
    // a repair leaves the faulty generation loaded, for a rollback
    let mut warnings = warn_of_known_answers(replicas.iter().filter(|replica| !facts.is_set_aside(&replica.name)));
    warnings.extend(facts.model_records().iter().filter_map(|record| warn_of_ignored_weights(record, facts)));
    warnings
}

fn warn_of_ignored_weights(record: &ModelRecord, facts: &RegistryFacts) -> Option<Warning> {
    let model = record.model.as_ref()?;
    let configured = facts.configured_weights(model);
    let WeightsContent { generation, settings, .. } = find_ignored(record, &configured)?;

    let mut remedy = if record.unloaded.contains(generation) {
        format!("run `assay models load FOLDER --replace --model {model}` with their folder")
    } else {
        format!("run `assay models promote {generation} --model {model}`")
    };
    if configured.iter().any(|other| other.settings != *settings) {
        remedy = format!("restart the other shards too, and then {remedy}");
    }
    let message = format!(
        "the reward file or the settings of {model} name new weights, but the promoted generation {} is served instead: \
         undo the edit, or {remedy}",
        record.promoted?
    );
    Some(Warning::about(WarningKind::IgnoredWeights, model.clone(), message))
}

/// Returns one warning for all replicas of a model that have the same verdict, unless they have passed.
fn warn_of_known_answers<'a>(replicas: impl Iterator<Item = &'a ReplicaStatus>) -> Vec<Warning> {
    let mut by_verdict = BTreeMap::<_, Vec<(&str, &KnownAnswerResult)>>::new();
    for replica in replicas {
        if let Some(result) = &replica.known_answers {
            by_verdict.entry((&replica.model, result.verdict())).or_default().push((&replica.name, result));
        }
    }

    let mut warnings = Vec::new();
    for ((model, verdict), mut results) in by_verdict {
        let (kind, advice) = match verdict {
            KnownAnswerVerdict::Missed => (
                WarningKind::MissedAnswers,
                "so do not trust its rewards: compare it with scores in f32 on a CPU, and if its weights are meant to \
                 differ, pass scores of your own as known answers",
            ),
            KnownAnswerVerdict::Doubtful => (
                WarningKind::DoubtfulAnswers,
                "which is more than the usual rounding: compute the answers again in f32 on a CPU, and if the warning \
                 stays, do not trust its rewards",
            ),
            KnownAnswerVerdict::Passed | KnownAnswerVerdict::Unspecified => continue,
        };
        results.sort_by(|(_, a), (_, b)| b.error.total_cmp(&a.error));
        let KnownAnswerResult { origin, error, .. } = results[0].1;
        let mut names = Vec::from_iter(results.iter().take(MAX_NAMED_REPLICAS).map(|(name, _)| *name)).join(", ");
        if results.len() > MAX_NAMED_REPLICAS {
            names += &format!(" and {} more", results.len() - MAX_NAMED_REPLICAS);
        }

        let message = format!("{model} misses the known answers of {origin} by {error:.2} on {names}, {advice}");
        warnings.push(Warning::about(kind, model.clone(), message));
    }
    warnings
}

fn warn_of_invalid_keys() -> Warning {
    let message = "the API keys cannot be read, so the last valid ones stay in force, even revoked ones: correct the file \
                   or the entry that the gateway's log names";
    Warning::about(WarningKind::InvalidKeys, "keys".to_owned(), message.to_owned())
}

fn warn_of_stopped_key(StoppedKey { key, rewards }: &StoppedKey) -> Warning {
    let message = format!(
        "the key {} of the tenant {} gets no scores of {}, because it is pinned to other weights or to another reward: \
         load those weights or serve that reward again, change its pin or its --models with `assay keys update`, or \
         revoke it if its run has ended",
        key.id,
        key.tenant.as_str(),
        rewards.join(" or ")
    );
    Warning::about(WarningKind::StoppedKey, format!("key {}", key.id), message)
}

fn warn_of_full_entry(owner: String) -> Warning {
    let message = format!(
        "the entry in etcd that divides the limits of the {owner} is full, so gateways may refuse its calls: run fewer \
         gateways, or remove those limits"
    );
    Warning::about(WarningKind::FullEntry, owner, message)
}

// === impl WarningReporter ===

impl WarningReporter {
    pub(crate) fn new() -> Self {
        Self { gauges: GaugeSet::new(metrics::METRICS), reported: Vec::new() }
    }

    /// Takes the current warnings in place of the earlier ones.
    pub(crate) fn report(&mut self, warnings: Vec<Warning>) {
        for warning in Warning::begun(&self.reported, &warnings) {
            // a reward logs these itself at once, because a short command ends before any report
            if !matches!(warning.kind(), WarningKind::StaleCalibration | WarningKind::RefusedRollouts) {
                tracing::warn!("{}", warning.message);
            }
        }
        self.gauges.update(|| warnings.iter().for_each(metrics::set_warning));
        self.reported = warnings;
    }
}
