//! Names the gateways that give different rewards under one name.

use std::collections::BTreeMap;

use proto::v1::Model;
use reward::RewardIdentity;

use super::finding::Finding;

const HINT: &str = "unless a change is being rolled out, start them with the same files and settings \
                    (docs/runbook.md#assayrewardsdiffer)";

/// Compares each reward with that of the first gateway that serves it. `listings` has the models of each gateway.
pub(super) fn judge_rewards(listings: &[(&str, Vec<Model>)]) -> Vec<Finding> {
    let mut first_served = BTreeMap::new();
    let mut findings = Vec::new();
    for (gateway, models) in listings {
        for model in models.iter().filter(|model| !model.reward_inputs.is_empty()) {
            let identity = RewardIdentity::from(model.reward_inputs.clone());
            let (first, expected) = first_served.entry(&model.name).or_insert((gateway, identity.clone()));

            let differences: Vec<_> = identity.differences(expected).map(|input| input.to_string()).collect();
            if !differences.is_empty() {
                let text =
                    format!("{}: {gateway} gives other rewards than {first}: {}", model.name, differences.join("; "));
                findings.push(Finding::error(text, HINT));
            }
        }
    }

    for (name, (first, _)) in first_served {
        for (gateway, _) in listings.iter().filter(|(_, models)| models.iter().all(|model| model.name != *name)) {
            findings.push(Finding::warning(format!("{name}: {first} serves it, and {gateway} does not"), HINT));
        }
    }
    findings
}
