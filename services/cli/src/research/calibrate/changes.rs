//! Refuses scores of another reward than the one in the file. A part's weight, offset, scale and range may differ.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use assembly::JudgeSpec;
use reward::{PartModel, ResolvedPart, Reward, RewardIdentity, RewardOptions};

use crate::args::ScoringArgs;
use crate::research::fingerprints::ModelFingerprints;
use crate::settings::RewardFile;

/// The options that may take a score away, but change none.
const REFUSAL_OPTIONS: [&str; 3] = ["missing", "unread", "guesses"];

/// Compares each part that both have. Warns of options that flags or a server have added.
pub(super) fn check_same_parts(file: &RewardFile, scored: &RewardIdentity, scoring: &ScoringArgs) -> Result<()> {
    // only the server may have the files of the policy
    let policy = file.reward.policy.as_ref().map(|name| assembly::learn_policy(name, &scoring.hub.options()).ok());
    let is_compared = |key: &str| !REFUSAL_OPTIONS.contains(&key) && (key != "policy_format" || policy != Some(None));

    let mut added = BTreeSet::new();
    for ResolvedPart { part: earlier, model } in scored.parts() {
        let name = &earlier.name;
        let mut parts = file.combination.iter().flat_map(|formula| &formula.parts);
        let Some(part) = parts.find(|part| part.name == *name) else { continue };
        ensure!(part.source == earlier.source, "the part {name} was {}, and is {}", earlier.source, part.source);

        let (Some(model), Some(member)) = (model, file.member(name)) else { continue };
        let mut options = member.options.clone();
        options.messages.policy_format = options.messages.policy_format.or(policy.flatten());
        let mut current = options.entries();
        current.extend(describe_model(member, &model));

        let has_same_weights = has_same_weights(file, name, &model, scoring);
        for key in current.keys().chain(model.options.keys()).filter(|key| is_compared(key)) {
            let was = model.options.get(key).map_or_else(|| scored.of_part(name, key), String::as_str);
            let is = current.get(key).map_or("unset", String::as_str);
            let is_renamed = has_same_weights == Some(true) && member.model_keys.contains_key(key);
            ensure!(was == is || is_renamed, "{key} of the part {name} was {was}, and is {is}");
        }
        if has_same_weights == Some(false) {
            tracing::warn!(
                "the scores of the part {name} have another fingerprint than its folder has here: unless they come \
                 from another device or dtype, they are of other weights, so check its model"
            );
        }

        let chosen = chosen_options(scored, name).filter(|(key, _)| is_compared(key) && !current.contains_key(key));
        added.extend(chosen.map(|(key, value)| format!("{key} {value}")));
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

/// Compares the fingerprints; None if the part's model cannot be opened here.
fn has_same_weights(file: &RewardFile, part: &str, recorded: &PartModel, scoring: &ScoringArgs) -> Option<bool> {
    let recorded = recorded.fingerprint.as_ref()?;
    let local = ModelFingerprints::of_files(scoring, &file.local_model(part)?).ok()?;
    Some(local.current == *recorded || local.earlier.contains(recorded))
}

/// Returns the options of a part's scores that are not the built-in ones.
fn chosen_options<'a>(scored: &'a RewardIdentity, part: &'a str) -> impl Iterator<Item = (String, &'a str)> {
    let built_in = RewardOptions::default().or_built_in().entries();
    let changed = built_in.into_iter().filter_map(move |(key, plain)| {
        let value = scored.of_part(part, &key);
        (value != plain).then_some((key, value))
    });
    // each model has a length of its own, so only one for all parts is a choice
    changed.chain(scored.inputs().get("max_length").map(|length| ("max_length".to_owned(), length.as_str())))
}
