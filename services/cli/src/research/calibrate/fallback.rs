//! Keeps `missing` below the calibrated rewards. Calibration changes their unit, and centres them.

use fit::RankedGroup;
use reward::{Combination, RewardPart};

/// The fallback reward of a calibrated file.
#[derive(Default)]
pub(super) struct Fallback {
    /// Its new value, if that of the draft is too high.
    pub(super) lowered: Option<f32>,
    /// The lines for the report.
    pub(super) remarks: String,
}

/// Compares `missing` with the lowest possible reward. `groups` have the scores of the `fitted` parts.
pub(super) fn choose(missing: f32, draft: &Combination, fitted: &Combination, groups: &[RankedGroup]) -> Fallback {
    let position = |part: &RewardPart| fitted.parts.iter().position(|scored| scored.name == part.name);
    let parts = draft.parts.iter().map(|part| position(part).map_or(part, |index| &fitted.parts[index]));
    let whole = Combination { rule: draft.rule, parts: parts.cloned().collect() };

    // a guard or an absent column is usually a verifier's 0 or 1
    let assumed_limits = |part: &RewardPart| {
        let responses = groups.iter().flat_map(|group| &group.scores);
        let scores = responses.filter_map(|scores| Some(f64::from(scores[position(part)?])));
        scores.fold([0.0, 1.0], |[low, high], score| [score.min(low), score.max(high)])
    };
    let lowest = whole.lowest_reward(|part| Some(assumed_limits(part))).unwrap_or(f32::MAX);

    let mut remarks = String::new();
    let lowered = if missing >= lowest { Some(lowest.floor() - 1.0) } else { None };
    if let Some(lowered) = lowered {
        remarks +=
            &format!("Rewards can be as low as {lowest:.1}, so missing is lowered from {missing} to {lowered}.\n");
    }
    for part in whole.parts.iter().filter(|part| part.limits().is_none()) {
        let [low, high] = assumed_limits(part);
        remarks += &format!(
            "{} has no range: if its score leaves {low:.1} to {high:.1}, rewards can fall below missing.\n",
            part.name
        );
    }
    Fallback { lowered, remarks }
}
