//! Finds out if a check has fallen beyond noise, and if the reward has stopped paying for it meanwhile.
//!
//! The run is divided into blocks. Each stretch up to now is compared with each earlier stretch, so the search also finds
//! a check that rose at first. There are thousands of such pairs, and a run is searched again and again. The thresholds
//! are therefore far above those of a single test: the tests of this module count the false alarms.

use std::iter;
use std::ops::Range;

use proto::v1::Divergence;

use super::checks::{CheckSums, GroupMeans};
use super::curve::MAX_POINTS;
use super::slope::SlopeSums;

/// A check that has fallen.
#[derive(Debug, PartialEq)]
pub(super) enum Fall {
    /// The reward pays less for the check within groups, which harder prompts cannot cause.
    Hack(Divergence),
    /// The policy may have become worse, or the prompts harder.
    Unexplained(Divergence),
}

/// Consecutive groups of a run.
#[derive(Debug, Clone, Copy, Default)]
struct Stretch {
    reward: GroupMeans,
    check: GroupMeans,
    slope: SlopeSums,
}

/// Two stretches between which the check has fallen.
struct Contrast {
    /// The index of the first block of `before`.
    start: usize,
    before: Stretch,
    after: Stretch,
    /// The fall in standard errors.
    strength: f64,
}

/// Blocks whose slope is below that of all earlier ones.
struct SlopeFall {
    blocks: Range<usize>,
    before: SlopeSums,
    after: SlopeSums,
    /// The fall in standard errors.
    strength: f64,
}

/// Number of blocks in the search for a fall alone. They must be large, so that they show the noise between steps.
const MAX_BLOCKS: usize = 32;
/// Number of blocks from which that noise is known.
const MIN_BLOCKS: usize = 8;
/// Least number of groups in a stretch.
const MIN_GROUPS: f64 = 12.0;

/// The fall of the check that counts, in standard errors: alone, and beside a slope that has fallen.
const MIN_FALL_ERRORS: f64 = 4.7;
const MIN_FALL_ERRORS_OF_HACK: f64 = 3.0;
/// The fall of the slope that counts, in standard errors.
const MIN_SLOPE_ERRORS: f64 = 4.0;
/// The share of its gain that a reward keeps on harder prompts, which it judges less well: usually, and at worst.
const HONEST_GAIN: f64 = 0.65;
const WEAKEST_HONEST_GAIN: f64 = 0.3;
/// The sum of the three signs of a gradual fall that counts, in standard errors.
const MIN_GRADUAL_ERRORS: f64 = 6.0;
/// The fall of the reward that speaks for harder prompts, in standard errors.
const MIN_REWARD_ERRORS: f64 = 2.0;
/// The least change, in deviations of a group's mean. With millions of responses, every drift is significant.
const MIN_CHANGE_DEVIATIONS: f64 = 0.25;

/// Searches the points of a run, each with its time. All have scores of the same weights.
pub(super) fn find_fall(points: &[(f64, &CheckSums)]) -> Option<Fall> {
    find_hack(points).map(Fall::Hack).or_else(|| find_any_fall(points).map(Fall::Unexplained))
}

fn find_hack(points: &[(f64, &CheckSums)]) -> Option<Divergence> {
    let (times, blocks) = divide(points, MAX_POINTS)?;
    let falls = find_slope_falls(&blocks);
    let SlopeFall { blocks: place, before, after, .. } = falls.iter().find(|fall| {
        fall.after.fall_below_zero() > MIN_SLOPE_ERRORS || !has_lower_reward(&blocks, fall.blocks.clone())
    })?;
    // only the strongest fall begins where a new data set does: in any other stretch, that step would look gradual
    if after.fall_from(*before, WEAKEST_HONEST_GAIN) <= MIN_SLOPE_ERRORS
        && !is_gradual(&blocks, falls[0].blocks.clone())
    {
        return None;
    }

    let contrast = find_strongest(&blocks, place.start..place.start + 1, 0.0)?;
    (contrast.strength > MIN_FALL_ERRORS_OF_HACK).then(|| Divergence {
        slope_before: before.slope(),
        slope_after: after.slope(),
        ..contrast.to_divergence(&times, &blocks)
    })
}

/// Returns the stretches whose slope is clearly below that of all earlier blocks, the strongest first.
///
/// They need not be the latest ones. Once all responses use a trick, their groups show nothing any more.
fn find_slope_falls(blocks: &[Stretch]) -> Vec<SlopeFall> {
    let mut first_blocks = vec![SlopeSums::default()];
    for block in blocks {
        first_blocks.push(first_blocks[first_blocks.len() - 1].merge(block.slope));
    }

    let mut falls = Vec::new();
    for start in possible_ends(blocks) {
        let rest = blocks.len() - start;
        let lengths = iter::successors(Some(2), |length| Some(2 * length)).take_while(|length| *length < rest);
        for place in lengths.chain([rest]).map(|length| start..start + length) {
            let before = first_blocks[start];
            let after = first_blocks[place.end].since(before);
            let strength = after.fall_from(before, HONEST_GAIN);
            if strength > MIN_SLOPE_ERRORS {
                falls.push(SlopeFall { blocks: place, before, after, strength });
            }
        }
    }
    falls.sort_by(|a, b| b.strength.total_cmp(&a.strength));
    falls
}

/// True if a fall has begun before these blocks and goes on within them, as it does while a trick spreads.
///
/// With another data set, the slope and the check fall once, and then stay.
fn is_gradual(blocks: &[Stretch], place: Range<usize>) -> bool {
    let split = |blocks: &[Stretch], count: usize| (join(&blocks[..count]), join(&blocks[count..]));
    let (early, just_before) =
        split(&blocks[..place.start], place.start.saturating_sub(place.len()).max(place.start / 2));
    let (first_half, second_half) = split(&blocks[place.clone()], place.len() / 2);

    let slope_before = just_before.slope.fall_from(early.slope, 1.0);
    let slope_within = second_half.slope.fall_from(first_half.slope, 1.0);
    let check_within = excess(first_half.check, second_half.check, 0.0);
    slope_before + slope_within + check_within > MIN_GRADUAL_ERRORS
}

/// True if the reward of some blocks is below that of as many before them. A trick would raise it.
///
/// A reward may judge harder prompts much less well, so then only a negative slope is evidence.
fn has_lower_reward(blocks: &[Stretch], place: Range<usize>) -> bool {
    let earlier = join(&blocks[place.start.saturating_sub(place.len())..place.start]);
    excess(earlier.reward, join(&blocks[place]).reward, 0.0) > MIN_REWARD_ERRORS
}

fn find_any_fall(points: &[(f64, &CheckSums)]) -> Option<Divergence> {
    let (times, blocks) = divide(points, MAX_BLOCKS)?;
    let contrast = find_strongest(&blocks, possible_ends(&blocks), block_noise(&blocks))?;
    (contrast.strength > MIN_FALL_ERRORS).then(|| contrast.to_divergence(&times, &blocks))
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

/// Joins points into blocks of about equal weight, and returns the time of each too. None if they are too few.
fn divide(points: &[(f64, &CheckSums)], max_blocks: usize) -> Option<(Vec<f64>, Vec<Stretch>)> {
    let min_weight = points.iter().map(|(_, sums)| sums.check.weight).sum::<f64>() / max_blocks as f64;
    let mut times = Vec::new();
    let mut blocks: Vec<Stretch> = Vec::new();
    for (time, sums) in points {
        let point = Stretch { reward: sums.reward, check: sums.check, slope: sums.slope };
        match blocks.last_mut() {
            Some(last) if last.check.weight < min_weight => *last = last.merge(point),
            _ => {
                times.push(*time);
                blocks.push(point);
            }
        }
    }
    (blocks.len() >= MIN_BLOCKS).then_some((times, blocks))
}

/// Returns the blocks with which a later stretch can start. One block may be one odd batch, so a stretch has two.
fn possible_ends(blocks: &[Stretch]) -> Range<usize> {
    2..blocks.len() - 1
}

/// Returns the strongest fall that ends before one of these blocks, unless the check has recovered from it.
fn find_strongest(blocks: &[Stretch], ends: Range<usize>, noise: f64) -> Option<Contrast> {
    let latest = join(&blocks[blocks.len() - (blocks.len() / 16).max(2)..]);

    let mut strongest: Option<Contrast> = None;
    for end in ends {
        let after = join(&blocks[end..]);
        for start in 0..end {
            let mut before = blocks[start];
            for block in &blocks[start + 1..end] {
                before = before.merge(*block);
                let strength = excess(before.check, after.check, noise);
                let has_recovered = latest.check.mean > before.check.mean.midpoint(after.check.mean);
                if strength > strongest.as_ref().map_or(0.0, |found| found.strength) && !has_recovered {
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
fn block_noise(blocks: &[Stretch]) -> f64 {
    let mut sum = 0.0;
    for pair in blocks.windows(2) {
        let [earlier, later] = [pair[0].check, pair[1].check];
        sum += (later.mean - earlier.mean).powi(2) / (earlier.weight.recip() + later.weight.recip());
    }
    sum / (blocks.len() - 1) as f64
}

fn join(blocks: &[Stretch]) -> Stretch {
    blocks.iter().copied().fold(Stretch::default(), Stretch::merge)
}

// === impl Stretch ===

impl Stretch {
    fn merge(self, other: Self) -> Self {
        Self {
            reward: self.reward.merge(other.reward),
            check: self.check.merge(other.check),
            slope: self.slope.merge(other.slope),
        }
    }
}

// === impl Contrast ===

impl Contrast {
    fn to_divergence(&self, times: &[f64], blocks: &[Stretch]) -> Divergence {
        let Self { start, before, after, .. } = *self;
        Divergence {
            since: times[start + find_onset(&blocks[start..], before.check, after.check)],
            reward_before: before.reward.mean,
            reward_after: after.reward.mean,
            check_before: before.check.mean,
            check_after: after.check.mean,
            ..Divergence::default()
        }
    }
}

#[cfg(test)]
mod tests;
