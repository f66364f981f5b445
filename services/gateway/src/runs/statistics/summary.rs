//! The figures of a set of scores. Summaries can be merged, so they have a fixed size for any number of scores.
//!
//! A group is two or more scored responses to one prompt in one call. GRPO learns only from the differences within a
//! group, so length is compared there. Across prompts, the length of the prompt would hide the effect.

use proto::v1;
use serde::{Deserialize, Serialize};

use super::ScoredResponse;
use super::moments::ScoreMoments;

/// Sums over scores, their responses and their groups.
#[derive(Debug, Clone, Copy, Default, Deserialize, Serialize)]
pub(super) struct ScoreSummary {
    moments: ScoreMoments,
    repeated: u64,

    /// Number of responses whose length is known, with or without a score.
    measured_responses: u64,
    response_characters: u64,

    groups: u64,
    groups_without_spread: u64,
    /// Number of groups with spread and a single longest response.
    groups_with_longest: u64,
    longest_wins: u64,
    /// The expected number of these wins if length had no effect.
    chance_wins: f64,
}

// === impl ScoreSummary ===

impl ScoreSummary {
    /// Summarizes the responses of a call, of which `repeated` were scored before. Sorts them by prompt.
    pub(super) fn of_call(responses: &mut [ScoredResponse], repeated: u64, unscored_lengths: &[usize]) -> Self {
        let mut summary = Self { repeated, ..Self::default() };
        for response in &*responses {
            let moments = ScoreMoments::single(response.score, response.tokens, response.truncated);
            summary.moments = summary.moments.merge(moments);
        }
        // a policy that outgrows the length limit gets no scores
        for length in responses.iter().filter_map(characters).chain(unscored_lengths.iter().copied()) {
            summary.measured_responses += 1;
            summary.response_characters += length as u64;
        }

        responses.sort_unstable_by_key(prompt_hash);
        for group in responses.chunk_by(|a, b| prompt_hash(a).is_some() && prompt_hash(a) == prompt_hash(b)) {
            summary.add_group(group);
        }
        summary
    }

    fn add_group(&mut self, group: &[ScoredResponse]) {
        let [first, _, ..] = group else { return };
        self.groups += 1;
        if group.iter().all(|response| response.score == first.score) {
            self.groups_without_spread += 1;
            return;
        }

        let longest = group.iter().max_by_key(|response| characters(response)).unwrap_or(first);
        if group.iter().filter(|response| characters(response) == characters(longest)).count() > 1 {
            return;
        }

        let beaten = group.iter().filter(|response| response.score < longest.score).count();
        self.groups_with_longest += 1;
        self.longest_wins += u64::from(beaten == group.len() - 1);

        // no response wins if the best ones are tied
        let best_score = group.iter().map(|response| response.score).fold(f32::MIN, f32::max);
        if group.iter().filter(|response| response.score == best_score).count() == 1 {
            self.chance_wins += 1.0 / group.len() as f64;
        }
    }

    /// Returns the number of scores.
    pub(super) fn scores(&self) -> u64 {
        self.moments.count()
    }

    /// Returns the summary of both sets of scores together.
    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            moments: self.moments.merge(other.moments),
            repeated: self.repeated + other.repeated,
            measured_responses: self.measured_responses + other.measured_responses,
            response_characters: self.response_characters + other.response_characters,
            groups: self.groups + other.groups,
            groups_without_spread: self.groups_without_spread + other.groups_without_spread,
            groups_with_longest: self.groups_with_longest + other.groups_with_longest,
            longest_wins: self.longest_wins + other.longest_wins,
            chance_wins: self.chance_wins + other.chance_wins,
        }
    }

    /// Returns the figures as the API reports them, without a histogram.
    pub(super) fn to_spread(self, generation: u64) -> v1::ScoreSpread {
        v1::ScoreSpread {
            generation,
            mean_response_characters: ratio(self.response_characters as f64, self.measured_responses),
            repeated: ratio(self.repeated as f64, self.scores()),
            groups: self.groups,
            without_spread: ratio(self.groups_without_spread as f64, self.groups),
            groups_with_longest: self.groups_with_longest,
            longest_wins: ratio(self.longest_wins as f64, self.groups_with_longest),
            longest_wins_by_chance: ratio(self.chance_wins, self.groups_with_longest),
            ..self.moments.to_spread()
        }
    }
}

fn prompt_hash(response: &ScoredResponse) -> Option<u64> {
    response.outline.split.map(|split| split.prompt_hash)
}

fn characters(response: &ScoredResponse) -> Option<usize> {
    response.outline.split.map(|split| split.response_characters)
}

fn ratio(sum: f64, count: u64) -> Option<f64> {
    (count > 0).then(|| sum / count as f64)
}
