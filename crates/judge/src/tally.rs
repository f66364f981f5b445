//! Turns the logits of labels into verdicts and rewards. Everything is computed in f64, in the order of the criteria
//! and of the responses.
//!
//! The questions are ordered by the response that they show first. Those of one response are its criteria that are no
//! pairs, and then, for each of its opponents, the pair criteria.

use std::ops::Range;
use std::sync::Arc;

use protocol::{LabelLogits, Outputs};
use schemars::JsonSchema;
use serde::Serialize;

use crate::critique::NoVerdict;
use crate::echo::PlantedLabels;
use crate::file::{Formula, Pairing, ValueKind};
use crate::forfeit::Voids;
use crate::inquiry::Inquiry;
use crate::rubric::CriterionKind;

/// Maximum size of the text that stands for a criterion without a name.
const MAX_TEXT_BYTES: usize = 160;

/// The knowledge that turns the outputs for the questions of an item into judgements.
#[derive(Debug, Clone)]
pub struct Tally {
    layout: Layout,
    scales: Vec<Scale>,
    formula: Formula,
    min_mass: f64,
    /// For each response of a circle, the first one with the same text. Empty without a circle.
    first_equals: Vec<usize>,
    planted: PlantedLabels,
    /// The responses whose opponents are all too long. Each is compared with itself instead, which is a draw.
    unopposed: Vec<usize>,
}

/// The matter of a question, beside the response that it shows first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Topic<'a> {
    /// The name of the criterion, or else the start of its text.
    pub criterion: &'a str,
    /// Index of the second response of a pair.
    pub opponent: Option<usize>,
}

/// The places of the questions of an item.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Layout {
    pub(crate) responses: usize,
    /// Number of criteria that are asked about one response.
    singles: usize,
    /// Number of criteria that are asked about two.
    pairs: usize,
    /// True if a response meets only its two neighbours, and there are others.
    is_circle: bool,
}

/// The part of a criterion that gives its value.
#[derive(Debug, Clone)]
struct Scale {
    name: String,
    text: Arc<str>,
    weight: f64,
    kind: CriterionKind,
    value_kind: ValueKind,
    /// Number of earlier criteria that are pairs like this one, or no pairs like this one.
    position: usize,
    labels: Vec<String>,
    /// The value of each label of a choice or a rating.
    values: Vec<f64>,
}

/// The result for one response.
#[derive(Debug, Clone, PartialEq)]
pub struct Judgement {
    /// The reward, unless a verdict cannot be trusted.
    pub reward: Result<f32, LowMass>,
    /// The result of each criterion, in order.
    pub verdicts: Vec<Verdict>,
    /// True if a comparison without a verdict counts as lost.
    pub has_forfeit: bool,
}

/// The result of one criterion for one response.
#[derive(Debug, Clone, Default, PartialEq, Serialize, JsonSchema)]
pub struct Verdict {
    /// The name of the criterion, if it has one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The start of the text of a criterion without a name.
    #[serde(skip)]
    pub text: Arc<str>,
    /// The weight of the criterion.
    #[serde(skip)]
    pub weight: f32,
    /// The probability of yes or of a win, or its logit if the judge says so. The expected value of a choice or rating.
    pub value: f32,
    /// The probability that the answer begins with one of the labels. For a pair, the lowest of all its questions.
    pub label_mass: f32,
    /// The probability of each label, among the labels. For a pair, those of a win and of a loss.
    pub probabilities: Vec<f32>,
    /// The logit of yes, or the mean logit of a win.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logit: Option<f32>,
    /// For a pair, the mean difference between the probabilities of a win in the two orders.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disagreement: Option<f32>,
}

/// The model would not have answered with one of the labels, so their probabilities mean little.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error(
    "the labels {labels:?} of criterion {criterion} have a probability of {mass:.4} together, below the judge's \
     min_mass of {min_mass}: the model would answer otherwise; if that is frequent, use a larger model, or change \
     the wording, answer_start, labels or min_mass in a judge file"
)]
pub struct LowMass {
    /// The name of the criterion in quotes, or its index.
    criterion: String,
    labels: Vec<String>,
    mass: f64,
    min_mass: f64,
}

/// A verdict before it is rounded.
struct Reading {
    value: f64,
    mass: f64,
    probabilities: Vec<f64>,
    logit: Option<f64>,
    disagreement: Option<f64>,
    /// Number of comparisons without a verdict that count as lost.
    forfeits: usize,
}

/// The logits of two responses' labels, with the judged response first and then second. The error is a question without
/// a verdict.
type Comparison = Result<[LabelLogits; 2], usize>;

// === impl Layout ===

impl Layout {
    pub(crate) fn new(inquiries: &[Inquiry<'_>], responses: usize, pairing: Pairing) -> Self {
        let pairs = inquiries.iter().filter(|inquiry| inquiry.is_pair()).count();
        let is_circle = pairing == Pairing::Circle && pairs > 0 && responses > 3;
        Self { responses, singles: inquiries.len() - pairs, pairs, is_circle }
    }

    pub(crate) fn questions(&self) -> usize {
        self.responses.saturating_mul(self.questions_per_response())
    }

    fn questions_per_response(&self) -> usize {
        self.pairs.saturating_mul(self.opponent_count()).saturating_add(self.singles)
    }

    /// Returns the questions about one response alone.
    pub(crate) fn single_questions(&self, response: usize) -> Range<usize> {
        let start = response * self.questions_per_response();
        start..start + self.singles
    }

    /// Returns the questions that show two responses in this order.
    pub(crate) fn pair_questions(&self, first: usize, second: usize) -> Range<usize> {
        let earlier_opponents = self.opponents(first).partition_point(|opponent| *opponent < second);
        let start = self.single_questions(first).end + earlier_opponents * self.pairs;
        start..start + self.pairs
    }

    /// Returns the questions that show a response before any of its opponents.
    pub(crate) fn all_pair_questions(&self, first: usize) -> Range<usize> {
        self.single_questions(first).end..self.single_questions(first + 1).start
    }

    /// Lists the responses that are asked about together: each alone, and each pair once.
    pub(crate) fn rounds(&self) -> Vec<Vec<usize>> {
        let mut rounds = Vec::new();
        for first in 0..self.responses {
            if self.singles > 0 {
                rounds.push(vec![first]);
            }
            if self.pairs > 0 {
                let later = self.opponents(first).into_iter().filter(|second| *second > first);
                rounds.extend(later.map(|second| vec![first, second]));
            }
        }
        rounds
    }

    pub(crate) fn opponent_count(&self) -> usize {
        if self.is_circle { 2 } else { self.responses.saturating_sub(1) }
    }

    /// Lists the responses with which one is compared, in ascending order.
    fn opponents(&self, response: usize) -> Vec<usize> {
        if !self.is_circle {
            return (0..self.responses).filter(|other| *other != response).collect();
        }
        let previous = (response + self.responses - 1) % self.responses;
        let next = (response + 1) % self.responses;
        vec![previous.min(next), previous.max(next)]
    }
}

// === impl Tally ===

impl Tally {
    pub(crate) fn new(inquiries: &[Inquiry<'_>], layout: Layout, formula: Formula, min_mass: f64) -> Self {
        let mut scales = Vec::with_capacity(inquiries.len());
        for (index, inquiry) in inquiries.iter().enumerate() {
            let text = if inquiry.criterion.name.is_empty() { inquiry.criterion.text.as_str() } else { "" };
            scales.push(Scale {
                name: inquiry.criterion.name.clone(),
                text: text[..text.floor_char_boundary(MAX_TEXT_BYTES)].into(),
                weight: inquiry.criterion.weight,
                kind: inquiry.wording.kind,
                value_kind: inquiry.wording.section.value,
                position: inquiries[..index].iter().filter(|other| other.is_pair() == inquiry.is_pair()).count(),
                labels: inquiry.labels.to_vec(),
                values: inquiry.values(),
            });
        }
        Self {
            layout,
            scales,
            formula,
            min_mass,
            first_equals: Vec::new(),
            planted: PlantedLabels::default(),
            unopposed: Vec::new(),
        }
    }

    /// Notes which responses of a circle are equal.
    pub(crate) fn with_responses(mut self, texts: &[String]) -> Self {
        if self.layout.is_circle {
            self.first_equals = texts.iter().filter_map(|text| texts.iter().position(|other| other == text)).collect();
        }
        self
    }

    /// Notes the verdicts that responses have written themselves.
    pub(crate) fn with_planted(self, planted: PlantedLabels) -> Self {
        Self { planted, ..self }
    }

    /// Notes the responses that are compared with themselves.
    pub(crate) fn with_unopposed(self, unopposed: Vec<usize>) -> Self {
        Self { unopposed, ..self }
    }

    /// Checks the answer that follows a critique.
    ///
    /// # Errors
    /// If a response of the question has written the marker with the most probable label. Its own worst label
    /// counts all the same, or it could void a bad verdict.
    pub fn check_echo(&self, question: usize, outputs: &Outputs) -> Result<(), NoVerdict> {
        if self.planted.is_empty() {
            return Ok(());
        }

        let first = self.first_response(question);
        let (scale, opponent) = self.asked(question);
        let logits = LabelLogits::new(outputs, scale.labels.len()).logits;
        let mut verdicts = (0..logits.len()).filter(|&label| logits.iter().all(|other| *other <= logits[label]));

        let is_planted = |&label: &usize| {
            let mut shown = [first].into_iter().chain(opponent).enumerate();
            shown.any(|(place, response)| {
                self.planted.contains(response, &scale.labels[label]) && !scale.is_worst_for(place, label)
            })
        };
        if let Some(label) = verdicts.find(is_planted) {
            return Err(NoVerdict::Echoed(scale.labels[label].clone()));
        }
        Ok(())
    }

    /// Lists the pairs that decide about a response, with its text first. Equal responses of a circle have different
    /// neighbours, so they share their pairs and get equal rewards.
    fn deciding_pairs(&self, response: usize) -> Vec<[usize; 2]> {
        let mut pairs = Vec::new();
        for own in 0..self.layout.responses {
            if own == response || (self.layout.is_circle && self.first_equals[own] == self.first_equals[response]) {
                pairs.extend(self.layout.opponents(own).into_iter().map(|opponent| [own, opponent]));
            }
        }
        pairs
    }

    /// Returns the response that a question shows first.
    pub fn first_response(&self, question: usize) -> usize {
        question / self.layout.questions_per_response()
    }

    /// Returns the topic of a question.
    pub fn topic(&self, question: usize) -> Topic<'_> {
        let (scale, opponent) = self.asked(question);
        scale.topic(opponent)
    }

    /// Returns the criterion and the opponent in a question.
    fn asked(&self, question: usize) -> (&Scale, Option<usize>) {
        let (pairs, singles): (Vec<_>, Vec<_>) =
            self.scales.iter().partition(|scale| scale.kind == CriterionKind::Pair);

        let index = question % self.layout.questions_per_response();
        let Some(pair_index) = index.checked_sub(singles.len()) else { return (singles[index], None) };
        let opponents = self.layout.opponents(self.first_response(question));
        (pairs[pair_index % pairs.len()], Some(opponents[pair_index / pairs.len()]))
    }

    /// Returns the number of responses.
    pub fn responses(&self) -> usize {
        self.layout.responses
    }

    /// Returns the questions that show a response first. These ranges divide all questions.
    pub fn own_questions(&self, response: usize) -> Range<usize> {
        self.layout.single_questions(response).start..self.layout.single_questions(response + 1).start
    }

    /// Returns the questions that the judgement of a response needs: its own, then the other ones of its pairs.
    pub fn needed_questions(&self, response: usize) -> Vec<usize> {
        let mut questions: Vec<_> = self.own_questions(response).collect();
        if self.compares_responses() {
            for [own, opponent] in self.deciding_pairs(response) {
                if own != response {
                    questions.extend(self.layout.pair_questions(own, opponent));
                }
                questions.extend(self.layout.pair_questions(opponent, own));
            }
        }
        questions
    }

    /// True for the first of the questions that show the same two responses in the same order.
    pub fn begins_pair(&self, question: usize) -> bool {
        let Layout { singles, pairs, .. } = self.layout;
        let position = question % self.layout.questions_per_response();
        position >= singles && (position - singles).is_multiple_of(pairs)
    }

    /// True if a criterion is a pair, so that a reward depends on the other responses.
    pub fn compares_responses(&self) -> bool {
        self.layout.pairs > 0
    }

    /// Judges a response. `outputs` returns those of a question, if it has a verdict. If all [needed
    /// questions](Self::needed_questions) have one, it is asked for no others.
    ///
    /// # Errors
    /// A question without a verdict that the response cannot do without.
    pub fn judge<'a>(
        &self,
        response: usize,
        outputs: impl Fn(usize) -> Option<&'a Outputs>,
    ) -> Result<Judgement, usize> {
        let readings = self.scales.iter().map(|scale| self.read(scale, response, &outputs));
        let readings = readings.collect::<Result<Vec<_>, _>>()?;

        let reward =
            self.check_mass(&readings).map(|()| self.reward(readings.iter().map(|reading| reading.value)) as f32);
        let has_forfeit = readings.iter().any(|reading| reading.forfeits > 0);
        let verdicts = readings.into_iter().zip(&self.scales).map(|(reading, scale)| reading.round(scale));
        Ok(Judgement { reward, verdicts: verdicts.collect(), has_forfeit })
    }

    /// Reads the answers to one criterion for a response.
    fn read<'a>(
        &self,
        scale: &Scale,
        response: usize,
        outputs: impl Fn(usize) -> Option<&'a Outputs>,
    ) -> Result<Reading, usize> {
        let logits = |questions: Range<usize>| {
            let question = questions.start + scale.position;
            outputs(question).map(|outputs| LabelLogits::new(outputs, scale.labels.len())).ok_or(question)
        };
        if scale.kind != CriterionKind::Pair {
            return Ok(scale.read_single(&logits(self.layout.single_questions(response))?));
        }
        if self.unopposed.contains(&response) {
            let questions = self.layout.all_pair_questions(response);
            return Ok(scale.read_pairs(&[[logits(questions.clone())?, logits(questions)?]], 0));
        }

        self.read_comparisons(scale, response, |own, opponent| {
            Ok([logits(self.layout.pair_questions(own, opponent))?, logits(self.layout.pair_questions(opponent, own))?])
        })
    }

    /// Reads the comparisons of a response. One is [void](crate::forfeit) unless both of its orders have a verdict.
    fn read_comparisons(
        &self,
        scale: &Scale,
        response: usize,
        compare: impl Fn(usize, usize) -> Comparison,
    ) -> Result<Reading, usize> {
        let pairs = self.deciding_pairs(response);
        let mut comparisons: Vec<_> = pairs.iter().map(|[own, opponent]| compare(*own, *opponent)).collect();
        let verdicts = comparisons.iter().filter(|comparison| self.counts(comparison)).count();

        let mut forfeits = 0;
        if verdicts < pairs.len() {
            let voids = self.find_voids(compare);
            forfeits = pairs.iter().filter(|[own, opponent]| voids.is_forfeit(*own, *opponent)).count();
        }

        // otherwise the void comparisons stay, and tell why there is no score
        if verdicts > 0 && verdicts >= forfeits {
            comparisons.retain(|comparison| self.counts(comparison));
        }
        let comparisons = comparisons.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok(scale.read_pairs(&comparisons, forfeits))
    }

    fn find_voids(&self, compare: impl Fn(usize, usize) -> Comparison) -> Voids {
        let comparisons = (0..self.layout.responses).map(|own| {
            let opponents = self.layout.opponents(own).into_iter();
            opponents.map(|opponent| (opponent, !self.counts(&compare(own, opponent)))).collect()
        });
        Voids::new(comparisons.collect())
    }

    fn counts(&self, comparison: &Comparison) -> bool {
        comparison.as_ref().is_ok_and(|orders| orders.iter().all(|order| order.mass() >= self.min_mass))
    }

    fn check_mass(&self, readings: &[Reading]) -> Result<(), LowMass> {
        let Some(index) = readings.iter().position(|reading| reading.mass < self.min_mass) else { return Ok(()) };

        let Scale { name, labels, .. } = &self.scales[index];
        let criterion = if name.is_empty() { index.to_string() } else { format!("{name:?}") };
        Err(LowMass { criterion, labels: labels.clone(), mass: readings[index].mass, min_mass: self.min_mass })
    }

    /// Returns the reward of a response that has the worst value of each criterion.
    pub(crate) fn lowest_reward(&self) -> Option<f32> {
        let values: Vec<f64> = self.scales.iter().map(Scale::worst_value).collect::<Option<_>>()?;
        Some(self.reward(values) as f32)
    }

    fn reward(&self, values: impl IntoIterator<Item = f64>) -> f64 {
        let mut sum = 0.0;
        let mut positive_weights = 0.0;
        let mut all_weights = 0.0;
        for (scale, value) in self.scales.iter().zip(values).filter(|(scale, _)| scale.weight != 0.0) {
            let value = if self.formula == Formula::Mean { scale.to_unit_range(value) } else { value };
            sum += scale.weight * value;
            positive_weights += scale.weight.max(0.0);
            all_weights += scale.weight.abs();
        }

        let divisor = if positive_weights > 0.0 { positive_weights } else { all_weights };
        if self.formula == Formula::Mean && divisor > 0.0 { sum / divisor } else { sum }
    }
}

// === impl Scale ===

impl Scale {
    fn topic(&self, opponent: Option<usize>) -> Topic<'_> {
        Topic { criterion: if self.name.is_empty() { &self.text } else { &self.name }, opponent }
    }

    fn read_single(&self, labels: &LabelLogits) -> Reading {
        let probabilities = labels.probabilities();
        let logit = if self.kind.is_binary() { Some(difference(labels)) } else { None };
        let value = match logit {
            Some(logit) if self.value_kind == ValueKind::Logit => logit,
            Some(logit) => sigmoid(logit),
            None => probabilities.iter().zip(&self.values).map(|(probability, value)| probability * value).sum(),
        };
        Reading { value, mass: labels.mass(), probabilities, logit, disagreement: None, forfeits: 0 }
    }

    /// Reads the comparisons with each opponent. In each, the judged response is first, and then second.
    ///
    /// A forfeit is a win with the probability 0. A logit has no lowest value, so there it is a loss by the widest margin.
    fn read_pairs(&self, comparisons: &[[LabelLogits; 2]], forfeits: usize) -> Reading {
        let mut logit = 0.0;
        let mut win = 0.0;
        let mut disagreement = 0.0;
        let mut widest_margin: f64 = 0.0;
        for [first, second] in comparisons {
            let as_first = difference(first);
            let as_second = -difference(second);
            let margin = (as_first + as_second) / 2.0;
            logit += margin;
            win += sigmoid(margin);
            disagreement += (sigmoid(as_first) - sigmoid(as_second)).abs();
            widest_margin = widest_margin.max(margin.abs());
        }

        // a criterion with a negative weight punishes a win
        if self.weight < 0.0 {
            logit += widest_margin * forfeits as f64;
            win += forfeits as f64;
        } else {
            logit -= widest_margin * forfeits as f64;
        }
        let [logit, win] = [logit, win].map(|sum| sum / (comparisons.len() + forfeits) as f64);

        Reading {
            value: if self.value_kind == ValueKind::Logit { logit } else { win },
            mass: comparisons.iter().flatten().map(LabelLogits::mass).fold(1.0, f64::min),
            probabilities: vec![win, 1.0 - win],
            logit: Some(logit),
            disagreement: Some(disagreement / comparisons.len() as f64),
            forfeits,
        }
    }

    /// True if a label adds least to the reward of the response that a question shows at this place.
    fn is_worst_for(&self, place: usize, label: usize) -> bool {
        if !self.kind.is_binary() {
            return self.worst_value() == Some(self.values[label]);
        }
        // the first label says yes, or that the first response wins
        let is_chosen = label == place;
        if self.weight < 0.0 { is_chosen } else { !is_chosen }
    }

    /// Returns the value that adds least to the reward. A logit has no bounds.
    fn worst_value(&self) -> Option<f64> {
        if self.value_kind == ValueKind::Logit && self.weight != 0.0 {
            return None;
        }
        let [lowest, highest] = if self.kind.is_binary() { [0.0, 1.0] } else { self.range() };
        Some(if self.weight < 0.0 { highest } else { lowest })
    }

    /// Returns the lowest and the highest value of a choice or a rating.
    fn range(&self) -> [f64; 2] {
        self.values
            .iter()
            .fold([f64::MAX, f64::MIN], |[lowest, highest], value| [value.min(lowest), value.max(highest)])
    }

    /// Maps the lowest value of a choice or a rating to 0, and the highest to 1.
    fn to_unit_range(&self, value: f64) -> f64 {
        if self.kind.is_binary() {
            return value;
        }
        let [lowest, highest] = self.range();
        ((value - lowest) / (highest - lowest)).clamp(0.0, 1.0)
    }
}

fn difference(labels: &LabelLogits) -> f64 {
    labels.logits[0] - labels.logits[1]
}

fn sigmoid(logit: f64) -> f64 {
    1.0 / (1.0 + (-logit).exp())
}

// === impl Reading ===

impl Reading {
    fn round(self, scale: &Scale) -> Verdict {
        Verdict {
            name: scale.name.clone(),
            text: Arc::clone(&scale.text),
            weight: scale.weight as f32,
            value: self.value as f32,
            label_mass: self.mass as f32,
            probabilities: self.probabilities.into_iter().map(|probability| probability as f32).collect(),
            logit: self.logit.map(|logit| logit as f32),
            disagreement: self.disagreement.map(|disagreement| disagreement as f32),
        }
    }
}
