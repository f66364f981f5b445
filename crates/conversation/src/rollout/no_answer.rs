//! Finds the rollouts that end without an answer. A reward model may prefer such an end to a wrong answer.

use super::turn::{Bounds, PolicyTurn};
use super::{Rollout, Turn};
use crate::Role;

impl<'a> Rollout<'a> {
    /// True if the policy's last turn is empty, has only empty tags, or ends with reasoning.
    pub fn lacks_answer(&self) -> bool {
        self.last_turn().all(|turn| !turn.has_answer() || turn.has_only_answer_tags()) || self.ends_in_reasoning()
    }

    /// True if it lacks an answer, and deserves the fallback reward.
    ///
    /// | the last turn | it has given up |
    /// |---|---|
    /// | is empty, or has only empty tags | unless an earlier tool call may have done the work |
    /// | ends with reasoning | under a named policy, or if the model gets an empty answer |
    pub fn has_given_up(&self, drops_reasoning: bool) -> bool {
        if self.ends_in_reasoning() {
            return self.format.policy().is_some() || self.is_empty_after_reasoning(drops_reasoning);
        }
        self.lacks_answer() && !self.has_called_tool()
    }

    /// True if a model gets an empty answer after reasoning. Kept reasoning with only one tag is read as the answer.
    pub fn is_empty_after_reasoning(&self, drops_reasoning: bool) -> bool {
        let block = self.last_turn().next().and_then(|turn| turn.block);
        self.has_only_reasoning() && (drops_reasoning || block.is_none_or(|block| block.bounds == Bounds::Both))
    }

    fn ends_in_reasoning(&self) -> bool {
        // a policy that has reached a call or a further turn was not cut off in its first reasoning
        (self.is_never_closed && self.turns.len() == 1 && !self.has_called_tool())
            || self.has_only_reasoning()
            || self.last_turn().next().is_some_and(PolicyTurn::ends_in_later_block)
    }

    fn has_only_reasoning(&self) -> bool {
        self.last_turn().any(PolicyTurn::has_reasoning) && !self.last_turn().any(PolicyTurn::has_answer)
    }

    fn has_called_tool(&self) -> bool {
        self.turns.iter().any(|turn| match turn {
            Turn::Policy(turn) => !turn.calls.is_empty() || turn.has_unparsed_call() || turn.has_inline_result(),
            Turn::Environment(role) => *role == Role::Tool,
        })
    }

    /// Returns the messages of the policy's last turn, from its end. The Responses API and gpt-oss can write several.
    fn last_turn(&self) -> impl Iterator<Item = &PolicyTurn<'a>> {
        self.turns.iter().rev().map_while(Turn::of_policy)
    }
}
