//! Refuses scores of another reward than the one in the file. A part's weight, offset and scale may differ.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use assembly::JudgeSpec;
use checkpoint::HubOptions;
use reward::{PartModel, Reward, RewardIdentity, RewardOptions};

use crate::settings::RewardFile;

/// The options that may take a score away, but change none.
const REFUSAL_OPTIONS: [&str; 3] = ["missing", "unread", "guesses"];

/// Compares each part that both have. Warns of options that flags or a server have added.
pub(super) fn check_same_parts(file: &RewardFile, scored: &RewardIdentity, hub: &HubOptions) -> Result<()> {
    // only the server may have the files of the policy
    let policy = file.reward.policy.as_ref().map(|name| assembly::learn_policy(name, hub).ok());

    let built_in = RewardOptions::default().or_built_in().entries();
    let mut added = BTreeSet::new();

    for earlier in scored.parts() {
        let name = &earlier.part.name;
        let Some(part) = file.combination.iter().flat_map(|formula| &formula.parts).find(|part| part.name == *name)
        else {
            continue;
        };
        ensure!(
            part.source == earlier.part.source,
            "the part {name} was {}, and is {}",
            earlier.part.source,
            part.source
        );

        let (Some(model), Some(member)) = (&earlier.model, file.member(name)) else { continue };
        let mut options = member.options.clone();
        options.messages.policy_format = options.messages.policy_format.or(policy.flatten());
        let mut current = options.entries();
        current.extend(describe_model(member, model));

        let is_compared = |key: &&String| {
            !REFUSAL_OPTIONS.contains(&key.as_str()) && (*key != "policy_format" || policy != Some(None))
        };
        for key in current.keys().chain(model.options.keys()).filter(is_compared) {
            let was = model.options.get(key).map_or_else(|| scored.of_part(name, key), String::as_str);
            let is = current.get(key).map_or("unset", String::as_str);
            ensure!(was == is, "{key} of the part {name} was {was}, and is {is}");
        }

        // each model has a length of its own, so only one for all parts is an addition
        let length = scored.inputs().get_key_value("max_length").map(|(key, value)| (key, value.as_str()));
        for (key, was) in built_in.keys().map(|key| (key, scored.of_part(name, key))).chain(length) {
            if is_compared(&key) && !current.contains_key(key) && built_in.get(key).is_none_or(|plain| plain != was) {
                added.insert(format!("{key} {was}"));
            }
        }
    }

    if !added.is_empty() {
        tracing::warn!(
            "the scores were computed with {}, which the reward's file does not set: set that in the file, because \
             the calibration holds only with it",
            Vec::from_iter(added).join(" and ")
        );
    }
    Ok(())
}

/// Returns what the file says about a part's model, as far as the record of the scores has that too.
fn describe_model(member: &Reward, recorded: &PartModel) -> BTreeMap<String, String> {
    let mut keys = if recorded.options.is_empty() { BTreeMap::new() } else { member.model_keys.clone() };
    let judge = member.judge.clone().and_then(|source| JudgeSpec { name: None, source }.digest());
    keys.extend(judge.map(|digest| ("judge".to_owned(), digest)));
    keys
}
