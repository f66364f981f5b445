//! Writes the questions of an item.
//!
//! The questions about one response, or about one pair in both orders, form a *round*. They are written together,
//! because truncation cuts the judged text at the same place for all of them: the last at which all fit.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use prompt::{Encoded, ItemError, ItemErrorKind, Options, QuestionEncoder, QuestionText, Truncate};

use crate::inquiry::Inquiry;
use crate::judged::{Excerpt, Judged};
use crate::tally::{Layout, Tally};
use crate::wording::{ChatSettings, ShownCriterion};

/// The questions of an item, and the means to read their answers.
#[derive(Debug)]
pub struct Questionnaire {
    /// The questions, in the order that the tally describes.
    pub questions: Vec<Result<Question, ItemError>>,
    /// Turns their outputs into verdicts.
    pub tally: Tally,
}

/// One token sequence with its labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    /// The text that the model reads.
    pub text: String,
    /// Its ids. `truncated_from` is the length of the longest question about the same text, or a lower bound of it.
    pub encoded: Encoded,
    /// The token id of each label.
    pub labels: Arc<[u32]>,
}

/// Writes the questions about one input.
pub(crate) struct QuestionWriter<'a> {
    encoder: QuestionEncoder<'a>,
    judged: &'a Judged,
    inquiries: &'a [Inquiry<'a>],
    shown: Vec<ShownCriterion>,
    settings: ChatSettings<'a>,
    truncate: Truncate,
    /// The ids of the labels, by the inquiry and the end of the question.
    label_ids: HashMap<(usize, String), Arc<[u32]>>,
}

/// A question of a round.
#[derive(Clone, Copy)]
struct Slot {
    /// Index among the questions of the item.
    question: usize,
    inquiry: usize,
    /// True to show the responses of a pair in the opposite order.
    is_swapped: bool,
}

/// A question that is within the limit.
struct Draft {
    text: QuestionText,
    encoded: Encoded,
}

impl<'a> QuestionWriter<'a> {
    pub(crate) fn new(
        encoder: QuestionEncoder<'a>,
        judged: &'a Judged,
        inquiries: &'a [Inquiry<'a>],
        options: &Options,
    ) -> Self {
        let system_message = options.messages.system_message.unwrap_or_default();
        Self {
            encoder,
            judged,
            inquiries,
            shown: inquiries.iter().map(Inquiry::show).collect(),
            settings: ChatSettings { kwargs: judged.kwargs.as_ref(), system_message },
            truncate: options.truncate,
            label_ids: HashMap::new(),
        }
    }

    /// Writes all questions. If one fails, so do the others of its round.
    pub(crate) fn write(&mut self, layout: Layout) -> Vec<Result<Question, ItemError>> {
        let (pairs, singles): (Vec<_>, Vec<_>) =
            (0..self.inquiries.len()).partition(|inquiry| self.inquiries[*inquiry].is_pair());
        let slots = |questions: std::ops::Range<usize>, inquiries: &[usize], is_swapped: bool| -> Vec<Slot> {
            questions.zip(inquiries).map(|(question, &inquiry)| Slot { question, inquiry, is_swapped }).collect()
        };

        let mut questions = vec![Err(ItemErrorKind::Cancelled.into()); layout.questions()];
        for first in 0..layout.responses {
            self.write_round(&[first], slots(layout.single_questions(first), &singles, false), &mut questions);
            if pairs.is_empty() {
                continue;
            }

            for second in first + 1..layout.responses {
                let mut both_orders = slots(layout.pair_questions(first, second), &pairs, false);
                both_orders.extend(slots(layout.pair_questions(second, first), &pairs, true));
                self.write_round(&[first, second], both_orders, &mut questions);
            }
        }
        questions
    }

    fn write_round(
        &mut self,
        responses: &[usize],
        mut slots: Vec<Slot>,
        questions: &mut [Result<Question, ItemError>],
    ) {
        // the longest question most likely decides the cut
        slots.sort_by_key(|slot| Reverse(self.inquiries[slot.inquiry].bytes()));

        match self.fit(&self.judged.excerpt(responses), &slots) {
            Ok(drafts) => {
                for (slot, draft) in slots.iter().zip(drafts) {
                    questions[slot.question] = self.add_labels(slot.inquiry, draft);
                }
            }
            Err(error) => slots.iter().for_each(|slot| questions[slot.question] = Err(error.clone())),
        }
    }

    /// Drafts the questions of a round with as much of the judged text as fits all of them.
    fn fit(&mut self, excerpt: &Excerpt<'_>, slots: &[Slot]) -> Result<Vec<Draft>, ItemError> {
        let mut len = excerpt.len();
        let mut truncated_from = None;

        let mut drafts = Vec::with_capacity(slots.len());
        while let Some(slot) = slots.get(drafts.len()) {
            match self.draft(excerpt, *slot, len) {
                Ok(mut draft) => {
                    draft.encoded.truncated_from = truncated_from;
                    drafts.push(draft);
                }
                Err(error @ ItemError { kind: ItemErrorKind::TooLong { tokens, .. }, .. })
                    if self.truncate != Truncate::None =>
                {
                    truncated_from.get_or_insert(tokens);
                    len = self.find_cut(excerpt, *slot, len)?.ok_or(error)?;
                    drafts.clear();
                }
                Err(error) => return Err(error),
            }
        }
        Ok(drafts)
    }

    /// Finds a length of the judged text below `too_long` at which a question just fits; `None` if no text fits.
    fn find_cut(&mut self, excerpt: &Excerpt<'_>, slot: Slot, mut too_long: usize) -> Result<Option<usize>, ItemError> {
        let mut fitting = 0;
        while fitting + 1 < too_long {
            let len = fitting.midpoint(too_long);
            match self.draft(excerpt, slot, len) {
                Ok(_) => fitting = len,
                Err(ItemError { kind: ItemErrorKind::TooLong { .. }, .. }) => too_long = len,
                Err(error) => return Err(error),
            }
        }
        Ok(Some(fitting).filter(|len| *len > 0))
    }

    fn draft(&mut self, excerpt: &Excerpt<'_>, slot: Slot, len: usize) -> Result<Draft, ItemError> {
        self.encoder.check_cancelled()?;

        let mut excerpt = excerpt.cut(self.truncate, len);
        if slot.is_swapped {
            excerpt.responses.reverse();
        }

        let wording = self.inquiries[slot.inquiry].wording;
        let text = wording.render(&self.encoder, &excerpt, &self.shown[slot.inquiry], self.settings)?;
        Ok(Draft { encoded: self.encoder.encode(&text)?, text })
    }

    fn add_labels(&mut self, inquiry: usize, draft: Draft) -> Result<Question, ItemError> {
        let Draft { text, encoded } = draft;

        let key = (inquiry, self.encoder.label_context(&text).to_owned());
        let labels = match self.label_ids.get(&key) {
            Some(labels) => Arc::clone(labels),
            None => self.encoder.label_ids(&text, &encoded.ids, self.inquiries[inquiry].labels)?,
        };
        self.label_ids.insert(key, Arc::clone(&labels));

        Ok(Question { text: text.to_text(), encoded, labels })
    }
}
