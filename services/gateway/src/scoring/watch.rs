//! Adds an answered call to its run: all scores to the statistics, and some groups to the samples. Calls of all routes
//! pass here, with raw scores, whether or not these were cached.

use std::iter;

use protocol::ReadoutKind;

use super::answer::{Answer, RawAnswers};
use super::caller::Caller;
use super::input::ScoreInput;
use super::options::CallOptions;
use super::sample_row::SampleRow;
use crate::metrics::{self, Owner};
use crate::runs::{CallScores, GroupOffer, RunWatch, SampleStore, VerdictSummary};

/// A call with one answer for each conversation.
pub(super) struct AnsweredCall<'a> {
    pub(super) caller: &'a Caller,
    pub(super) options: &'a CallOptions,
    pub(super) inputs: &'a [ScoreInput],
    pub(super) raw: &'a RawAnswers,
}

/// Least size of a conversation's result in a row.
const MIN_RESULT_BYTES: usize = 32;

impl AnsweredCall<'_> {
    /// Records the call in its `run`, and in the metrics of its `owner`.
    pub(super) fn record(&self, runs: &RunWatch, owner: &Owner, run: &Owner) {
        // features, labels and states are no rewards
        let has_rewards = self.options.kind == ReadoutKind::Score && !self.inputs.iter().any(|input| input.is_state);
        if !has_rewards || self.caller.is_probe {
            return;
        }

        let scores = self.scores();
        let generation = scores.generation;
        if !scores.responses.is_empty() || scores.unscored > 0 {
            metrics::record_scores(owner, scores.responses.iter().map(|response| response.score));
            runs.statistics.record(&self.caller.tenant, owner, run, scores);
        }

        if let Some(samples) = &runs.samples
            && self.options.generation.is_none()
        {
            self.offer_groups(samples, run, generation);
        }
    }

    fn scores(&self) -> CallScores {
        let generation = match self.answers().find_map(|answer| answer.result.as_ref().ok()) {
            Some(score) => score.stamp.generation,
            None => self.options.model.served_version().map_or(0, |version| version.generation),
        };

        let inputs = iter::zip(&self.raw.answers, &self.raw.outlines);
        let conversations = inputs.flat_map(|(answers, outlines)| iter::zip(answers, outlines));
        CallScores {
            responses: conversations.filter_map(|(answer, outline)| answer.scored_response(*outline)).collect(),
            unscored: self.answers().filter(|answer| answer.result.is_err()).count() as u64,
            verdicts: VerdictSummary::new(self.answers().flat_map(|answer| &answer.verdicts)),
            generation,
            is_pinned: self.options.generation.is_some(),
            received: self.caller.received,
        }
    }

    /// Offers the inputs with one prompt as one group. Each input becomes a row.
    fn offer_groups(&self, samples: &SampleStore, run: &Owner, generation: u64) {
        let mut indices: Vec<_> = (0..self.inputs.len()).filter(|index| self.inputs[*index].content.is_ok()).collect();
        indices.sort_by_key(|index| self.prompt_hash(*index));

        for group in indices.chunk_by(|a, b| self.is_same_group(*a, *b)) {
            samples.offer(run, self.describe(group, generation), |id| {
                let rows = group.iter().map(|index| SampleRow {
                    group: id,
                    generation,
                    options: self.options,
                    input: &self.inputs[*index],
                    answers: &self.raw.answers[*index],
                });
                rows.filter_map(|row| row.to_line()).collect()
            });
        }
    }

    fn describe(&self, group: &[usize], generation: u64) -> GroupOffer {
        let mut bytes = 0;
        let mut has_unscored = false;
        for index in group {
            let input = &self.inputs[*index];
            bytes += input.texts.prompt + input.texts.all_responses + input.conversations * MIN_RESULT_BYTES;
            // one rubric of a call can stand in all its rows
            bytes += input.rubric.as_ref().map_or(0, |rubric| rubric.row_bytes());
            bytes += self.options.criteria(input).iter().map(|each| each.text.len()).sum::<usize>();
            has_unscored |= self.raw.answers[*index].iter().any(|answer| answer.result.is_err());
        }

        let join_key = match *group {
            [index] if self.inputs[index].conversations == 1 => self.prompt_hash(index).map(|hash| hash ^ generation),
            _ => None,
        };
        GroupOffer { join_key, has_unscored, bytes }
    }

    fn is_same_group(&self, first: usize, second: usize) -> bool {
        self.prompt_hash(first).is_some() && self.prompt_hash(first) == self.prompt_hash(second)
    }

    fn prompt_hash(&self, index: usize) -> Option<u64> {
        Some(self.raw.outlines[index].first()?.split?.prompt_hash)
    }

    fn answers(&self) -> impl Iterator<Item = &Answer> {
        self.raw.answers.iter().flatten()
    }
}
