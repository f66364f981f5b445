//! The limits on the length of a model's conversations.
//!
//! The length that is accepted follows the replicas, because their prefix caches hold conversations of several steps.
//! The length of truncation does not, because scores depend on it.

/// The limits on the tokens of a conversation that follow from the settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LengthLimits {
    /// The length that every replica must hold. Others are refused.
    pub required: usize,
    /// The length to which calls are truncated that name none. Clients know it as the model's `max_length`.
    pub default: usize,
    /// The length up to which longer conversations are accepted, if a replica holds them.
    pub max: usize,
}

/// The end of the message for a length that only the replicas limit.
pub(crate) const REPLICA_LIMIT_ADVICE: &str = "which is the most that a replica holds: truncate to that length, or \
                                               serve the model with a larger --prefix-cache or --max-batch-tokens";

impl LengthLimits {
    /// Returns the length to which conversations are cut, if they are. It must not depend on the replicas.
    pub(crate) fn for_truncation(self, options: &reward::RewardOptions, encoder: &prompt::Encoder) -> Option<usize> {
        if options.truncates() || encoder.always_shortens() { Some(self.default) } else { None }
    }

    /// Returns the limits for a model with the limit `model_limit`, and for replicas with steps of `step_tokens`.
    /// `max_length` is the limit in the settings.
    pub fn new(max_length: Option<usize>, model_limit: usize, step_tokens: usize) -> Self {
        let max = max_length.unwrap_or(model_limit);
        let required = max.min(step_tokens);
        Self { required, default: max_length.unwrap_or(required), max }
    }

    /// Returns the length that is accepted while replicas hold up to `held` tokens; None if that is not known yet.
    pub(crate) fn accepted(self, held: Option<u64>) -> usize {
        let held = held.and_then(|held| usize::try_from(held).ok()).unwrap_or(usize::MAX);
        held.min(self.max).max(self.default)
    }
}

#[cfg(test)]
mod tests {
    use super::LengthLimits;

    #[test]
    fn only_a_limit_that_is_not_set_follows_the_replicas() {
        let held = [None, Some(8192), Some(20_000), Some(90_000)];

        let unset = LengthLimits::new(None, 40_000, 8192);
        assert_eq!((unset.required, unset.default), (8192, 8192));
        assert_eq!(held.map(|held| unset.accepted(held)), [40_000, 8192, 20_000, 40_000]);

        let set = LengthLimits::new(Some(30_000), 40_000, 8192);
        assert_eq!((set.required, set.default), (8192, 30_000));
        assert_eq!(held.map(|held| set.accepted(held)), [30_000; 4]);

        assert_eq!(LengthLimits::new(None, 512, 8192), LengthLimits { required: 512, default: 512, max: 512 });
    }
}
