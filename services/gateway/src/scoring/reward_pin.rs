//! Gives a key that is pinned to the digest of a reward no scores of another one.

use dispatch::Version;
use proto::v1::ProblemCode;

use super::ScoringService;
use super::caller::Caller;
use super::named_reward::NamedReward;
use crate::problem::Problem;

impl ScoringService {
    /// Checks the pin of a caller's key. Call it before the scoring, and again with the weights that have scored.
    pub(super) fn check_reward_pin(
        &self,
        caller: &Caller,
        reward: &NamedReward,
        scored_with: Option<&[Version]>,
    ) -> Result<(), Problem> {
        let Some(key) = caller.key.as_ref().map(|authenticated| &authenticated.key) else { return Ok(()) };
        let Some(pinned) = &key.policy.reward_digest else { return Ok(()) };

        let whole = reward.whole.as_ref().and_then(|name| self.rewards.get(name)).map_or(reward, |whole| whole);
        let digests = [whole.served_digest(), reward.served_digest()];
        let problem = if scored_with.is_some() && scored_with != reward.served_weights().as_deref() {
            "the scores are of other weights than the served ones".to_owned()
        } else if digests.iter().flatten().any(|digest| digest == pinned.as_str()) {
            return Ok(());
        } else if let [Some(served), _] = &digests {
            format!("{} has the digest {served}", whole.name)
        } else if scored_with.is_some() {
            format!("a part of {} has no replica yet", whole.name)
        } else {
            // the call may wait for the first replica
            return Ok(());
        };

        let message = format!(
            "the key {} is pinned to the reward {}, but {problem}: serve that reward, or change the pin with \
             `assay keys update`",
            key.id,
            pinned.as_str()
        );
        Err(Problem::new(ProblemCode::OtherWeights, message))
    }
}
