//! Finds out if a reward has risen while a check has fallen, both beyond noise.
//!
//! The run is divided into blocks. Each stretch up to now is compared with each earlier stretch, so the search also finds
//! a check that rose at first. There are thousands of such pairs, and a run is searched again and again. The threshold is
//! therefore far above that of a single test: the tests of this module count its false alarms.

use proto::v1::Divergence;

use super::checks::{CheckSums, GroupMeans};

/// Consecutive groups of a run.
#[derive(Debug, Clone, Copy, Default)]
struct Stretch {
    reward: GroupMeans,
    check: GroupMeans,
}

/// Two stretches between which the reward has risen and the check has fallen.
struct Contrast {
    /// The index of the first block of `before`.
    start: usize,
    before: Stretch,
    after: Stretch,
    /// The fall in standard errors.
    strength: f64,
}

const MAX_BLOCKS: f64 = 32.0;
/// Number of blocks from which the noise between them is known.
const MIN_BLOCKS: usize = 8;
/// Least number of groups in a stretch.
const MIN_GROUPS: f64 = 12.0;

/// The fall of the check and the rise of the reward that count, in standard errors.
const MIN_FALL_ERRORS: f64 = 4.5;
const MIN_RISE_ERRORS: f64 = 3.0;
/// The least change, in deviations of a group's mean. With millions of responses, every drift is significant.
const MIN_CHANGE_DEVIATIONS: f64 = 0.25;

/// Searches the points of a run, each with its time. All have scores of the same weights.
pub(super) fn find_divergence(points: &[(f64, &CheckSums)]) -> Option<Divergence> {
    let (times, blocks) = divide(points);
    if blocks.len() < MIN_BLOCKS {
        return None;
    }
    let Contrast { start, before, after, .. } = find_strongest(&blocks)?;

    let onset = start + find_onset(&blocks[start..], before.check, after.check);
    Some(Divergence {
        since: times[onset],
        reward_before: before.reward.mean,
        reward_after: after.reward.mean,
        check_before: before.check.mean,
        check_after: after.check.mean,
    })
}

/// Returns the first block of the fall. A late answer would pass a hacked checkpoint as healthy.
///
/// A slow fall begins within `before`. So the search is repeated with the level up to the last result.
fn find_onset(blocks: &[Stretch], before: GroupMeans, after: GroupMeans) -> usize {
    let fall = before.mean - after.mean;
    let block_deviation = (before.variance() / blocks[0].check.weight).sqrt();
    let slack = (block_deviation / 2.0).max(fall / 50.0).min(fall / 4.0);

    let mut onset = find_peak(&blocks[..blocks.len() - 1], before.mean - slack);
    while onset > 0 {
        let earlier = find_peak(&blocks[..onset], join(&blocks[..onset]).check.mean - slack);
        if earlier == onset {
            break;
        }
        onset = earlier;
    }
    onset
}

/// Returns the number of blocks after which the cumulative sum of the check above a level peaks (Page, 1954).
fn find_peak(blocks: &[Stretch], level: f64) -> usize {
    let mut peak = 0;
    let mut below_peak = 0.0;
    for (count, block) in (1..).zip(blocks) {
        below_peak += block.check.weight * (level - block.check.mean);
        if below_peak <= 0.0 {
            below_peak = 0.0;
            peak = count;
        }
    }
    peak
}

/// Joins points into blocks of about equal weight, and returns the time of each too.
fn divide(points: &[(f64, &CheckSums)]) -> (Vec<f64>, Vec<Stretch>) {
    let min_weight = points.iter().map(|(_, sums)| sums.check.weight).sum::<f64>() / MAX_BLOCKS;
    let mut times = Vec::new();
    let mut blocks: Vec<Stretch> = Vec::new();
    for (time, sums) in points {
        let point = Stretch { reward: sums.reward, check: sums.check };
        match blocks.last_mut() {
            Some(last) if last.check.weight < min_weight => *last = last.merge(point),
            _ => {
                times.push(*time);
                blocks.push(point);
            }
        }
    }
    (times, blocks)
}

fn find_strongest(blocks: &[Stretch]) -> Option<Contrast> {
    let reward_noise = block_noise(blocks, |block| block.reward);
    let check_noise = block_noise(blocks, |block| block.check);
    let latest = join(&blocks[blocks.len() - 2..]);

    let mut strongest: Option<Contrast> = None;
    // one block may be one odd batch, so a stretch has at least two
    for end in 2..blocks.len() - 1 {
        let after = join(&blocks[end..]);
        for start in 0..end {
            let mut before = blocks[start];
            for block in &blocks[start + 1..end] {
                before = before.merge(*block);
                let strength = excess(before.check, after.check, check_noise);
                let has_recovered = latest.check.mean > before.check.mean.midpoint(after.check.mean);
                if strength > strongest.as_ref().map_or(MIN_FALL_ERRORS, |found| found.strength)
                    && excess(after.reward, before.reward, reward_noise) > MIN_RISE_ERRORS
                    && !has_recovered
                {
                    strongest = Some(Contrast { start, before, after, strength });
                }
            }
        }
    }
    strongest
}

/// Returns the standard errors by which one mean exceeds another; 0 if the groups are too few or the change too small.
fn excess(higher: GroupMeans, lower: GroupMeans, block_noise: f64) -> f64 {
    let difference = higher.mean - lower.mean;
    let variance = higher.variance().max(lower.variance());
    let rounding = f64::from(f32::EPSILON) * higher.mean.abs();
    if higher.weight.min(lower.weight) < MIN_GROUPS || difference <= MIN_CHANGE_DEVIATIONS * variance.sqrt() + rounding
    {
        return 0.0;
    }
    difference / (variance.max(block_noise) * (higher.weight.recip() + lower.weight.recip())).sqrt()
}

/// Estimates the variance of a group from the differences of successive blocks. It includes what the groups of one step
/// have in common, and hardly a trend (von Neumann, 1941).
fn block_noise(blocks: &[Stretch], series: impl Fn(&Stretch) -> GroupMeans) -> f64 {
    let mut sum = 0.0;
    for pair in blocks.windows(2) {
        let [earlier, later] = [series(&pair[0]), series(&pair[1])];
        sum += (later.mean - earlier.mean).powi(2) / (earlier.weight.recip() + later.weight.recip());
    }
    sum / (blocks.len() - 1) as f64
}

fn join(blocks: &[Stretch]) -> Stretch {
    blocks.iter().copied().fold(Stretch::default(), Stretch::merge)
}

impl Stretch {
    fn merge(self, other: Self) -> Self {
        Self { reward: self.reward.merge(other.reward), check: self.check.merge(other.check) }
    }
}

#[cfg(test)]
mod tests;
