//! Gives a key that is pinned to the digest of a reward no scores of another one.

use dispatch::Version;
use proto::v1::ProblemCode;

use crate::problem::Problem;
use crate::scoring::ScoringService;
use crate::scoring::caller::Caller;
use crate::scoring::named_reward::NamedReward;
use crate::scoring::options::CallOptions;

/// The result of comparing a pinned digest with a served reward.
pub(super) enum DigestMatch {
    Same,
    /// The whole reward has this digest instead.
    Other(String),
    /// A part has had no replica yet.
    Unknown,
}

impl DigestMatch {
    /// Compares the pin with a reward. A part also accepts the pin of its `whole` reward.
    pub(super) fn new(pinned: &str, reward: &NamedReward, whole: &NamedReward) -> Self {
        let of_whole = whole.served_digest();
        if of_whole.as_deref() == Some(pinned) || reward.served_digest().as_deref() == Some(pinned) {
            return Self::Same;
        }
        of_whole.map_or(Self::Unknown, Self::Other)
    }
}

impl ScoringService {
    /// Checks the pin of a caller's key. Call it before the scoring, and again with the weights that have scored.
    pub(in crate::scoring) fn check_reward_pin(
        &self,
        caller: &Caller,
        options: &CallOptions,
        scored_with: Option<&[Version]>,
    ) -> Result<(), Problem> {
        let Some(key) = caller.key.as_ref().map(|authenticated| &authenticated.key) else { return Ok(()) };
        let Some(pinned) = &key.policy.reward_digest else { return Ok(()) };
        let reward = &options.reward;

        // the generation may have come to stand for other files or numerics while the call waited
        if options.pinned_generation().is_some_and(|generation| self.apply_pin(key, reward).fits(generation))
            && (scored_with.is_none() || scored_with == options.pinned_weights().as_deref())
        {
            return Ok(());
        }

        let whole = self.whole_of(reward);
        let problem = match DigestMatch::new(pinned.as_str(), reward, whole) {
            _ if scored_with.is_some() && scored_with != reward.served_weights().as_deref() => {
                "the scores are of other weights than the served ones".to_owned()
            }
            DigestMatch::Other(served) => format!("{} has the digest {served}", whole.name),
            DigestMatch::Unknown if scored_with.is_some() => format!("a part of {} has no replica yet", whole.name),
            // a call may wait for the first replica
            DigestMatch::Same | DigestMatch::Unknown => return Ok(()),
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
