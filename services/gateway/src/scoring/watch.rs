//! Adds an answered call to its run: all scores to the statistics, and some groups to the checks and the samples.
//! Calls of all routes pass here, with raw scores, whether or not these were cached.

use std::iter;

use proto::v1::Status;
use protocol::ReadoutKind;
use reward::{MissingReward, ResponseNumber, Reward, RewardKind, RewardPart, ScoreSource};
use tracing::Span;

use super::answer::{Answer, RawAnswers};
use super::caller::Caller;
use super::check_queue::{CheckJob, CheckQueue};
use super::input::ScoreInput;
use super::options::CallOptions;
use super::reservation::answer_bytes;
use super::sample_row::{CheckScores, SampleRow};
use crate::metrics::{self, Owner};
use crate::runs::{
    BoundSums, CallScores, CheckSums, GroupOffer, NamedMeans, RunId, RunWatch, SingleResponse, UsedPin, VerdictSummary,
};

/// A call with one answer for each conversation.
pub(super) struct AnsweredCall<'a> {
    pub(super) runs: &'a RunWatch,
    pub(super) run: &'a RunId,
    pub(super) caller: &'a Caller,
    pub(super) options: &'a CallOptions,
    pub(super) inputs: &'a [ScoreInput],
    pub(super) raw: &'a RawAnswers,
}

/// Least size of a conversation's result in a row.
const MIN_RESULT_BYTES: usize = 32;

impl AnsweredCall<'_> {
    /// Records the call in its run, and in the metrics of its `owner`. `queue` is that of the reward's checks.
    pub(super) fn record(&self, owner: &Owner, queue: Option<&CheckQueue>) {
        // features, labels and states are no rewards
        let has_rewards = self.options.kind() == ReadoutKind::Score && !self.inputs.iter().any(|input| input.is_state);
        if !has_rewards || self.caller.is_probe {
            return;
        }

        let mut indices = Vec::new();
        let needs_groups = self.runs.samples.is_some() || !self.options.reward.definition.checks.is_empty();
        if needs_groups && !self.options.has_generation() {
            indices.extend((0..self.inputs.len()).filter(|index| self.inputs[*index].content.is_ok()));
            indices.sort_by_key(|index| self.prompt_hash(*index));
        }
        let groups: Vec<_> = indices.chunk_by(|a, b| self.is_same_group(*a, *b)).collect();

        let scores = self.scores(&groups);
        if !scores.responses.is_empty() || scores.unscored > 0 {
            metrics::record_scores(owner, scores.responses.iter().map(|response| response.score));
            self.runs.statistics.record(&self.caller.tenant, owner, self.run, scores);
        }

        for group in groups {
            let time = self.runs.statistics.now();
            // a group that is checked becomes a sample afterwards, with those scores
            if !queue.is_some_and(|queue| self.offer_to_checks(queue, group, time)) {
                self.offer_sample(group, time, &[]);
            }
        }
    }

    fn scores(&self, groups: &[&[usize]]) -> CallScores {
        let mut checks = Vec::new();
        for check in &self.options.reward.definition.checks {
            let ScoreSource::Column(column) = &check.source else { continue };
            let mut sums = CheckSums::new(&check.name, 0);
            for group in groups {
                let responses =
                    self.beside_rewards(group, |input, index| self.inputs[input].number(column, index).get());
                // this text is stored, so it must not quote a cell
                let checked =
                    sums.count(&responses, || ResponseNumber::Absent.require(column).err().unwrap_or_default());
                self.add_group(&mut sums, group, &checked);
            }
            checks.push(sums);
        }

        let inputs = iter::zip(&self.raw.answers, &self.raw.outlines);
        let conversations = inputs.flat_map(|(answers, outlines)| iter::zip(answers, outlines));
        // clients send the responses of an outage again
        let is_final = |answer: &Answer| !matches!(answer.status(), Status::Unavailable | Status::DeadlineExceeded);
        let unscored = conversations.clone().filter(|(answer, _)| answer.result.is_err() && is_final(answer));
        let has_row_rubric = self.inputs.iter().flat_map(|input| &input.rubric).any(|rubric| rubric.is_of_row());
        CallScores {
            responses: conversations.filter_map(|(answer, outline)| answer.scored_response(*outline)).collect(),
            unscored: self.answers().filter(|answer| answer.result.is_err()).count() as u64,
            unscored_lengths: unscored.filter_map(|(_, outline)| Some(outline.split?.response_characters)).collect(),
            verdicts: VerdictSummary::new(self.answers().flat_map(|answer| &answer.verdicts), has_row_rubric),
            parts: NamedMeans::new(self.part_scores().map(|(part, score)| (part.name.as_str(), score))),
            part_values: NamedMeans::new(
                self.part_scores().map(|(part, score)| (part.name.as_str(), part.value(score) as f32)),
            ),
            bounds: self.bounds(),
            checks,
            generation: self.generation(self.answers()),
            is_pinned: self.options.has_generation(),
            key_pin: self.key_pin(),
            received: self.caller.received,
        }
    }

    fn key_pin(&self) -> Option<UsedPin> {
        let key = &self.caller.key.as_ref()?.key;
        if !key.is_pinned() {
            return None;
        }
        let generations = self.raw.weights.iter().flatten().map(|version| version.generation).collect();
        Some(UsedPin { key: key.id.to_string(), generations })
    }

    /// Returns the score of each part, for each response that has a reward.
    fn part_scores(&self) -> impl Iterator<Item = (&RewardPart, f32)> {
        let scored = self.answers().filter(|answer| answer.result.is_ok());
        let parts = scored.flat_map(|answer| iter::zip(self.options.reward.parts(), &answer.part_scores));
        parts.filter_map(|(part, found)| Some((part, found.score?)))
    }

    fn bounds(&self) -> BoundSums {
        let outside = self
            .part_scores()
            .filter_map(|(part, score)| Some((part.name.as_str(), f32::from(!part.range?.contains(score)))));

        // Only a file's number counts: Python sends any number, and replaces it. A part alone has another unit.
        let Reward { kind, options, .. } = &*self.options.reward.definition;
        let mut below_fallback = 0;
        if *kind == RewardKind::File
            && self.options.merged.normalize != Some(true)
            && let Some(fallback) = options.missing.and_then(MissingReward::number)
        {
            let rewards = self.answers().flat_map(|answer| &answer.result);
            below_fallback = rewards.filter(|reward| reward.outputs.score < fallback).count() as u64;
        }
        BoundSums { outside: NamedMeans::new(outside), below_fallback }
    }

    /// Queues a group if it is drawn for a check. Returns false if it is not, or finds no room.
    fn offer_to_checks(&self, queue: &CheckQueue, group: &[usize], time: f64) -> bool {
        let draw = queue.draw(self.single_prompt(group), time);
        let checks = self.options.reward.checks.iter().enumerate();
        let mut drawn = checks.filter(|(_, check)| draw < check.definition.share).peekable();
        if drawn.peek().is_none() || self.answers_of(group).all(|answer| answer.result.is_err()) {
            return false;
        }

        let inputs = || group.iter().map(|index| &self.inputs[*index]);
        let bytes = inputs().map(|input| self.text_bytes(input) + input.json_bytes + answer_bytes(self.options, input));
        let bytes = bytes.sum();
        let mut tickets = Vec::new();
        for (index, check) in drawn {
            if let Some(ticket) = queue.reserve(index, bytes) {
                tickets.push(ticket);
            } else {
                let problem = "too many groups wait for it: lower its share".to_owned();
                self.record_check(group, &CheckScores { name: &check.definition.name, answers: Vec::new(), problem });
            }
        }
        if tickets.is_empty() {
            return false;
        }

        queue.push(CheckJob {
            // the trace of the call ends with its answer
            caller: Caller { span: Span::none(), ..self.caller.clone() },
            options: self.options.clone(),
            inputs: inputs().cloned().collect(),
            raw: RawAnswers {
                answers: group.iter().map(|index| self.raw.answers[*index].clone()).collect(),
                outlines: group.iter().map(|index| self.raw.outlines[*index].clone()).collect(),
                weights: None,
                times: self.raw.times,
            },
            run: self.run.clone(),
            time,
            tickets,
        });
        true
    }

    /// Adds the scores that a check's model has given to a group to the run.
    pub(super) fn record_check(&self, group: &[usize], check: &CheckScores<'_>) {
        if !check.problem.is_empty() {
            tracing::debug!(reward = self.run.model, check = check.name, reason = check.problem, "responses skipped");
        }
        let mut sums = CheckSums::new(check.name, self.generation(check.answers.iter().flatten()));
        let responses = self.beside_rewards(group, |input, index| check.score(input, index));
        let checked = sums.count(&responses, || check.problem.clone());
        self.add_group(&mut sums, group, &checked);

        let owner = Owner { model: self.run.model.clone(), tenant: self.runs.accounts.metrics_label(&self.run.tenant) };
        metrics::count_skipped(&owner, check.name, sums.skipped);
        let statistics = &self.runs.statistics;
        statistics.record_check(self.run, self.generation(self.answers_of(group)), sums, statistics.now());
    }

    /// Adds a group to the sums of a check. A single response counts later, with the others to its prompt.
    fn add_group(&self, sums: &mut CheckSums, group: &[usize], checked: &[(f32, f32)]) {
        if let (Some(prompt_hash), &[scores]) = (self.single_prompt(group), checked) {
            let generations = [self.generation(self.answers_of(group)), sums.generation];
            self.runs.statistics.join_single(self.run, &sums.name, SingleResponse { prompt_hash, scores, generations });
        } else {
            sums.add_group(checked);
        }
    }

    /// Returns each reward of a group beside a check's score. That takes the indices of an input and its conversation.
    fn beside_rewards(&self, group: &[usize], check: impl Fn(usize, usize) -> Option<f32>) -> Vec<(f32, Option<f32>)> {
        let mut responses = Vec::new();
        for &input in group {
            for (index, answer) in self.raw.answers[input].iter().enumerate() {
                responses.extend(answer.result.iter().map(|reward| (reward.outputs.score, check(input, index))));
            }
        }
        responses
    }

    /// Offers the inputs with one prompt as one sample. Each input becomes a row.
    pub(super) fn offer_sample(&self, group: &[usize], time: f64, checks: &[CheckScores<'_>]) {
        let Some(samples) = &self.runs.samples else { return };
        let generation = self.generation(self.answers_of(group));
        let critiques = self.answers_of(group).flat_map(|answer| &answer.critiques).map(|critique| critique.text.len());
        let offer = GroupOffer {
            join_key: self.single_prompt(group).map(|hash| hash ^ generation),
            has_unscored: self.answers_of(group).any(|answer| answer.result.is_err()),
            bytes: group.iter().map(|index| self.text_bytes(&self.inputs[*index])).chain(critiques).sum(),
            time,
        };

        samples.offer(self.run, offer, |id| {
            let rows = group.iter().map(|&index| SampleRow {
                group: id,
                generation,
                options: self.options,
                input: &self.inputs[index],
                answers: &self.raw.answers[index],
                time,
                checks,
                index,
            });
            rows.filter_map(|row| row.to_line()).collect()
        });
    }

    /// Returns the approximate size of an input as a row.
    fn text_bytes(&self, input: &ScoreInput) -> usize {
        // one rubric of a call can stand in all its rows
        let rubric = input.rubric.as_ref().map_or(0, |rubric| rubric.row_bytes());
        let criteria: usize = self.options.criteria(input).iter().map(|criterion| criterion.text.len()).sum();
        input.texts.prompt + input.texts.all_responses + input.conversations * MIN_RESULT_BYTES + rubric + criteria
    }

    /// Returns the generation of some answers, or else the one that is served.
    fn generation<'a>(&self, mut answers: impl Iterator<Item = &'a Answer>) -> u64 {
        match answers.find_map(|answer| answer.result.as_ref().ok()) {
            Some(score) => score.stamp.generation,
            None => self.options.reward.served_version().map_or(0, |version| version.generation),
        }
    }

    /// Returns the hash of the prompt of a group that has only one response.
    fn single_prompt(&self, group: &[usize]) -> Option<u64> {
        match *group {
            [index] if self.inputs[index].conversations == 1 => self.prompt_hash(index),
            _ => None,
        }
    }

    fn answers_of(&self, group: &[usize]) -> impl Iterator<Item = &Answer> {
        group.iter().flat_map(|index| &self.raw.answers[*index])
    }

    fn is_same_group(&self, first: usize, second: usize) -> bool {
        self.prompt_hash(first).is_some() && self.prompt_hash(first) == self.prompt_hash(second)
    }

    fn prompt_hash(&self, index: usize) -> Option<u64> {
        Some(self.raw.outlines[index].first()?.split?.prompt_hash)
    }

    fn answers(&self) -> impl Iterator<Item = &Answer> + Clone {
        self.raw.answers.iter().flatten()
    }
}
