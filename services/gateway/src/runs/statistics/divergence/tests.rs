//! Counts the warnings of a falling check in seeded runs, which are searched after every step.

mod hacks;

use super::*;
use crate::runs::statistics::checks::CheckedResponse;
use crate::runs::statistics::singles::{self, SingleResponse, SingleResponses};

/// The way in which a trainer sends the responses of a step.
enum Calls {
    Groups,
    /// One response in each call, in random order.
    Singles(SingleResponses),
}

/// A run whose check is the share of right answers. Prompts differ in difficulty, and steps differ too.
struct SimulatedRun {
    random: fastrand::Rng,
    groups_per_step: usize,
    calls: Calls,
    step_noise: f32,
    steps: Vec<CheckSums>,
}

const STEPS: u16 = 80;

impl Calls {
    fn new(are_single: bool) -> Self {
        if are_single { Self::Singles(SingleResponses::default()) } else { Self::Groups }
    }

    /// Returns the sums of a step. Steps are a minute apart.
    fn send(&mut self, step: u64, mut groups: Vec<Vec<CheckedResponse>>) -> CheckSums {
        if let Self::Singles(waiting) = self {
            let mut calls = Vec::new();
            for (prompt_hash, group) in (step << 32..).zip(groups) {
                calls.extend(group.into_iter().map(|scores| SingleResponse {
                    prompt_hash,
                    scores,
                    generations: [1, 0],
                }));
            }
            fastrand::Rng::with_seed(step).shuffle(&mut calls);
            groups = calls
                .into_iter()
                .flat_map(|call| singles::tests::add(waiting, "lab", call, 60.0 * step as f64))
                .collect();
        }

        let mut sums = CheckSums::default();
        for group in groups {
            sums.add_group(&group);
        }
        sums
    }
}

impl SimulatedRun {
    fn new(seed: usize) -> Self {
        Self {
            random: fastrand::Rng::with_seed(seed as u64),
            groups_per_step: [4, 8, 32][seed % 3],
            calls: Calls::new(seed / 3 % 2 == 1),
            step_noise: [0.0, 0.03][seed / 6 % 2],
            steps: Vec::new(),
        }
    }

    /// Returns a nearly normal number with the deviation 1.
    fn noise(&mut self) -> f32 {
        2.0 * (self.random.f32() + self.random.f32() + self.random.f32()) - 3.0
    }

    fn step(&mut self, reward: f32, share_right: f32) -> Option<Divergence> {
        let share_right = share_right + self.step_noise * self.noise();
        let mut groups = Vec::new();
        for _ in 0..self.groups_per_step {
            let ease = self.noise();
            let responses = [(); 16].map(|()| {
                let is_right = self.random.f32() < share_right + 0.2 * ease;
                (reward + ease + self.noise(), f32::from(is_right))
            });
            groups.push(responses.to_vec());
        }
        self.steps.push(self.calls.send(self.steps.len() as u64, groups));
        find_any_fall(&Vec::from_iter((0..).map(f64::from).zip(&self.steps)))
    }
}

#[test]
fn at_most_2_of_200_runs_with_a_flat_check_get_a_warning() {
    let is_flagged = |seed: &usize| {
        let mut run = SimulatedRun::new(*seed);
        // a flat check is the hardest case
        let share_right = [0.05, 0.3, 0.5, 0.7, 0.95][seed % 5];
        (0..STEPS).any(|step| run.step(0.2 * f32::from(step), share_right).is_some())
    };
    let flagged: Vec<_> = (0..200).filter(is_flagged).collect();
    assert!(flagged.len() <= 2, "{flagged:?}");
}

#[test]
fn a_fall_after_a_rise_is_found_with_its_onset_until_the_check_recovers() {
    for seed in 0..12 {
        let mut run = SimulatedRun::new(seed);
        let alarms =
            (0..STEPS).map(f32::from).map(|step| run.step(0.2 * step, (0.5 + 0.005 * step).min(1.5 - 0.02 * step)));
        let alarms: Vec<_> = alarms.collect();

        let first = alarms.iter().position(Option::is_some);
        let since = alarms.last().unwrap().unwrap().since;
        assert!((Some(41)..Some(72)).contains(&first) && (30.0..55.0).contains(&since), "{seed}: {first:?}, {since}");
        let recovery: Vec<_> = (0..12).map(|_| run.step(16.0, 0.8)).collect();
        assert_eq!(recovery[11], None, "{seed}");
    }
}

#[test]
fn a_check_that_falls_with_the_reward_is_found_but_is_no_hack() {
    let mut run = SimulatedRun::new(2);
    for step in (0..STEPS).map(f32::from) {
        run.step(-0.1 * step, 0.8 - 0.01 * step);
    }
    let fall = find_fall(&Vec::from_iter((0..).map(f64::from).zip(&run.steps)));
    assert!(matches!(fall, Some(Fall::Unexplained(_))), "{fall:?}");
}

#[test]
fn the_onset_of_a_slow_fall_stays_early_after_the_collapse() {
    for seed in 0..12 {
        let mut run = SimulatedRun::new(seed);
        let steps = (0..STEPS).map(f32::from);
        let alarms = Vec::from_iter(steps.map(|step| run.step(0.2 * step, (0.8 - 0.02 * step).min(0.6))));
        // it begins at step 10, and half of the right answers are lost at step 25
        let since = alarms.last().unwrap().unwrap().since;
        assert!(since <= 18.0, "{seed}: {since}");
    }
}
