//! Chooses the reading of an input that the template accepts, and names the guesses that only the model's tokens show.

use conversation::{Content, Guess, Input, ItemError, Message, REASONING_TAGS, Role, Rollout, RolloutNotes, TextKind};

use super::Encoder;
use super::forged::any_text;
use super::render::check_last_turn;
use crate::strict::MarkedTokens;
use crate::{Layout, Options, Pooling};

impl Encoder {
    /// Returns the input, or its first fallback whose turns the template accepts.
    pub fn accepted_reading<'a>(&self, mut input: &'a Input, options: &Options) -> &'a Input {
        // a decoder that was trained on strings has read labels such as `Human:` too
        let keeps_labels = self.layout == Layout::Joined && self.pair_layout.is_none() && input.start.has_plain_prompt;
        while let Some(fallback) = &input.fallback
            && (keeps_labels || !self.accepts_turns(input, options))
        {
            input = fallback;
        }
        input
    }

    fn accepts_turns(&self, input: &Input, options: &Options) -> bool {
        let sample = match &input.content {
            // no response of a group may decide how the others are read
            Content::Group { prompt, .. } => Content::Group { prompt: prompt.clone(), responses: vec!["a".to_owned()] },
            // a response could hide its end in a turn that it has forged
            Content::Messages(messages)
                if input.guesses_of(0).contains(Guess::ResponseTurns) && check_last_turn(messages).is_err() =>
            {
                return false;
            }
            other => other.clone(),
        };
        self.render(&input.with_content(sample), options).iter().all(Result::is_ok)
    }

    /// Returns the names for one conversation. `input` is what the model gets of its `rollout`.
    ///
    /// # Errors
    /// If there are guesses, and the options refuse them.
    pub fn notes(
        &self,
        input: &Input,
        index: usize,
        rollout: Option<&Rollout<'_>>,
        options: &Options,
    ) -> Result<RolloutNotes, ItemError> {
        let is_strict = options.messages.is_strict() || self.is_always_strict;
        let kept_as_text = self.forgeable_tokens(input, options);
        let has_token = |text: &str| !is_strict && self.has_control_token(text, &kept_as_text);

        let mut guesses = input.guesses_of(index);
        match &input.content {
            Content::Text(text) if self.foreign_marker(text).is_some() => guesses.insert(Guess::ForeignTemplate),
            Content::Group { responses, .. } if responses.get(index).is_some_and(|text| has_token(text)) => {
                guesses.insert(Guess::ControlToken);
            }
            Content::Messages(messages) => {
                let turns = messages.iter().filter(|message| message.role() == Role::Assistant);
                if turns.flat_map(Message::fields).any(|(_, value)| any_text(value, &has_token)) {
                    guesses.insert(Guess::ControlToken);
                }
            }
            _ => {}
        }

        let mut notes = match rollout {
            Some(rollout) => rollout.notes(guesses, options.messages),
            None => RolloutNotes { guesses, ..RolloutNotes::default() },
        };
        options.messages.check_guesses(notes.guesses)?;
        if input.start.lacks_answer {
            notes.unread.insert(TextKind::NoAnswer);
        }

        // never refused, because transformers gives such a text the same score
        if let Content::Text(text) = &input.content
            && !guesses.contains(Guess::ForeignTemplate)
            && self.control_tokens.lacks_turn_markers(text)
        {
            notes.guesses.insert(Guess::NoTemplate);
        }
        // never refused either, because it is right for a model that was trained on messages
        if self.may_need_plain_text && input.start.has_plain_prompt {
            notes.guesses.insert(Guess::AddedTemplate);
        }
        Ok(notes)
    }

    /// True if a text has a special token of the model besides those that are `harmless`. One that ends a step or marks
    /// reasoning is expected there.
    pub fn has_control_token(&self, text: &str, harmless: &[&str]) -> bool {
        let Some(search) = self.control_tokens.search(MarkedTokens::All) else { return false };
        // POLAR's own separator stands between the reference and the response
        if self.is_polar {
            return false;
        }

        search.find_iter(text).map(|found| &text[found.range()]).filter(|found| !harmless.contains(found)).any(
            |found| {
                let ends_step = matches!(&self.pooling, Pooling::LastStep { token, .. } if token == found);
                self.tokenizer.is_special_token(found) && !ends_step && !REASONING_TAGS.as_flattened().contains(&found)
            },
        )
    }
}
