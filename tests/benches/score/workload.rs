//! The token sequences to score. Their ids are random, because the cost does not depend on them.

use std::sync::Arc;

use tests::random_model::TokenRng;

use crate::MAX_STEP_TOKENS;

/// Sequences that are measured together.
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    pub(crate) sequences: Vec<Arc<[u32]>>,
    /// Maximum tokens of a step, for the forward pass only.
    pub(crate) step_tokens: usize,
}

/// The indices of the workloads.
pub(crate) const EVEN: usize = 0;
pub(crate) const RAGGED: usize = 1;
pub(crate) const GROUPS: usize = 2;
pub(crate) const SHORT: usize = 3;

/// Returns all workloads.
pub(crate) fn all() -> Vec<Workload> {
    let mut rng = TokenRng::new(1);
    let even = (0..16).map(|_| rng.conversation(&[], 256..257)).collect();
    let ragged = (0..16).map(|_| rng.conversation(&[], 100..400)).collect();
    let groups = (0..4).flat_map(|_| group(&mut rng)).collect();
    let short = (0..16).map(|_| rng.conversation(&[], 32..33)).collect();
    let long = vec![rng.conversation(&[], 8000..8001)];

    let workload = |name, sequences, step_tokens| Workload { name, sequences, step_tokens };
    vec![
        workload("256 tokens each, 8 at a time", even, 8 * 256),
        workload("ragged, 100 to 400 tokens", ragged, MAX_STEP_TOKENS),
        workload("groups of 8, prompt as long as response", groups, MAX_STEP_TOKENS),
        workload("32 tokens, alone", short, 32),
        workload("one conversation of 8,000 tokens", long, MAX_STEP_TOKENS),
    ]
}

/// Returns a prompt of 64 to 192 tokens with 8 responses of similar length.
fn group(rng: &mut TokenRng) -> Vec<Arc<[u32]>> {
    let len = rng.range(64..192);
    let prompt = rng.conversation(&[], len..len + 1);
    (0..8).map(|_| rng.conversation(&prompt, len * 3 / 4..len * 5 / 4)).collect()
}
