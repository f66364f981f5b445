//! The fingerprints by which stored scores are recognized as those of a model.

use anyhow::Result;
use assembly::{ModelSpec, Purpose};

use crate::args::{ScoringArgs, step_tokens};

/// The fingerprints of a model's scores.
pub(super) struct ModelFingerprints {
    pub(super) current: String,
    /// Those under which earlier releases have stored the same scores.
    pub(super) earlier: Vec<String>,
}

impl ModelFingerprints {
    /// Computes them for the devices that the flags name, without loading the weights.
    pub(super) fn of_files(scoring: &ScoringArgs, spec: &ModelSpec) -> Result<Self> {
        let ranks = scoring.replicas.tensor_parallel;
        let all_ranks = ranks.saturating_mul(scoring.replicas.count);
        let computes =
            scoring.replicas.compute.computes(all_ranks, step_tokens(scoring.replicas.max_batch_tokens, None).get())?;
        let model = assembly::open(spec, &scoring.hub.options(), Purpose::Compute)?;
        let identity = model.identity(&computes[..ranks.get()], ranks.get())?;
        let earlier = identity.fingerprints.earlier_fingerprints(&identity.replica);

        if let Some(judge) = model.checked_judge()? {
            let earlier = earlier.iter().map(|weights| judge.fingerprint(weights)).collect();
            return Ok(Self { current: judge.fingerprint(&identity.replica), earlier });
        }
        Ok(Self { current: identity.replica, earlier })
    }
}
