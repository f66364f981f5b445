//! The way in which a model scores. Other modules ask a [`Scorer`] for a property, and never for its variant.
//!
//! ```text
//! ScoreInput --encode--> token sequences --(replicas)--> an answer for each --combine--> one for each conversation
//! ```
//!
//! The questions of a judge about one response or pair are one item. So the judged text is their prefix, and counts
//! once in credits and memory.

mod context;
mod head;
mod judging;
mod preference;

use std::sync::Arc;

use conversation::{ItemError, ItemErrorKind, RubricLines, Unread};
use judge::{Criterion, CritiqueRule, Judge, Rubric, Tally};
use prompt::{Encoder, Steps};
use protocol::ReadoutKind;
use serde_json::Value;

pub(crate) use self::context::TokenizedText;
pub(super) use self::context::{EncodeContext, EncodedInput, UnscoredItem};
use super::answer::Answer;
use super::input::ScoreInput;
use super::size::InputSize;
use crate::problem::Problem;

/// The way from conversations to token sequences, and from the values of replicas to scores.
#[derive(Clone)]
pub(crate) enum Scorer {
    /// Each conversation is one sequence, and the values of the model's head are its result.
    Head,
    /// The head returns a vector for each response, and a score compares it with the others of its input.
    Preference,
    /// A language model answers questions about each response, and the verdicts give its score.
    Judge(Arc<Judge>),
}

/// Returns the parts of an input's row that the model does not read, or refuses them.
fn unread_of_row(context: &EncodeContext<'_>, input: &ScoreInput) -> Result<Unread, ItemError> {
    context.encoding.messages.check_unread(context.encoder.unread_of_row(input.unread, input.content.as_deref().ok()))
}

impl Scorer {
    /// Returns the scorer of a model with this encoder, and with this judge if it is a language model.
    pub(crate) fn new(encoder: &Encoder, judge: Option<Arc<Judge>>) -> Self {
        match judge {
            Some(judge) => Self::Judge(judge),
            None if encoder.compares_responses() => Self::Preference,
            None => Self::Head,
        }
    }

    // === properties ===

    /// Returns true if it scores by the rubric of an input.
    pub(crate) fn reads_rubrics(&self) -> bool {
        matches!(self, Self::Judge(_))
    }

    /// Returns true for a judge without criteria of its own.
    pub(crate) fn needs_rubric(&self) -> bool {
        self.reads_rubrics() && self.criteria(None).is_empty()
    }

    /// Returns its judge, if it is one.
    pub(crate) fn judge(&self) -> Option<&Arc<Judge>> {
        if let Self::Judge(judge) = self { Some(judge) } else { None }
    }

    /// Reads the JSON of a rubric, and the columns that a judge needs. Fails if the model would ignore a rubric.
    pub(crate) fn read_rubric(
        &self,
        json: &str,
        lines: Option<RubricLines>,
        column: impl Fn(&str) -> Option<Value>,
    ) -> Result<Option<Arc<Rubric>>, ItemError> {
        match self {
            Self::Judge(judge) => Ok(judge.read_row(json, lines, column)?.map(Arc::new)),
            Self::Head | Self::Preference if ["", "null", "[]", r#""""#].contains(&json.trim()) => Ok(None),
            Self::Head | Self::Preference => {
                let message = "the model is no judge: omit the rubric, or serve a language model with --judge";
                Err(ItemErrorKind::Rubric(message.to_owned()).at("rubric"))
            }
        }
    }

    /// Returns the columns of a row that it reads beside the conversations and the rubric.
    pub(crate) fn columns(&self) -> Vec<String> {
        match self {
            Self::Head | Self::Preference => Vec::new(),
            Self::Judge(judge) => judge.columns(),
        }
    }

    /// Returns the lowest score that it can give to an input with this rubric; None if scores have no bound.
    pub(super) fn lowest_reward(&self, rubric: Option<&Rubric>) -> Option<f32> {
        match self {
            Self::Head | Self::Preference => None,
            Self::Judge(judge) => judge.lowest_reward(rubric),
        }
    }

    /// Returns the criteria by which it scores an input that has this rubric.
    pub(super) fn criteria<'a>(&'a self, rubric: Option<&'a Rubric>) -> &'a [Criterion] {
        match self {
            Self::Head | Self::Preference => &[],
            Self::Judge(judge) => rubric.or(judge.rubric()).map(Rubric::criteria).unwrap_or_default(),
        }
    }

    /// Returns true if replicas return the scores themselves, and nothing is combined.
    pub(crate) fn is_direct(&self) -> bool {
        matches!(self, Self::Head)
    }

    /// Returns true if a score compares a response with the others of an input that has this rubric.
    pub(crate) fn compares_responses(&self, rubric: Option<&Rubric>) -> bool {
        match self {
            Self::Head => false,
            Self::Preference => true,
            Self::Judge(judge) => judge.compares_with(rubric),
        }
    }

    /// Returns the label mass below which probabilities mean little; None if the model has no labels.
    pub(crate) fn min_label_mass(&self) -> Option<f64> {
        match self {
            Self::Head | Self::Preference => None,
            Self::Judge(judge) => Some(judge.min_mass()),
        }
    }

    /// Returns the way in which the model reasons before its labels, if it does.
    pub(super) fn critique_rule(&self) -> Option<&Arc<CritiqueRule>> {
        if let Self::Judge(judge) = self { judge.critique_rule() } else { None }
    }

    /// Returns the digest of its own settings, if scores depend on any.
    pub(super) fn digest(&self) -> Option<&str> {
        match self {
            Self::Head | Self::Preference => None,
            Self::Judge(judge) => Some(judge.digest()),
        }
    }

    /// Returns the fingerprint of its scores, from that of the weights.
    pub(super) fn fingerprint(&self, weights: &str) -> String {
        match self {
            Self::Head | Self::Preference => weights.to_owned(),
            Self::Judge(judge) => judge.fingerprint(weights),
        }
    }

    /// Returns the kind of readout that replicas are asked for, in a call for this kind.
    pub(super) fn replica_kind(&self, kind: ReadoutKind) -> ReadoutKind {
        match self {
            Self::Head | Self::Preference => kind,
            Self::Judge(_) => ReadoutKind::Labels,
        }
    }

    /// Returns true if its scores need an activation to become the probabilities that `field` asks for. Fails if they
    /// cannot become any.
    pub(crate) fn needs_activation(&self, field: &str) -> Result<bool, Problem> {
        match self {
            Self::Head | Self::Preference => Ok(true),
            // a judge without criteria fails later, with a better reason
            Self::Judge(judge) if judge.rewards_probabilities() || !judge.has_criteria() => Ok(false),
            Self::Judge(_) => {
                Err(Problem::bad_request(field, "the rewards of this judge are no probabilities: omit this field"))
            }
        }
    }

    /// Checks an option of a call that asks for the scores of steps.
    pub(super) fn check_steps(&self, option: &str) -> Result<(), ItemError> {
        match self {
            Self::Head | Self::Preference => Ok(()),
            Self::Judge(_) => Err(judging::no_steps(option)),
        }
    }

    // === scoring ===

    /// Returns the size of the work for an input, in a call that asks for these steps.
    pub(super) fn size(&self, input: &ScoreInput, steps: &Steps) -> InputSize {
        match self {
            Self::Head | Self::Preference => head::size(input, steps),
            Self::Judge(judge) => judging::size(judge, input),
        }
    }

    /// Turns an input into work for replicas.
    pub(super) fn encode(&self, context: &EncodeContext<'_>, input: &ScoreInput) -> Result<EncodedInput, ItemError> {
        let unread = unread_of_row(context, input)?;
        let mut encoded = match self {
            Self::Head => head::encode(context, input),
            Self::Preference => preference::encode(context, input),
            Self::Judge(judge) => judging::encode(judge, context, input),
        }?;

        for answer in &mut encoded.answers {
            answer.add_unread(unread);
        }
        Ok(encoded)
    }

    /// Returns the text and the tokens that the model reads for each conversation of an input.
    pub(super) fn tokenize(
        &self,
        context: &EncodeContext<'_>,
        input: &ScoreInput,
    ) -> Result<Vec<TokenizedText>, ItemError> {
        let unread = unread_of_row(context, input)?;
        let mut texts = match self {
            Self::Head | Self::Preference => head::tokenize(context, input),
            Self::Judge(judge) => judging::tokenize(judge, context, input),
        }?;

        for text in &mut texts {
            if let Ok(encoded) = &mut text.encoded {
                let of_questions = text.questions.iter().map(|question| question.encoded.unread);
                encoded.unread = of_questions.chain([encoded.unread, unread]).collect();
            }
        }
        Ok(texts)
    }

    /// Turns the answers for the sequences of an [encoded](Self::encode) input into those for its conversations.
    pub(super) fn combine(&self, answers: &mut Vec<Answer>, tally: Option<&Tally>) {
        match (self, tally) {
            (Self::Preference, _) => preference::combine(answers),
            (Self::Judge(judge), Some(tally)) => *answers = judging::combine(judge, tally, answers),
            // an input that a judge has refused has no questions
            (Self::Head, _) | (Self::Judge(_), None) => {}
        }
    }
}
