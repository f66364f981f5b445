//! Measures the speed of replicas by the steps that they report, and finds the slow ones.
//!
//! Replicas are compared with the *usual* one: it and the faster ones have half of the capacity. A replica is slow if
//! its steps take three times as long, or if it has work and finishes no step in the time of three usual full steps.
//! It is no longer slow after a step at more than half the usual speed.
//!
//! A slow replica *rests*: it gets work only from long queues. After a rest it gets any work, to be measured again.

use std::collections::HashMap;
use std::time::Duration;

use crate::{ReplicaId, Time};

/// The cost and the duration of a step, or their means over several steps.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct StepTime {
    cost: f64,
    seconds: f64,
}

/// The speeds of the replicas of one model.
#[derive(Debug)]
pub(crate) struct Speeds {
    /// The setting `routing.overdue_after`.
    overdue_after: Duration,
    replicas: HashMap<ReplicaId, ReplicaSpeed>,
    last_review: Time,
    review_interval: Duration,
}

/// A replica that may get work, at the time of a review.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReviewedReplica {
    pub(crate) id: ReplicaId,
    /// Tokens of this gateway that it has not answered.
    pub(crate) sent_tokens: u64,
    pub(crate) full_step_cost: u64,
}

/// The result of a review for one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SpeedReview {
    pub(crate) id: ReplicaId,
    /// The factor by which it is slower than usual, while it rests.
    pub(crate) resting_slowdown: Option<u32>,
    /// True if it is slow, and a usual replica would have finished a step of its work by now.
    pub(crate) is_overdue: bool,
}

#[derive(Debug, Default)]
struct ReplicaSpeed {
    mean: Option<StepTime>,
    /// Its last step with the time of its end, until the next review. In an idle gateway, that may be much later.
    new_step: Option<(Time, StepTime)>,
    /// Time for which it has had work and has finished no step.
    silence: Duration,
    slowness: Option<Slowness>,
}

#[derive(Debug, Clone, Copy)]
struct Slowness {
    since: Time,
    rests_until: Time,
    /// The factor by which its steps take longer than usual; None until it has finished a slow step.
    factor: Option<u32>,
}

/// The factor by which the steps of a slow replica take longer than usual.
const MIN_SLOWDOWN: u32 = 3;
/// A step that is slower than usual by less than this factor ends the slowness.
const MAX_RECOVERED_SLOWDOWN: f64 = 2.0;
/// The weight of a new step in the mean.
const NEW_STEP_WEIGHT: f64 = 0.25;
/// Delays below `routing.overdue_after` divided by this are noise.
const NOISE_DIVISOR: u32 = 10;
const REVIEWS_PER_STEP: u32 = 4;
const MIN_REVIEW_INTERVAL: Duration = Duration::from_millis(1);
const MAX_REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum length of a rest, in usual steps. The trial after it can delay a call by one step.
const MIN_REST_STEPS: u32 = 16;
/// A rest lasts as long as the replica has been slow, up to this time.
const MAX_REST: Duration = Duration::from_secs(30);

// === impl StepTime ===

impl StepTime {
    /// Describes a step. Its cost is a number of tokens at the start of a conversation.
    pub fn new(cost: u64, duration: Duration) -> Self {
        Self { cost: cost.max(1) as f64, seconds: duration.max(Duration::from_micros(1)).as_secs_f64() }
    }

    fn speed(self) -> f64 {
        self.cost / self.seconds
    }

    fn duration(self) -> Duration {
        Duration::try_from_secs_f64(self.seconds).unwrap_or(Duration::MAX)
    }

    /// Returns an upper bound of the seconds for a step with another cost. A smaller step may take just as long,
    /// because it reads the same weights.
    fn max_seconds_for(self, cost: f64) -> f64 {
        self.seconds * (cost / self.cost).max(1.0)
    }

    fn is_slower_than(self, usual: Self, noise: Duration) -> bool {
        let expected = usual.max_seconds_for(self.cost);
        self.seconds >= f64::from(MIN_SLOWDOWN) * expected && self.seconds - expected >= noise.as_secs_f64()
    }
}

// === impl Speeds ===

impl Speeds {
    pub(crate) fn new(overdue_after: Duration) -> Self {
        Self { overdue_after, replicas: HashMap::new(), last_review: Time::default(), review_interval: Duration::ZERO }
    }

    pub(crate) fn record_step(&mut self, now: Time, id: ReplicaId, step: StepTime) {
        let replica = self.replicas.entry(id).or_default();
        let mean = replica.mean.get_or_insert(step);
        mean.cost += NEW_STEP_WEIGHT * (step.cost - mean.cost);
        mean.seconds += NEW_STEP_WEIGHT * (step.seconds - mean.seconds);

        replica.new_step = Some((now, step));
        replica.silence = Duration::ZERO;
    }

    pub(crate) fn forget(&mut self, id: ReplicaId) {
        self.replicas.remove(&id);
    }

    /// Returns the cost that a replica computes in a second.
    pub(crate) fn tokens_per_second(&self, id: ReplicaId) -> Option<u64> {
        Some(self.replicas.get(&id)?.mean?.speed().ceil() as u64)
    }

    /// Returns the factor by which a replica is slower than usual, if its finished steps show that it is slow.
    pub(crate) fn measured_slowdown(&self, id: ReplicaId) -> Option<u32> {
        self.replicas.get(&id)?.slowness?.factor
    }

    pub(crate) fn next_review(&self) -> Time {
        self.last_review + self.review_interval
    }

    /// Compares the replicas that may get work.
    pub(crate) fn review(&mut self, now: Time, replicas: &[ReviewedReplica]) -> Vec<SpeedReview> {
        // A late review means that the gateway did not run, or had no work at replicas.
        let elapsed = now.since(self.last_review).min(self.review_interval);
        let usual = self.usual_step(replicas);

        let interval = usual.map_or(Duration::ZERO, |usual| usual.duration() / REVIEWS_PER_STEP);
        self.review_interval =
            interval.max(self.overdue_after / NOISE_DIVISOR).clamp(MIN_REVIEW_INTERVAL, MAX_REVIEW_INTERVAL);
        self.last_review = now;

        let mut reviews = Vec::with_capacity(replicas.len());
        for replica in replicas {
            let speed = self.replicas.entry(replica.id).or_default();
            speed.silence = if replica.sent_tokens > 0 { speed.silence + elapsed } else { Duration::ZERO };

            let mut is_overdue = false;
            if let Some(usual) = usual {
                speed.judge_new_step(usual, self.overdue_after);
                is_overdue = speed.is_overdue(usual, replica, self.overdue_after);
                if is_overdue {
                    speed.rest(now, usual, self.overdue_after);
                }
            } else {
                speed.slowness = None;
            }
            reviews.push(SpeedReview { id: replica.id, resting_slowdown: speed.resting_slowdown(now), is_overdue });
        }
        reviews
    }

    /// Returns the mean step of the usual replica; None if there is nothing to compare.
    fn usual_step(&self, replicas: &[ReviewedReplica]) -> Option<StepTime> {
        if replicas.len() < 2 {
            return None;
        }

        let mut means: Vec<_> = replicas.iter().filter_map(|replica| self.replicas.get(&replica.id)?.mean).collect();
        means.sort_by(|a, b| b.speed().total_cmp(&a.speed()));

        let mut missing_capacity = means.iter().map(|mean| mean.speed()).sum::<f64>() / 2.0;
        means.into_iter().find(|mean| {
            missing_capacity -= mean.speed();
            missing_capacity <= 0.0
        })
    }
}

// === impl ReplicaSpeed ===

impl ReplicaSpeed {
    fn judge_new_step(&mut self, usual: StepTime, overdue_after: Duration) {
        let (Some((ended_at, step)), Some(mean)) = (self.new_step.take(), self.mean) else { return };
        let noise = overdue_after / NOISE_DIVISOR;

        if usual.speed() < MAX_RECOVERED_SLOWDOWN * step.speed() {
            self.slowness = None;
        } else if step.is_slower_than(usual, noise) && (self.slowness.is_some() || mean.is_slower_than(usual, noise)) {
            let factor = step.seconds / usual.max_seconds_for(step.cost);
            self.rest(ended_at, usual, overdue_after).factor = Some(factor.round() as u32);
        }
    }

    fn is_overdue(&self, usual: StepTime, replica: &ReviewedReplica, overdue_after: Duration) -> bool {
        if self.slowness.is_some() {
            let expected = usual.max_seconds_for(replica.sent_tokens.min(replica.full_step_cost) as f64);
            return self.silence.saturating_sub(overdue_after / NOISE_DIVISOR).as_secs_f64() > expected;
        }

        // Other gateways may have filled its step.
        let max_seconds = f64::from(MIN_SLOWDOWN) * usual.max_seconds_for(replica.full_step_cost as f64);
        self.silence > overdue_after && self.silence.as_secs_f64() > max_seconds
    }

    /// Marks the replica as slow, and starts its rest anew.
    fn rest(&mut self, now: Time, usual: StepTime, overdue_after: Duration) -> &mut Slowness {
        let slowness = self.slowness.get_or_insert(Slowness { since: now, rests_until: now, factor: None });
        let min_rest = usual.duration().saturating_mul(MIN_REST_STEPS).max(overdue_after);
        slowness.rests_until = now + now.since(slowness.since).min(MAX_REST).max(min_rest);
        slowness
    }

    fn resting_slowdown(&self, now: Time) -> Option<u32> {
        let slowness = self.slowness.filter(|slowness| now < slowness.rests_until)?;
        // Until its step ends it may be arbitrarily slow.
        Some(slowness.factor.unwrap_or(u32::MAX))
    }
}
