//! Refuses scores of another reward than the one in the file. A part's weight, offset and scale may differ.

use anyhow::{Result, bail, ensure};
use checkpoint::HubOptions;
use reward::{Reward, RewardIdentity};

use crate::settings::RewardFile;

/// The options that may take a score away, but change none.
const REFUSAL_OPTIONS: [&str; 3] = ["missing", "unread", "guesses"];

/// Compares each part that both have.
pub(super) fn check_same_parts(file: &RewardFile, scored: &RewardIdentity, hub: &HubOptions) -> Result<()> {
    // only the server may have the files of the policy
    let policy = file.reward.policy.as_ref().map(|name| assembly::learn_policy(name, hub).ok());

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

        let (Some(model), Some(Reward { options, .. })) = (earlier.model, file.member(name)) else { continue };
        let mut options = options.clone();
        options.messages.policy_format = options.messages.policy_format.or(policy.flatten());
        let current = options.entries();
        for option in current.keys().chain(model.options.keys()) {
            let is_unknown = option == "policy_format" && policy == Some(None);
            let was = scored.of_part(name, option);
            let is = current.get(option).map_or("unset", String::as_str);
            if was != is && !is_unknown && !REFUSAL_OPTIONS.contains(&option.as_str()) {
                bail!("{option} of the part {name} was {was}, and is {is}");
            }
        }
    }
    Ok(())
}
