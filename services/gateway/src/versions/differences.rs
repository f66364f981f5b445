//! The differences between the scores that two versions give to the same conversations.

use proto::v1::{ComparedConversation, ComparedPair, VersionComparison};

/// Sums up the differences, and remembers the pairs whose order differs the most.
#[derive(Debug, Default)]
pub struct ScoreDifferences {
    count: u64,
    mean: f64,
    /// Sum of the squares of the deviations from the mean.
    squared_deviations: f64,
    greatest: f64,
    advantages: AdvantageStats,
    /// Pairs of responses to one prompt.
    group_pairs: PairStats,
    /// Pairs of conversations without others of their prompt.
    single_pairs: PairStats,
    /// These conversations, to pair the next ones with.
    singles: Vec<SingleConversation>,
}

/// A conversation without others of its prompt.
#[derive(Debug)]
struct SingleConversation {
    conversation: ComparedConversation,
    is_shown: bool,
}

/// The advantages within groups, from which RL learns: each is a score minus the mean of its group.
#[derive(Debug, Default)]
struct AdvantageStats {
    groups: u64,
    count: u64,
    /// Number of those whose sign differs between the versions.
    flipped: u64,
    served_squares: f64,
    error_squares: f64,
}

/// The pairs of one kind.
#[derive(Debug, Default)]
struct PairStats {
    pairs: u64,
    /// Number of pairs that both versions order in the same way.
    agreed: u64,
    worst: Vec<ComparedPair>,
}

/// Number of pairs to remember.
const MAX_WORST_PAIRS: usize = 10;
/// Maximum number of single conversations that others are paired with.
const MAX_SINGLES: usize = 10_000;

// === impl ScoreDifferences ===

impl ScoreDifferences {
    /// Adds all conversations of one prompt. They are among the worst pairs only if `is_shown` is true.
    pub fn add_group(&mut self, group: &[ComparedConversation], is_shown: bool) {
        // Welford's algorithm
        for conversation in group {
            let difference = f64::from(conversation.compared) - f64::from(conversation.served);
            self.count += 1;
            let deviation = difference - self.mean;
            self.mean += deviation / self.count as f64;
            self.squared_deviations += deviation * (difference - self.mean);
            self.greatest = self.greatest.max(difference.abs());
        }

        for (index, first) in group.iter().enumerate() {
            for second in &group[index + 1..] {
                self.group_pairs.add(first, second, is_shown);
            }
        }
        if group.len() > 1 {
            self.advantages.add(group);
        }
    }

    /// Adds conversations of one prompt that have arrived together. A single one is paired with other single ones.
    pub(super) fn add(&mut self, group: Vec<ComparedConversation>, is_shown: bool) {
        self.add_group(&group, is_shown);
        if let Ok([conversation]) = <[_; 1]>::try_from(group) {
            // nobody compares the scores of different tenants with each other
            for single in self.singles.iter().filter(|single| single.conversation.tenant == conversation.tenant) {
                self.single_pairs.add(&single.conversation, &conversation, is_shown && single.is_shown);
            }
            if self.singles.len() < MAX_SINGLES {
                self.singles.push(SingleConversation { conversation, is_shown });
            }
        }
    }

    /// Returns the number of conversations.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the comparison so far, without the fields that only its caller knows.
    pub fn comparison(&self) -> VersionComparison {
        let stats = if self.group_pairs.pairs > 0 { &self.group_pairs } else { &self.single_pairs };
        let AdvantageStats { groups, count, flipped, served_squares, error_squares } = self.advantages;
        VersionComparison {
            conversations: self.count,
            mean: self.mean,
            deviation: (self.squared_deviations / self.count.saturating_sub(1).max(1) as f64).sqrt(),
            greatest: self.greatest,
            pairs: stats.pairs,
            agreement: if stats.pairs == 0 { 0.0 } else { stats.agreed as f64 / stats.pairs as f64 },
            worst: stats.worst.clone(),
            groups: Some(groups),
            advantages: count,
            flipped_advantages: flipped,
            group_spread: (served_squares / count.max(1) as f64).sqrt(),
            group_error: (error_squares / count.max(1) as f64).sqrt(),
            ..VersionComparison::default()
        }
    }
}

// === impl AdvantageStats ===

impl AdvantageStats {
    fn add(&mut self, group: &[ComparedConversation]) {
        let served_mean = group.iter().map(|it| f64::from(it.served)).sum::<f64>() / group.len() as f64;
        let compared_mean = group.iter().map(|it| f64::from(it.compared)).sum::<f64>() / group.len() as f64;

        self.groups += 1;
        for conversation in group {
            let served = f64::from(conversation.served) - served_mean;
            let compared = f64::from(conversation.compared) - compared_mean;
            self.count += 1;
            self.flipped += u64::from(served * compared < 0.0);
            self.served_squares += served.powi(2);
            self.error_squares += (compared - served).powi(2);
        }
    }
}

// === impl PairStats ===

impl PairStats {
    fn add(&mut self, first: &ComparedConversation, second: &ComparedConversation, is_shown: bool) {
        self.pairs += 1;
        if first.served.partial_cmp(&second.served) == first.compared.partial_cmp(&second.compared) {
            self.agreed += 1;
        } else if is_shown {
            let (higher, lower) = if first.served >= second.served { (first, second) } else { (second, first) };
            self.remember(higher, lower);
        }
    }

    /// Remembers a pair if it is among the worst. Each conversation is in one pair only: one whose score has changed a
    /// lot would fill the list.
    fn remember(&mut self, higher: &ComparedConversation, lower: &ComparedConversation) {
        let new_gap = gap(higher, lower);
        let is_worse = |pair: &ComparedPair| pair_gap(pair) >= new_gap;
        let overlaps = |pair: &ComparedPair| contains(pair, higher) || contains(pair, lower);

        let is_full = self.worst.len() >= MAX_WORST_PAIRS;
        if is_full && self.worst.last().is_some_and(is_worse) {
            return;
        }
        if self.worst.iter().any(|pair| is_worse(pair) && overlaps(pair)) {
            return;
        }

        self.worst.retain(|pair| !overlaps(pair));
        let index = self.worst.partition_point(is_worse);
        self.worst.insert(index, ComparedPair { higher: Some(higher.clone()), lower: Some(lower.clone()) });
        self.worst.truncate(MAX_WORST_PAIRS);
    }
}

/// Returns the change of the distance between two scores.
fn gap(higher: &ComparedConversation, lower: &ComparedConversation) -> f64 {
    let distance = |higher: f32, lower: f32| f64::from(higher) - f64::from(lower);
    distance(higher.served, lower.served) - distance(higher.compared, lower.compared)
}

fn pair_gap(pair: &ComparedPair) -> f64 {
    match (&pair.higher, &pair.lower) {
        (Some(higher), Some(lower)) => gap(higher, lower),
        _ => 0.0,
    }
}

fn contains(pair: &ComparedPair, conversation: &ComparedConversation) -> bool {
    pair.higher.iter().chain(&pair.lower).any(|member| is_same(member, conversation))
}

fn is_same(a: &ComparedConversation, b: &ComparedConversation) -> bool {
    (&a.request, a.item, a.conversation) == (&b.request, b.item, b.conversation)
}

#[cfg(test)]
mod tests;
