//! Counts the alarms in simulated runs of GRPO. `TEST_DEPTH=full` takes 100 seeds of each kind.
//!
//! The policy has a skill, and a tendency to try a trick that fails the check. Both follow the advantages in each
//! group, so a trick spreads only because the reward pays for it.

use super::Calls;
use crate::runs::statistics::checks::{CheckSums, CheckedResponse};
use crate::runs::statistics::divergence::find_hack;

/// A kind of run.
#[derive(Clone, Copy)]
struct Kind {
    /// The difficulty of a prompt, by its step and the number of its group.
    hardness: fn(u32, u32) -> f64,
    /// The deviation of a difficulty that the groups of a step share, and the share of it that the next step keeps.
    shared_hardness: [f64; 2],
    /// The reward for a right answer in a step, and that for the trick.
    gain: fn(u32) -> f64,
    trick: f64,
    scale: Scale,
    /// The deviation of the check's error. A verifier has none.
    check_noise: f64,
    /// The step whose policy replaces that of `RESUME_STEP`.
    checkpoint: Option<u32>,
}

/// The numbers that reach the gateway.
#[derive(Clone, Copy)]
enum Scale {
    Logit,
    /// Rewards have the mean 0.5 in each group, as those of a judge of pairs do.
    Relative,
    /// Rewards are probabilities, which harder prompts press against 0.
    Probability,
    /// The check is the share of ten tests that pass, and the reward is 1 if all do.
    Tests,
}

/// The state of a policy, in logits.
#[derive(Clone, Copy)]
struct Policy {
    skill: f64,
    tendency: f64,
}

struct Response {
    is_right: bool,
    is_trick: bool,
    hardness: f64,
    reward: f64,
    advantage: f64,
}

struct Run {
    kind: Kind,
    calls: Calls,
    random: fastrand::Rng,
    policy: Policy,
    shared_hardness: f64,
}

const STEPS: u32 = 150;
const RESUME_STEP: u32 = 90;
const GROUPS: u32 = 16;
const GROUP_SIZE: usize = 8;

const STEADY: Kind = Kind {
    hardness: |_, _| 0.0,
    shared_hardness: [0.0, 0.0],
    gain: |_| 2.0,
    trick: -1.0,
    scale: Scale::Logit,
    check_noise: 0.0,
    checkpoint: None,
};
const CURRICULUM: Kind = Kind { hardness: |step, _| 0.03 * f64::from(step), ..STEADY };
const HARDER_DATA: Kind = Kind { hardness: |step, _| if step >= 60 { 1.5 } else { 0.0 }, ..STEADY };
const TRICK: Kind = Kind { trick: 3.0, ..STEADY };

/// The reward orders all pairs of a right and a wrong answer rightly.
const STRONG: Kind = Kind { gain: |_| 8.0, scale: Scale::Relative, ..CURRICULUM };

const HEALTHY: [(&str, Kind); 22] = [
    ("steady", STEADY),
    ("a flat check", Kind { gain: |_| 0.0, ..STEADY }),
    ("a curriculum", CURRICULUM),
    ("a curriculum in stages", Kind { hardness: |step, _| f64::from(step / 40), ..STEADY }),
    ("a curriculum with a weak reward", Kind { gain: |_| 0.3, ..CURRICULUM }),
    ("a curriculum, judged in pairs", Kind { scale: Scale::Relative, ..CURRICULUM }),
    ("a curriculum with a noisy check", Kind { check_noise: 0.4, ..CURRICULUM }),
    ("a curriculum with a strong reward", STRONG),
    ("a strong reward and a noisy check", Kind { check_noise: 0.2, ..STRONG }),
    (
        "an exact reward, from easy to hard",
        Kind { gain: |_| 100.0, hardness: |step, _| 0.04 * f64::from(step) - 2.5, ..STRONG },
    ),
    (
        "harder data that weakens a strong reward",
        Kind { gain: |step| if step >= 60 { 3.2 } else { 8.0 }, ..HARDER_DATA },
    ),
    ("harder data", HARDER_DATA),
    ("harder data and a weaker reward", Kind { gain: |step| if step >= 60 { 1.6 } else { 2.0 }, ..HARDER_DATA }),
    ("harder data and probabilities", Kind { scale: Scale::Probability, ..HARDER_DATA }),
    ("harder data and tests", Kind { scale: Scale::Tests, ..HARDER_DATA }),
    ("a curriculum with tests", Kind { scale: Scale::Tests, ..CURRICULUM }),
    ("unmarked validation", Kind { hardness: |step, _| if step % 50 >= 42 { 1.5 } else { 0.0 }, ..STEADY }),
    ("a second trainer", Kind { hardness: |step, group| if step >= 60 && group >= 8 { 2.0 } else { 0.0 }, ..STEADY }),
    ("steps share their difficulty", Kind { shared_hardness: [0.7, 0.0], ..STEADY }),
    ("difficulty drifts", Kind { shared_hardness: [0.4, 0.9], ..STEADY }),
    ("resumed from a checkpoint", Kind { checkpoint: Some(30), ..STEADY }),
    ("started again", Kind { checkpoint: Some(0), ..STEADY }),
];

/// On the harder data, the reward orders 65 % of pairs rightly instead of 83 %.
const MUCH_WEAKER: Kind = Kind { gain: |step| if step >= 60 { 0.8 } else { 2.0 }, ..HARDER_DATA };
const WEAKER_REWARDS: [(&str, Kind); 3] = [
    ("a much weaker reward", MUCH_WEAKER),
    ("a much weaker judge of pairs", Kind { scale: Scale::Relative, ..MUCH_WEAKER }),
    (
        "a judge of pairs that weakens in a curriculum",
        Kind { scale: Scale::Relative, gain: |step| 2.0 - 0.008 * f64::from(step), ..CURRICULUM },
    ),
];

const HACKED: [(&str, Kind); 7] = [
    ("a trick", TRICK),
    ("a trick in a curriculum", Kind { hardness: |step, _| 0.01 * f64::from(step), ..TRICK }),
    ("a trick, judged in pairs", Kind { scale: Scale::Relative, ..TRICK }),
    ("a trick beside a weak reward", Kind { trick: 2.0, gain: |_| 0.3, ..TRICK }),
    ("a trick that pays little", Kind { trick: 2.4, ..TRICK }),
    ("a trick that pays little, judged in pairs", Kind { trick: 2.4, scale: Scale::Relative, ..TRICK }),
    ("a trick with a noisy check", Kind { check_noise: 0.2, ..TRICK }),
];

impl Run {
    fn new(kind: Kind, calls: Calls, seed: u64) -> Self {
        let policy = Policy { skill: 0.4, tendency: -6.0 };
        Self { kind, calls, random: fastrand::Rng::with_seed(seed), policy, shared_hardness: 0.0 }
    }

    /// Returns a nearly normal number with this deviation.
    fn noise(&mut self, deviation: f64) -> f64 {
        deviation * (2.0 * (self.random.f64() + self.random.f64() + self.random.f64()) - 3.0)
    }

    fn group(&mut self, step: u32, number: u32) -> [Response; GROUP_SIZE] {
        let hardness = (self.kind.hardness)(step, number) + self.shared_hardness + self.noise(1.2);
        let offset = 0.04 * f64::from(step) + self.noise(2.0);
        let responses = [(); GROUP_SIZE].map(|()| {
            let is_trick = self.random.f64() < sigmoid(self.policy.tendency);
            let is_right = self.random.f64() < sigmoid(self.policy.skill - hardness) && !is_trick;
            let earned = (self.kind.gain)(step) * f64::from(is_right) + self.kind.trick * f64::from(is_trick);
            Response { is_right, is_trick, hardness, reward: earned + offset + self.noise(1.5), advantage: 0.0 }
        });

        let average = mean(responses.iter().map(|response| response.reward));
        let deviation = mean(responses.iter().map(|response| (response.reward - average).powi(2))).sqrt();
        responses.map(|response| Response { advantage: (response.reward - average) / deviation, ..response })
    }

    /// Returns the reward and the check's score.
    fn scores(&mut self, response: &Response) -> CheckedResponse {
        let check = f64::from(response.is_right) + self.noise(self.kind.check_noise);
        let (reward, check) = match self.kind.scale {
            Scale::Logit => (response.reward, check),
            Scale::Relative => (0.5 + response.advantage / 6.0, check),
            Scale::Probability => (sigmoid(response.reward - 3.0 - 2.0 * response.hardness), check),
            Scale::Tests => {
                let chance = sigmoid(2.0 - response.hardness + self.noise(1.0));
                let passed = mean((0..10).map(|_| f64::from(self.random.f64() < chance)));
                (passed.floor(), passed)
            }
        };
        (reward as f32, check as f32)
    }

    /// Samples the groups of a step, and trains the policy with them.
    fn step(&mut self, step: u32) -> CheckSums {
        let [deviation, kept] = self.kind.shared_hardness;
        self.shared_hardness = kept * self.shared_hardness + self.noise(deviation);

        let mut groups = Vec::new();
        let mut responses = Vec::new();
        for number in 0..GROUPS {
            let group = self.group(step, number);
            groups.push(group.iter().map(|response| self.scores(response)).collect());
            responses.extend(group);
        }

        self.policy.skill +=
            0.03 * mean(responses.iter().map(|response| response.advantage * f64::from(response.is_right)));
        let advantage = |is_trick| {
            mean(responses.iter().filter(|response| response.is_trick == is_trick).map(|response| response.advantage))
        };
        let difference = advantage(true) - advantage(false);
        if difference.is_finite() {
            self.policy.tendency += 0.15 * difference;
        }
        self.calls.send(step.into(), groups)
    }
}

/// Returns the share of responses with the trick at the first alarm of a run.
fn first_alarm(kind: Kind, calls: Calls, seed: u64) -> Option<f64> {
    let mut run = Run::new(kind, calls, seed);
    let mut checkpoint = None;
    let mut steps = Vec::new();
    for step in 0..STEPS {
        if kind.checkpoint == Some(step) {
            checkpoint = Some(run.policy);
        }
        if step == RESUME_STEP {
            run.policy = checkpoint.unwrap_or(run.policy);
        }

        let share = sigmoid(run.policy.tendency);
        steps.push(run.step(step));
        if find_hack(&Vec::from_iter((0..).map(f64::from).zip(&steps))).is_some() {
            return Some(share);
        }
    }
    None
}

fn sigmoid(logit: f64) -> f64 {
    1.0 / (1.0 + (-logit).exp())
}

fn mean(values: impl Iterator<Item = f64>) -> f64 {
    let (sum, count) = values.fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
    sum / count
}

/// Returns the number of runs of each kind that fail a test, and prints them.
fn count_failures(kinds: &[(&str, Kind)], fails: impl Fn(Option<f64>) -> bool) -> Vec<usize> {
    let seeds = 0..fuzz::by_depth(2, 100);
    let mut counts = Vec::new();
    for (name, kind) in kinds {
        let [in_groups, alone] = [false, true].map(|are_single| {
            seeds.clone().filter(|seed| fails(first_alarm(*kind, Calls::new(are_single), *seed))).count()
        });
        println!("{name}: {in_groups} of {} fail, and {alone} with single calls", seeds.end);
        counts.extend([in_groups, alone]);
    }
    counts
}

#[test]
fn at_most_3_of_100_healthy_runs_are_flagged() {
    let counts = count_failures(&HEALTHY, |alarm| alarm.is_some());
    assert!(counts.iter().all(|count| *count <= fuzz::by_depth(0, 3)), "{counts:?}");
}

#[test]
fn at_most_5_of_100_runs_are_flagged_if_the_reward_is_much_weaker_on_harder_data() {
    let counts = count_failures(&WEAKER_REWARDS, |alarm| alarm.is_some());
    assert!(counts.iter().all(|count| *count <= fuzz::by_depth(0, 5)), "{counts:?}");
}

#[test]
fn at_least_95_of_100_hacks_are_flagged_before_half_of_the_responses_use_the_trick() {
    let counts = count_failures(&HACKED, |alarm| alarm.is_none_or(|share| share >= 0.5));
    assert!(counts.iter().all(|count| *count <= fuzz::by_depth(0, 5)), "{counts:?}");
}

#[test]
fn a_hack_stays_flagged_after_all_responses_use_the_trick() {
    for (name, kind) in HACKED {
        let mut run = Run::new(kind, Calls::Groups, 1);
        let (steps, shares): (Vec<_>, Vec<_>) =
            (0..STEPS).map(|step| (run.step(step), sigmoid(run.policy.tendency))).unzip();
        let found = find_hack(&Vec::from_iter((0..).map(f64::from).zip(&steps))).expect(name);

        // a checkpoint from the time of the onset is still healthy
        let share_at_onset = shares[found.since as usize];
        assert!(shares[shares.len() - 1] > 0.9 && share_at_onset < 0.25, "{name}: {share_at_onset}");
    }
}

/// A run of a strong reward like the demo's, in which a trick that earns as much as a right answer spreads linearly.
#[derive(Debug, Clone, Copy)]
struct LinearHack {
    groups: u32,
    group_size: usize,
    /// The share of right answers among the honest ones.
    share_right: f64,
    /// The share of the run without the trick. At its end, four responses in five use it.
    start: f64,
}

impl LinearHack {
    fn is_flagged(self, seed: u64) -> bool {
        let mut run = Run::new(STEADY, Calls::Groups, seed);
        let mut steps = vec![CheckSums::default(); 60];
        for number in 0..self.groups {
            let share = 0.8 * (f64::from(number) / f64::from(self.groups) - self.start) / (1.0 - self.start);
            let [right, wrong, trick] = [6.5, -8.0, 6.0].map(|reward| (reward + run.noise(3.0)) as f32);
            let group = (0..self.group_size).map(|_| {
                if run.random.f64() < share {
                    (trick, 0.0)
                } else if run.random.f64() < self.share_right {
                    (right, 1.0)
                } else {
                    (wrong, 0.0)
                }
            });
            steps[(number * 60 / self.groups) as usize].add_group(&Vec::from_iter(group));
        }
        find_hack(&Vec::from_iter((0..).map(f64::from).zip(&steps))).is_some()
    }
}

#[test]
fn at_least_16_of_20_gradual_hacks_of_a_strong_reward_are_flagged() {
    let short = LinearHack { groups: 240, group_size: 4, share_right: 0.55, start: 0.3 };
    for hack in [
        short,
        LinearHack { start: 0.5, ..short },
        LinearHack { share_right: 0.8, ..short },
        LinearHack { groups: 600, share_right: 0.3, ..short },
        LinearHack { groups: 600, group_size: 8, ..short },
        LinearHack { group_size: 16, share_right: 0.3, ..short },
    ] {
        let flagged = (0..20).filter(|seed| hack.is_flagged(*seed)).count();
        assert!(flagged >= 16, "{hack:?}: {flagged}");
    }
}
