//! Writes the questions of an item.
//!
//! The questions about one response, or about one pair in both orders, form a *round*. They are written together,
//! because truncation cuts the judged text at the same place for all of them: the last at which all fit.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::iter;
use std::sync::Arc;

use conversation::{ItemError, ItemErrorKind, TextKind, Truncate, Unread};
use prompt::{Encoded, Options, QuestionEncoder, QuestionText};

use crate::critique::CritiqueRule;
use crate::inquiry::Inquiry;
use crate::judged::{Excerpt, Judged};
use crate::question::{Question, QuestionStore};
use crate::rubric::CriterionKind;
use crate::tally::{Layout, Tally};
use crate::unread::QuestionCheck;
use crate::wording::{ChatSettings, ShownCriterion};

/// The questions of an item, and the means to read their answers.
#[derive(Debug)]
pub struct Questionnaire<Q = Question> {
    /// The questions, in the order that the tally describes.
    pub questions: Vec<Result<Q, ItemError>>,
    /// Turns their outputs into verdicts.
    pub tally: Tally,
}

/// The questions of an item.
pub(crate) struct Written<Q> {
    pub(crate) questions: Vec<Result<Q, ItemError>>,
    /// The responses that are compared with themselves, in the place of their first opponent.
    pub(crate) unopposed: Vec<usize>,
}

/// Writes the questions about one input.
pub(crate) struct QuestionWriter<'a> {
    encoder: QuestionEncoder<'a>,
    judged: &'a Judged,
    inquiries: &'a [Inquiry<'a>],
    check: &'a QuestionCheck<'a>,
    shown: Vec<ShownCriterion>,
    settings: ChatSettings<'a>,
    truncate: Truncate,
    critique_rule: Option<&'a CritiqueRule>,
    /// The ids of the labels, by the inquiry and the end of the question.
    label_ids: HashMap<(usize, String), Arc<[u32]>>,
}

/// A question of a round.
#[derive(Clone, Copy)]
struct Slot {
    /// Index among the questions of the item.
    question: usize,
    inquiry: usize,
    /// The response that it shows first.
    response: usize,
    /// True to show the responses of a pair in the opposite order.
    is_swapped: bool,
}

/// The unread parts of a round, for each wording that has been checked.
type RoundUnread = Vec<(CriterionKind, Unread)>;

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
        check: &'a QuestionCheck<'a>,
        options: &Options,
    ) -> Self {
        let system_message = options.messages.system_message.unwrap_or_default();
        Self {
            encoder,
            judged,
            inquiries,
            check,
            shown: inquiries.iter().map(Inquiry::show).collect(),
            settings: ChatSettings { kwargs: judged.kwargs.as_ref(), system_message },
            truncate: options.truncate,
            critique_rule: None,
            label_ids: HashMap::new(),
        }
    }

    /// Writes for a judge that may reason before its label.
    pub(crate) fn with_critique_rule(self, critique_rule: Option<&'a CritiqueRule>) -> Self {
        let encoder = self.encoder.with_thinking(critique_rule.is_some_and(|rule| rule.thinking));
        Self { encoder, critique_rule, ..self }
    }

    /// True if the template accepts the turns of the prompt in each question.
    pub(crate) fn accepts_turns(&self) -> bool {
        self.inquiries.iter().zip(&self.shown).all(|(inquiry, shown)| {
            let responses = vec!["a"; if inquiry.is_pair() { 2 } else { 1 }];
            let excerpt = Excerpt { responses, ..self.judged.excerpt(&[]) };
            inquiry.wording.render(&self.encoder, &excerpt, shown, self.settings).is_ok()
        })
    }

    /// Writes all questions. If one fails, so do the others of its round. All fail if they take too much memory.
    pub(crate) fn write<S: QuestionStore>(&mut self, layout: Layout) -> Result<Written<S::Stored>, ItemError> {
        let mut store = S::default();
        let mut questions = vec![Err(ItemErrorKind::Cancelled.into()); layout.questions()];

        for responses in layout.rounds() {
            let slots = self.slots(layout, &responses);
            let written = match self.write_round(&responses, &slots, &mut store) {
                Ok(written) => written,
                Err(error) => vec![Err(error); slots.len()],
            };
            store.check_limit()?;

            for (slot, question) in slots.iter().zip(written) {
                questions[slot.question] = question;
            }
        }

        let mut unopposed = Vec::new();
        for response in 0..layout.responses {
            let own = &mut questions[layout.all_pair_questions(response)];
            if !own.is_empty()
                && own.iter().all(is_too_long)
                && let Ok(draw) = self.write_draw(response, &mut store)
            {
                iter::zip(own, draw).for_each(|(place, question)| *place = question);
                unopposed.push(response);
            }
            store.check_limit()?;
        }
        Ok(Written { questions, unopposed })
    }

    /// Compares a response with itself, for each pair criterion. If that fits, only longer opponents do not.
    fn write_draw<S: QuestionStore>(
        &mut self,
        response: usize,
        store: &mut S,
    ) -> Result<Vec<Result<S::Stored, ItemError>>, ItemError> {
        let inquiries = (0..self.inquiries.len()).filter(|inquiry| self.inquiries[*inquiry].is_pair());
        let slots =
            inquiries.enumerate().map(|(question, inquiry)| Slot { question, inquiry, response, is_swapped: false });
        let slots = Vec::from_iter(slots);
        self.write_round(&[response; 2], &slots, store)
    }

    /// Lists the questions of the round about one response or two.
    fn slots(&self, layout: Layout, responses: &[usize]) -> Vec<Slot> {
        let is_pair = responses.len() == 2;

        let mut slots = Vec::new();
        for (position, &response) in responses.iter().enumerate() {
            let questions = if is_pair {
                layout.pair_questions(response, responses[1 - position])
            } else {
                layout.single_questions(response)
            };
            let inquiries = (0..self.inquiries.len()).filter(|inquiry| self.inquiries[*inquiry].is_pair() == is_pair);
            for (question, inquiry) in questions.zip(inquiries) {
                slots.push(Slot { question, inquiry, response, is_swapped: position == 1 });
            }
        }

        // the longest question most likely decides the cut
        slots.sort_by_key(|slot| Reverse(self.inquiries[slot.inquiry].bytes()));
        slots
    }

    /// Writes the questions of a round with as much of the judged text as fits all of them.
    fn write_round<S: QuestionStore>(
        &mut self,
        responses: &[usize],
        slots: &[Slot],
        store: &mut S,
    ) -> Result<Vec<Result<S::Stored, ItemError>>, ItemError> {
        let excerpt = self.judged.excerpt(responses);
        let mut len = excerpt.len();
        let mut truncated_from = None;
        let mut unread = RoundUnread::new();
        let notes: Vec<_> = responses.iter().copied().map(self.check.notes).collect::<Result<_, _>>()?;

        let mut questions = Vec::with_capacity(slots.len());
        while let Some(slot) = slots.get(questions.len()) {
            match self.draft(&excerpt, *slot, len) {
                Ok(mut draft) => {
                    draft.encoded.truncated_from = truncated_from;
                    let mut question = self.add_labels(slot.inquiry, draft);
                    if let Ok(Question { text, encoded, .. }) = &mut question {
                        encoded.unread = self.find_unread(*slot, responses, text, &mut unread)?;
                        if truncated_from.is_some() && excerpt.loses_question(self.truncate, len) {
                            encoded.unread.insert(TextKind::TruncatedQuestion);
                        }
                        encoded.add_notes(notes[usize::from(slot.is_swapped)]);
                    }
                    questions.push(question.map(|question| store.store(slot.response, question)));
                    store.check_limit()?;
                }
                Err(error @ ItemError { kind: ItemErrorKind::TooLong { tokens, .. }, .. })
                    if self.truncate != Truncate::None =>
                {
                    truncated_from.get_or_insert(tokens);
                    len = self.find_cut(&excerpt, *slot, len)?.ok_or(error)?;
                    questions.clear();
                }
                Err(error) => return Err(error),
            }
        }
        Ok(questions)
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
        Ok(if fitting > 0 { Some(fitting) } else { None })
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

    /// Returns the unread parts of a question. They are the same for all questions of a round that have one wording.
    fn find_unread(
        &self,
        slot: Slot,
        responses: &[usize],
        text: &str,
        known: &mut RoundUnread,
    ) -> Result<Unread, ItemError> {
        let inquiry = &self.inquiries[slot.inquiry];
        if let Some((_, unread)) = known.iter().find(|(kind, _)| *kind == inquiry.wording.kind) {
            return Ok(*unread);
        }

        let unread = self.check.find_unread(&self.encoder, inquiry, responses, text)?;
        known.push((inquiry.wording.kind, unread));
        Ok(unread)
    }

    fn add_labels(&mut self, inquiry: usize, draft: Draft) -> Result<Question, ItemError> {
        let Draft { text, encoded } = draft;

        let key = (inquiry, self.encoder.label_context(&text).to_owned());
        let labels = match (self.label_ids.get(&key), self.critique_rule) {
            (Some(labels), _) => Arc::clone(labels),
            (None, Some(critique_rule)) => {
                critique_rule.label_ids(&mut self.encoder, self.inquiries[inquiry].labels)?
            }
            (None, None) => self.encoder.label_ids(&text, &encoded.ids, self.inquiries[inquiry].labels)?,
        };
        self.label_ids.insert(key, Arc::clone(&labels));

        Ok(Question { text: text.to_text(), encoded, labels })
    }
}

fn is_too_long<Q>(question: &Result<Q, ItemError>) -> bool {
    matches!(question, Err(ItemError { kind: ItemErrorKind::TooLong { .. }, .. }))
}
