//! Reserves the memory of a call's answers, until it is answered.
//!
//! The budget for bodies does not cover them: a rubric of some kilobytes has thousands of questions, and a word has a
//! feature for each hidden unit. Without this, the rows that wait for the queue could take any amount of memory.
//!
//! Bodies, parsed JSON and answers each have their own budget, and calls take them in this order. In one budget, the
//! calls of a burst would all hold a part and wait for more.

use std::pin::pin;

use futures_util::FutureExt as _;
use prompt::Steps;
use runtime::server::Permit;
use tokio::time::timeout_at;

use super::ScoringService;
use super::caller::Caller;
use super::conversion::check_results;
use super::input::{RewardMember, ScoreInput};
use super::lane::CallLane;
use super::options::CallOptions;
use super::scorer::Scorer;
use super::size::InputSize;
use crate::problem::Problem;
use crate::tokenizers::MEMORY_LIMIT;

/// Bytes for the answers of all calls. One tenant gets half, which is enough for the largest call.
pub(super) const ANSWER_MEMORY: usize = 2 * MEMORY_LIMIT;
/// Bytes of answers that need no reservation, because the call itself takes about as much.
const MAX_UNRESERVED_BYTES: usize = 4 << 10;

/// Bytes of a part's score in an answer and in the response, with a long name.
const PART_SCORE_BYTES: usize = 192;

/// Returns the least memory of the answers to an input, with those of all parts.
pub(super) fn answer_bytes(options: &CallOptions, input: &ScoreInput) -> usize {
    if let Some(model) = options.single() {
        return result_bytes(model.size(input)).unwrap_or_default();
    }

    // the combined answers are as large as those of a head
    let Some(combined) = result_bytes(Scorer::Head.size(input, &Steps::None)) else { return 0 };
    let parts = options.models.iter().enumerate();
    let sizes = parts.map(|(index, part)| part.size(&input.for_member(RewardMember::Part(index))));
    let part_scores = input.conversations * options.reward.parts().len();
    combined + sizes.filter_map(result_bytes).sum::<usize>() + part_scores * PART_SCORE_BYTES
}

/// Returns None for an input that will be refused.
fn result_bytes(size: InputSize) -> Option<usize> {
    size.check().is_ok().then_some(size.min_result_bytes)
}

impl ScoringService {
    /// Waits until the caller's tenant may hold the answers to these inputs.
    pub(super) async fn reserve_answers(
        &self,
        caller: &Caller,
        options: &CallOptions,
        inputs: &[ScoreInput],
        lane: &CallLane,
    ) -> Result<Option<Permit>, Problem> {
        let bytes = inputs.iter().map(|input| answer_bytes(options, input)).sum();
        check_results(bytes)?;
        if bytes <= MAX_UNRESERVED_BYTES {
            return Ok(None);
        }

        let mut pending = pin!(self.answer_memory.reserve_for_tenant(caller.tenant.as_str(), bytes));
        if let Some(permit) = pending.as_mut().now_or_never() {
            return Ok(permit);
        }

        // later rows may hold the memory, so they must not wait for this one
        lane.release_turn();
        let permit = timeout_at(caller.deadline, pending).await.map_err(|_| Problem::deadline())?;
        lane.hold_turn();
        Ok(permit)
    }
}
