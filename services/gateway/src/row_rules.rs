//! The way in which a reward reads its rows. A row is read once for all parts, so it must suit each of them.

use std::sync::Arc;

use conversation::{Content, Input, ItemError, ItemErrorKind, Message, ModelNeeds, ReadOptions, Role, RubricLines};
use judge::Judge;
use prompt::{Encoder, Layout};
use reward::Combination;

/// The properties of a model that decide how rows are read for it.
#[derive(Clone, Copy)]
pub struct ReadingModel<'a> {
    /// Its encoder.
    pub encoder: &'a Encoder,
    /// Its judge, if it is a language model.
    pub judge: Option<&'a Arc<Judge>>,
    /// The size of its vocabulary.
    pub vocab: u32,
}

/// The rules of one reward.
#[derive(Clone, Default)]
pub struct RowRules {
    /// The judge that decides what the rubric of a row means.
    pub rubric_judge: Option<Arc<Judge>>,
    /// True if the responses of a row must stay one group, whatever its rubric is.
    pub(crate) keeps_groups: bool,
    /// True if its models read only the response.
    pub skips_prompt: bool,
    /// The reason why a rendered text is parsed into messages first, if it is.
    pub(crate) text_refusal: Option<&'static str>,
}

// === impl ReadingModel ===

impl ReadingModel<'_> {
    /// Returns true if it compares the responses of a row without a rubric.
    pub(crate) fn compares_responses(self) -> bool {
        self.judge.map_or_else(|| self.encoder.compares_responses(), |judge| judge.compares_responses())
    }

    fn skips_prompt(self) -> bool {
        self.encoder.layout() == Layout::Response
    }

    /// Returns true if both have the same tokens, and give a conversation the same ids.
    pub(crate) fn tokenizes_like(self, other: Self) -> bool {
        let probe = Input::messages(vec![Message::new(Role::User, "Why?"), Message::new(Role::Assistant, "Because.")]);
        let options = prompt::Options { is_literal: true, ..prompt::Options::default() };
        let [own_ids, other_ids] = [self, other].map(|model| {
            let encoded = model.encoder.encode(&probe, &options).items.pop()?;
            Some(encoded.ok()?.ids)
        });
        own_ids == other_ids
            && (0..self.vocab.max(other.vocab)).all(|id| self.encoder.token(id) == other.encoder.token(id))
    }
}

// === impl RowRules ===

impl RowRules {
    /// Returns the rules of a reward with one model.
    pub fn of_model(model: ReadingModel<'_>) -> Self {
        let keeps_groups = model.judge.is_none() && model.compares_responses();
        Self {
            rubric_judge: model.judge.cloned(),
            keeps_groups,
            skips_prompt: model.skips_prompt(),
            text_refusal: None,
        }
    }

    /// Returns the rules of a reward whose parts have these models.
    pub fn of_parts(combination: &Combination, models: &[ReadingModel<'_>]) -> Self {
        let text_refusal = if !models.windows(2).all(|pair| pair[0].tokenizes_like(pair[1])) {
            Some("the tokenizers or the templates of the reward's parts differ")
        } else if combination.has_length() {
            Some("a part of the reward counts the characters of the response")
        } else {
            None
        };

        // the first judge without criteria, or else the first judge
        let rubric_judge = models.iter().filter_map(|model| model.judge).min_by_key(|judge| judge.has_criteria());
        let keeps_groups = models.iter().any(|model| model.compares_responses());
        let skips_prompt = models.iter().all(|model| model.skips_prompt());
        Self { rubric_judge: rubric_judge.cloned(), keeps_groups, skips_prompt, text_refusal }
    }

    /// Returns true if a row's rubric is for this judge. It is for those without criteria, or else for all.
    pub fn gives_rubric_to(&self, judge: &Judge) -> bool {
        !judge.has_criteria() || self.rubric_judge.as_deref().is_some_and(Judge::has_criteria)
    }

    /// Returns the facts that a reader of rows needs.
    pub fn needs(&self, lines: Option<RubricLines>) -> ModelNeeds {
        let needs = self.rubric_judge.as_ref().map(|judge| judge.needs(lines)).unwrap_or_default();
        if self.keeps_groups { needs.keeping_groups() } else { needs }
    }

    /// Returns the input that the models get in place of this one; None if they get it as it is.
    pub fn convert(&self, input: &Input, options: ReadOptions) -> Option<Result<Input, ItemError>> {
        to_messages(input, options, self.text_refusal?)
    }

    /// Returns true if no model may get a rendered text as it is.
    pub fn needs_messages(&self) -> bool {
        self.text_refusal.is_some() || self.rubric_judge.is_some()
    }
}

/// Parses a rendered text, and refuses token ids for this reason. Returns None for messages.
pub(crate) fn to_messages(input: &Input, options: ReadOptions, reason: &str) -> Option<Result<Input, ItemError>> {
    match &input.content {
        Content::Text(text) => Some(Input::from_rendered(text, None, options)),
        Content::TokenIds(_) => {
            Some(Err(ItemErrorKind::Row(format!("token ids cannot be scored, because {reason}: send messages")).into()))
        }
        Content::Messages(_) | Content::Group { .. } => None,
    }
}
