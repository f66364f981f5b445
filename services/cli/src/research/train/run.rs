//! The steps of a run, from its start or from its last state.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use fit::{Objective, PreferencePair, PreferencePairs};
use indicatif::{ProgressBar, ProgressStyle};
use model::StoredWeights;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use train::{StoredModel, TokenPair, Trainer};

use super::args::StepPlan;
use super::files::{RunState, TrainedFiles};
use super::inputs::StoredInputs;
use super::pairs::{Example, Examples};

/// A run, without its state.
pub(super) struct Run<'a> {
    pub(super) examples: &'a Examples,
    pub(super) plan: StepPlan,
    pub(super) output: &'a TrainedFiles<'a>,
    pub(super) origin: &'a Value,
    pub(super) seed: u64,
    /// Number of bytes on disk for the inputs of the lowest trained layer.
    pub(super) room: u64,
}

/// The results of a run so far.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The mean loss of each step.
    pub(super) losses: Vec<f64>,
    /// The evaluations on the held-out pairs. The first one is before training.
    pub(super) evaluations: Vec<Evaluation>,
    /// The rewards of the held-out pairs by the model's own head, if it has one.
    pub(super) base: Option<Vec<[f64; 2]>>,
    /// Their rewards by a head that was fitted to the other pairs.
    pub(super) fitted: Vec<[f64; 2]>,
    /// Their rewards by the best model.
    pub(super) best: Vec<[f64; 2]>,
}

/// An evaluation on the held-out pairs.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Evaluation {
    /// The number of steps before it.
    pub(super) step: usize,
    /// The mean loss.
    pub(super) loss: f64,
}

/// The strength of the L2 penalty of the first head, the default of `assay fit`.
const L2: f64 = 0.1;
/// Number of pairs for each weight of the first head. More would not change it much.
const PAIRS_PER_WEIGHT: usize = 8;
/// Number of pairs between two updates of the progress bar.
const SHOWN: usize = 32;
/// Time between two writes of the state, if no evaluation writes it.
const SAVE_EVERY: Duration = Duration::from_secs(60);

// === impl Run ===

impl Run<'_> {
    /// Runs all remaining steps, and writes the best model.
    pub(super) fn finish(&self, weights: &StoredWeights, before: Option<RunState>) -> Result<Progress> {
        if let Some(before) = before.as_ref().filter(|before| before.progress.losses.len() == self.plan.all) {
            return Ok(before.progress.clone());
        }
        let TrainedFiles { folder, config, settings, .. } = self.output;
        let Examples { training, held_out, .. } = self.examples;
        let mut pairs = tokens(training);
        pairs.extend(tokens(held_out));
        pairs.sort_unstable_by_key(|pair| pair.number);
        let inputs = StoredInputs::create(folder, pairs.into_iter(), config.hidden, self.room)?;
        let read = |name: &str, shape: &[usize]| weights.tensor(name, shape).map_err(|error| error.to_string());
        let stored = StoredModel { read: &read, frequencies: weights.frequencies() };
        let mut trainer = Trainer::new(config, &stored, (*settings).clone())?.with_inputs(Box::new(inputs));
        let mut progress = match before.filter(|before| !before.progress.evaluations.is_empty()) {
            Some(before) => {
                trainer.restore(before.progress.losses.len(), before.tensors()?)?;
                before.progress
            }
            None => {
                // this file marks the folder as ours
                RunState::write(folder, self.origin, &Progress::default(), &[])?;
                self.start(&trainer, weights.head()?)?
            }
        };
        self.train(&mut trainer, &mut progress)?;
        // the last state needs no tensors
        RunState::write(self.output.folder, self.origin, &progress, &[])?;
        Ok(progress)
    }

    /// Gives the model its first head: its own, or the one that fits best.
    fn start(&self, trainer: &Trainer, own: Option<Vec<f32>>) -> Result<Progress> {
        let Examples { training, held_out, .. } = self.examples;
        let training = &training[..training.len().min(PAIRS_PER_WEIGHT * self.output.config.hidden)];
        let bar = bar((training.len() + held_out.len()) as u64, "features of the pairs");
        let features = |examples: &[Example]| -> Result<Vec<[Vec<f32>; 2]>> {
            let mut features = Vec::with_capacity(examples.len());
            for some in examples.chunks(SHOWN) {
                features.extend(trainer.features(&tokens(some))?);
                bar.inc(some.len() as u64);
            }
            Ok(features)
        };
        let (training, held_out) = (features(training)?, features(held_out)?);
        bar.finish_and_clear();
        let fitted = self.fitted_head(&training).context("cannot fit an initial reward head")?;
        let rewards = |head: &[f32]| {
            let reward =
                |features: &Vec<f32>| features.iter().zip(head).map(|(x, w)| f64::from(*x) * f64::from(*w)).sum();
            held_out.iter().map(|pair| pair.each_ref().map(reward)).collect::<Vec<[f64; 2]>>()
        };
        trainer.set_head(own.as_ref().unwrap_or(&fitted))?;
        let mut progress =
            Progress { base: own.as_deref().map(rewards), fitted: rewards(&fitted), ..Progress::default() };
        self.evaluate(trainer, &mut progress)?;
        Ok(progress)
    }

    /// Fits a head to the features of the training pairs, as `assay fit` does.
    fn fitted_head(&self, features: &[[Vec<f32>; 2]]) -> Result<Vec<f32>> {
        let mut pairs = PreferencePairs::default();
        for (example, [chosen, rejected]) in self.examples.training.iter().zip(features) {
            let Example { tokens, lengths, prompt, .. } = example;
            let pair = PreferencePair {
                features: [chosen, rejected],
                lengths: *lengths,
                margin: tokens.margin,
                prompt: *prompt,
            };
            anyhow::ensure!(pairs.push(pair), "the features of the pairs have different widths");
        }
        let loss = fit::Loss::BradleyTerry { temperature: 1.0 };
        let head = fit::fit(&pairs, &Objective { loss, l2: L2, centring: 0.0 })?;
        Ok(head.weight.into_iter().map(|weight| weight as f32).collect())
    }

    fn train(&self, trainer: &mut Trainer, progress: &mut Progress) -> Result<()> {
        let bar = bar(self.plan.all as u64, "").with_position(trainer.steps() as u64);
        let mut saved = Instant::now();
        while trainer.steps() < self.plan.all {
            let report = trainer.step(&self.pairs_of(trainer.steps()))?;
            progress.losses.push(report.loss);
            let step = trainer.steps();
            let is_evaluated = step.is_multiple_of(self.plan.evaluation) || step == self.plan.all;
            if is_evaluated || saved.elapsed() > SAVE_EVERY {
                match is_evaluated {
                    true => self.evaluate(trainer, progress)?,
                    false => self.save(trainer, progress)?,
                }
                saved = Instant::now();
            }
            let held_out = progress.evaluations.last().map_or(0.0, |last| last.loss);
            bar.set_message(format!("loss {:.3}, held out {held_out:.3}", report.loss));
            bar.inc(1);
        }
        bar.finish_and_clear();
        Ok(())
    }

    /// Returns the pairs of a step. Each epoch has its own order.
    fn pairs_of(&self, step: usize) -> Vec<&TokenPair> {
        let StepPlan { batch, epoch, .. } = self.plan;
        let mut order: Vec<_> = self.examples.training.iter().map(|example| &example.tokens).collect();
        fastrand::Rng::with_seed(self.seed ^ (1 + step / epoch) as u64).shuffle(&mut order);
        order.into_iter().skip(step % epoch * batch).take(batch).collect()
    }

    /// Evaluates the held-out pairs, and writes the model if it is the best one so far.
    fn evaluate(&self, trainer: &Trainer, progress: &mut Progress) -> Result<()> {
        let held_out = &self.examples.held_out;
        let rewards = trainer.rewards(&tokens(held_out))?;
        let objective = &self.output.settings.objective;
        let losses = rewards.iter().zip(held_out).map(|(it, example)| objective.value(*it, example.tokens.margin).0);
        let loss = losses.sum::<f64>() / held_out.len() as f64;
        if progress.evaluations.iter().all(|before| loss < before.loss) {
            self.output.write(trainer)?;
            progress.best = rewards;
        }
        progress.evaluations.push(Evaluation { step: trainer.steps(), loss });
        self.save(trainer, progress)
    }

    fn save(&self, trainer: &Trainer, progress: &Progress) -> Result<()> {
        RunState::write(self.output.folder, self.origin, progress, &trainer.state())
    }
}

fn tokens(examples: &[Example]) -> Vec<&TokenPair> {
    examples.iter().map(|example| &example.tokens).collect()
}

/// Creates a progress bar; it is hidden without a terminal.
fn bar(length: u64, message: &'static str) -> ProgressBar {
    let bar = ProgressBar::new(length).with_message(message);
    match ProgressStyle::with_template("{bar:20} {pos}/{len} {msg} {elapsed}, {eta} to go") {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}
