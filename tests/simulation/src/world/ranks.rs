//! The simulated ranks of a replica: they take time for a step, and report partial results, some of them corrupted.

use std::ops::Range;

use model::Segment;
use protocol::{Partials, RankStep};
use shard::leader::ComputeStep;

use super::replicas::{RankReport, ReplicaEvent};
use super::{Simulation, SimulationEvent};
use crate::score::partial;
use crate::time::Micros;

/// A step while its results are made.
struct RunningStep<'a> {
    replica: usize,
    step: &'a ComputeStep,
    sequences: Vec<Vec<u32>>,
    ends_at: Micros,
    corrupt_rank: Option<usize>,
}

// === impl Simulation ===

impl Simulation {
    /// Computes a step: the ranks start and finish together, and the reports of their workers arrive one after another.
    pub(super) fn compute_step(&mut self, replica: usize, step: &ComputeStep) {
        assert!(step.batch.tokens.len().max(step.batch.ends.len()) <= self.shape.step_tokens);
        let now = self.now;

        let received_at = now + self.random_delay();
        let is_slow = self.slow_step_permille > 0 && self.random.chance(self.slow_step_permille);
        let positions = |segment: &Segment| segment.position..segment.position + segment.rows.len();
        let cost: u64 = step.batch.segments.iter().map(|segment| self.shape.cache.cost.cost(positions(segment))).sum();
        let slowdown = self.replicas[replica].epoch_mut().slowdown * if is_slow { 3 } else { 1 };
        let duration = self.shape.step_duration(cost as usize) * slowdown;

        let epoch = self.replicas[replica].epoch_mut();
        self.meter.busy_time += duration;
        self.meter.idle_time += self.backlog_clock.since(epoch.idle_since.take(), now);
        let ends_at = epoch.busy_until.max(received_at) + duration;
        epoch.busy_until = ends_at;

        let sequences = epoch.pool.compute(&step.batch);
        if self.is_thorough {
            for tokens in &sequences {
                epoch.remove_waiting(now, tokens);
            }
        }

        let done = SimulationEvent::InReplica { replica, epoch: epoch.number, event: ReplicaEvent::StepDone };
        self.schedule(ends_at - now, done);

        // At most one rank is corrupt: two with the same error could not be detected.
        let corrupt_rank = self.random.chance(self.corruption_permille).then(|| self.random.index(self.shape.ranks));
        let running = RunningStep { replica, step, sequences, ends_at, corrupt_rank };
        for first_rank in (0..self.shape.ranks).step_by(self.shape.ranks_per_worker) {
            let end_rank = (first_rank + self.shape.ranks_per_worker).min(self.shape.ranks);
            self.report_from_worker(&running, first_rank..end_rank);
        }
    }

    /// Sends the results of the ranks of one worker to the leader.
    fn report_from_worker(&mut self, running: &RunningStep<'_>, ranks: Range<usize>) {
        let replica = running.replica;
        let epoch = self.replicas[replica].epoch_mut();
        if epoch.silent_rank.is_some_and(|rank| ranks.contains(&rank)) {
            return;
        }

        let generation = epoch.generation;
        let mut stamp = running.step.stamp;
        if epoch.skipping_rank.is_some_and(|rank| ranks.contains(&rank)) {
            stamp.step += 1;
        }

        let mut reports = Vec::new();
        for rank in ranks.clone() {
            let (logits, checksums) = running.sequences.iter().map(|tokens| partial(tokens, generation, rank)).unzip();
            let partials = Partials::new(1, logits, checksums).unwrap();
            let mut report = RankReport { step: RankStep { rank, stamp }, partials };

            if running.corrupt_rank == Some(rank) {
                self.corrupt_report(&mut report);
                // The leader ends the epoch if a rank reports too few results.
                self.replicas[replica].epoch_mut().has_fault |= report.partials.len() < running.sequences.len();
            }
            reports.push(report);
        }

        let delay = self.random_delay();
        let epoch = self.replicas[replica].epoch_mut();
        let arrival = (running.ends_at + delay).max(epoch.last_report_arrivals[ranks.start]);
        epoch.last_report_arrivals[ranks.start] = arrival;

        let event = SimulationEvent::InReplica { replica, epoch: epoch.number, event: ReplicaEvent::Computed(reports) };
        self.schedule(arrival - self.now, event);
    }

    fn corrupt_report(&mut self, report: &mut RankReport) {
        self.clients.had_wrong_results = true;
        let (mut logits, mut checksums) = report.partials.clone().into_parts();
        let row = self.random.index(report.partials.len());

        // The last two kinds can be detected only with a second rank.
        let kinds = if self.shape.ranks > 1 { 5 } else { 3 };
        match self.random.below(kinds) {
            0 => logits[row] = f32::NAN,
            // A result is missing.
            1 => {
                logits.pop();
                checksums.pop();
            }
            // The results are of another epoch, which only its number reveals.
            2 => {
                report.step.stamp.epoch -= 1;
                logits.iter_mut().for_each(|logit| *logit += 1.0);
            }
            // A result is that of other tokens.
            3 => {
                logits[row] = 1.0;
                checksums[row] ^= 1;
            }
            // The results are in the wrong order.
            _ => {
                logits.rotate_left(1);
                checksums.rotate_left(1);
            }
        }
        report.partials = Partials::new(1, logits, checksums).unwrap();
    }
}
