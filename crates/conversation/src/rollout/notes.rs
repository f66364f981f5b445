//! The names that a rollout has in its result, whichever model scores it.

use super::Rollout;
use crate::policy_format::PolicyTemplate;
use crate::special_tokens::starts_with_markup;
use crate::{Guess, Guesses, MessageOptions, Policy, Role, TextKind, Unread};

/// The names that follow from a rollout alone.
#[derive(Debug, Clone, Copy, Default)]
pub struct RolloutNotes {
    /// The parts that no model gets.
    pub unread: Unread,
    /// The doubts about its reading.
    pub guesses: Guesses,
}

impl Rollout<'_> {
    /// Returns its names, together with the `guesses` of the reader and the model.
    pub fn notes(&self, mut guesses: Guesses, options: MessageOptions) -> RolloutNotes {
        if !guesses.contains(Guess::PromptText) && self.has_rendered_question() {
            guesses.insert(Guess::PromptMarkup);
        }

        if self.has_unparsed_call_in_prompt() {
            guesses.insert(Guess::CallText);
        }

        // without a policy, and with reasoning kept, a content is meant to reach the model as it is
        let drops_reasoning = options.reading().drops_reasoning;
        let expects_no_tags = self.format.policy().is_some() || drops_reasoning;
        for turn in self.policy_turns() {
            if turn.has_unparsed_call() || turn.has_inline_result() {
                guesses.insert(Guess::CallText);
            }
            let has_tags = turn.starts_with_channel()
                || (expects_no_tags && (turn.has_later_tags() || turn.is_unopened()))
                || (drops_reasoning && turn.starts_with_other_tags());
            if turn.has_policy_markup() || (has_tags && !guesses.contains(Guess::Reasoning)) {
                guesses.insert(Guess::ResponseMarkup);
            }
        }

        let unread = if self.lacks_answer() { TextKind::NoAnswer.into() } else { Unread::default() };
        RolloutNotes { unread, guesses }
    }

    /// True if an earlier answer has a call in a notation that is not parsed, such as XML.
    fn has_unparsed_call_in_prompt(&self) -> bool {
        let Some(Policy { call_start: Some(start), calls: None, .. }) = self.format.policy() else { return false };
        self.prompt.iter().any(|message| message.role() == Role::Assistant && message.text().contains(start))
    }

    /// True if a message of the user starts like `<|im_start|>user`, and has the header of an answer.
    fn has_rendered_question(&self) -> bool {
        let policy = self.format.policy();
        let mut questions = self.prompt.iter().filter(|message| message.role() == Role::User);
        self.format.template != Some(PolicyTemplate::Literal)
            && questions.any(|question| {
                starts_with_markup(question.text())
                    || policy.is_some_and(|policy| policy.prompt.starts_prompt(question.text()))
            })
    }
}
