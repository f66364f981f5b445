//! Notices that the replicas' settings name other weights than at the last promotion.
//!
//! A promotion outranks the settings, so that a restart does not undo it. But whoever edits a reward file afterwards expects
//! the new weights to be served. For example, with generation 2 promoted over the weights A:
//!
//! | the settings name | edited | ignored |
//! |---|---|---|
//! | A, or a copy of it | no | no |
//! | the weights of generation 2 | yes, so a rollback no longer leads to A | no |
//! | any others | yes | yes |

use crate::record::{ModelRecord, WeightsContent};

/// Maximum number of different settings that a record notes. Its size is limited.
const MAX_NOTED: usize = 4;

/// Notes the weights that the replicas' settings name, if a change from `before` to `record` promotes a generation.
pub fn note_configured(record: &mut ModelRecord, before: &ModelRecord, configured: &[WeightsContent]) {
    let promotes = record.promoted != before.promoted;
    // no replica tells its settings during a sleep, in which weights are replaced
    let falls_asleep = record.asleep && !before.asleep && find_ignored(record, configured).is_none();
    if configured.is_empty() || !(promotes || falls_asleep) {
        return;
    }

    record.configured_at_promotion.clear();
    for weights in configured {
        let noted = &mut record.configured_at_promotion;
        if noted.len() < MAX_NOTED && !noted.iter().any(|other| are_same(other, weights)) {
            noted.push(weights.clone());
        }
    }
}

/// Returns true if a replica's settings name other weights than at the last promotion.
pub fn is_edited(record: &ModelRecord, configured: &WeightsContent) -> bool {
    let Some(promoted) = record.promoted else { return false };
    let mut earlier = Vec::from_iter(&record.configured_at_promotion);
    if earlier.is_empty() {
        // a stored promotion of 0.8.0 names no weights, and the contents are in the order in which replicas have opened them
        let before_load = record.contents.iter().take_while(|content| content.generation != promoted);
        earlier.extend(before_load.filter(|content| content.settings.is_some()));
    }
    !earlier.is_empty() && !earlier.iter().any(|other| are_same(other, configured))
}

/// Returns edited settings whose weights are not served, because a loaded generation is promoted.
pub fn find_ignored<'a>(record: &ModelRecord, configured: &'a [WeightsContent]) -> Option<&'a WeightsContent> {
    let served = record.source_of(record.promoted?)?;
    let source = Vec::from_iter(served.weights.names().map(String::as_str)).join(" ");
    let digest =
        record.contents.iter().find(|content| content.generation == served.generation).map(|content| &content.digest);

    let is_served = |weights: &WeightsContent| match digest {
        Some(digest) if !weights.digest.is_empty() => *digest == weights.digest,
        _ => weights.settings.as_ref() == Some(&source),
    };
    configured.iter().find(|weights| is_edited(record, weights) && !is_served(weights))
}

/// A replica has no digest of weights that it has not opened. With new files at the same path, the generation is raised.
fn are_same(a: &WeightsContent, b: &WeightsContent) -> bool {
    let has_same_digest = !a.digest.is_empty() && a.digest == b.digest;
    has_same_digest || (a.settings == b.settings && a.generation == b.generation)
}

#[cfg(test)]
mod tests;
