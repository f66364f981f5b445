//! Plans a cluster in this process, for `assay up` and for commands that score with `--model`: opens the models, divides
//! the devices, places the weights, and checks the memory.

use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use assembly::{EngineSpec, ModelSpec, ReplicaSpec, memory};
use checkpoint::HubOptions;
use gateway::ServedModel;
use reward::RewardKind;
use shard::{HostedModel, WorkerOptions};

use crate::args::{ReplicaArgs, TypedFlags, flag_ids, step_tokens};
use crate::settings::{ShardModel, ShardSettings, WeightsSpec};

/// The wishes for a cluster.
pub(crate) struct ClusterSpec<'a> {
    /// The settings of each model, and the way to open it.
    pub(crate) models: Vec<(&'a WeightsSpec, ModelSpec)>,
    /// The settings of all workers together, without their models and what `replicas` sets.
    pub(crate) process: ShardSettings,
    pub(crate) replicas: &'a ReplicaArgs,
    pub(crate) typed: &'a TypedFlags,
    pub(crate) hub: HubOptions,
    pub(crate) purpose: ClusterPurpose,
}

/// The clients of a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClusterPurpose {
    Server,
    /// A server of another program. That may be a trainer, which loads its own model afterwards.
    ChildServer,
    /// One job in this process, which can fill the steps.
    Job,
}

/// The models of a cluster, opened but without their weights.
pub(crate) struct ClusterPlan {
    /// The models of each worker. A worker has the devices of one replica, and hosts all models.
    pub(crate) workers: Vec<Vec<HostedModel>>,
    /// The models as the gateway serves them. Those with an engine come last.
    pub(crate) served: Vec<ServedModel>,
    pub(crate) step_tokens: usize,
    /// True if a model with replicas could read longer conversations than it is planned for.
    pub(crate) is_below_model_limit: bool,
}

/// Time that a job's step waits for more rows before it runs partly filled. It is short, because someone may wait for
/// the result.
const STEP_LINGER: Duration = Duration::from_millis(20);

impl ClusterSpec<'_> {
    /// Locates the models, and reads their small files.
    pub(crate) fn plan(mut self) -> Result<ClusterPlan> {
        self.warn_of_unused_flags();
        let with_engine: Vec<_> =
            self.models.extract_if(.., |(weights, _)| weights.settings.engine.is_some()).collect();

        let rewards = self.models.iter().flat_map(|(weights, _)| &weights.uses);
        let lengths = rewards.filter_map(|reward| NonZeroUsize::new(reward.options.max_length?));
        let default_steps = step_tokens(self.replicas.max_batch_tokens, None);
        let longest_steps = step_tokens(self.replicas.max_batch_tokens, lengths.chain(self.longest_model()).max());
        let mut plan = match self.plan_replicas(default_steps) {
            // if a prefix cache does not hold the longest conversation, one step must
            Err(_) if default_steps < longest_steps => self.plan_replicas(longest_steps)?,
            plan => plan?,
        };

        for (weights, _) in with_engine {
            let Some(engine) = weights.engine_spec()? else { continue };
            let shares_prefixes = self.process.share_prefixes;
            if shares_prefixes {
                tracing::info!(model = weights.settings.name(), "--share-prefixes: the engine gets no cache_salt");
            }
            plan.served.push(weights.open_through(EngineSpec { shares_prefixes, ..engine }, &self.hub)?);
        }
        Ok(plan)
    }

    fn warn_of_unused_flags(&self) {
        if self.models.iter().all(|(weights, _)| weights.settings.engine.is_some()) {
            let ids = [flag_ids::<ReplicaArgs>(), vec!["output_kind".into(), "permitted_sources".into()]].concat();
            let reason = "an engine computes the model: choose devices and the dtype where you start the engine, and \
                          the length with max_length in the reward file";
            self.typed.warn_of_unused(&ids, reason);
        }
        if self.models.iter().all(|(_, spec)| Path::new(&spec.source).is_dir()) {
            self.typed.warn_of_unused(&["revision"], "the model is a folder, and not on the hub");
        }
        if self.models.iter().all(|(_, spec)| spec.judges.is_empty()) {
            self.typed.warn_of_unused(&["rubric_lines"], "only a judge reads a rubric");
        }
    }

    fn longest_model(&self) -> Option<NonZeroUsize> {
        self.models.iter().filter_map(|(weights, _)| weights.settings.max_length).max()
    }

    fn plan_replicas(&self, steps: NonZeroUsize) -> Result<ClusterPlan> {
        let replicas = self.replica_specs(steps)?;
        // scores depend on the length of truncation, so it follows neither the chosen steps nor another reward
        let default_length = step_tokens(self.replicas.max_batch_tokens, self.longest_model()).get();

        let mut workers: Vec<Vec<HostedModel>> = replicas.iter().map(|_| Vec::new()).collect();
        let mut served_models = Vec::new();
        let mut is_below_model_limit = false;
        for (index, (weights, spec)) in self.models.iter().enumerate() {
            let own_replicas = || replicas.iter().map(|worker| &worker[index]);
            let model = weights.locate_error(assembly::open_for_replicas(spec, &self.hub, own_replicas()))?;
            if self.purpose == ClusterPurpose::Job {
                // a job has no settings, so the error names the flag
                let max_length = weights.settings.max_length.map(usize::from);
                assembly::resolve_lengths("--max-length", max_length, &model.main, default_length)?;
            }

            let mut served = weights.locate_error(model.serve(weights.served_spec(default_length)))?;
            served.lengths.required = served.lengths.required.min(steps.get());
            is_below_model_limit |= held_length(&served) < model.main.max_limit();
            served_models.push(served);

            for (worker, replica) in workers.iter_mut().zip(own_replicas()) {
                worker.push(model.host(replica, &self.hub)?);
            }
        }

        if !workers.is_empty() {
            self.place_weights(&mut workers, &served_models)?;
        }
        Ok(ClusterPlan { workers, served: served_models, step_tokens: steps.get(), is_below_model_limit })
    }

    /// Divides the devices and threads among the workers, and checks them. Returns each one's replica of each model.
    fn replica_specs(&self, steps: NonZeroUsize) -> Result<Vec<Vec<ReplicaSpec>>> {
        let known_answers = &self.process.known_answers;
        if self.models.is_empty() {
            ensure!(known_answers.is_none(), "--known-answers is for replicas: set engine.known_answers instead");
            return Ok(Vec::new());
        }
        let checked = self.weights_of_known_answers()?;
        let models = self.models.iter().map(|(weights, _)| ShardModel {
            model: weights.settings.model.clone(),
            known_answers: if checked.contains(weights) { known_answers.clone() } else { None },
            ..ShardModel::default()
        });
        let process = ShardSettings {
            models: models.collect(),
            known_answers: None,
            max_batch_tokens: steps,
            tensor_parallel: self.replicas.tensor_parallel,
            threads: self.replicas.threads,
            ..self.process.clone()
        };

        let mut workers = Vec::new();
        for worker in self.replicas.compute.divide(&process, self.replicas.count)? {
            let mut replicas =
                worker.per_model().iter().map(|model| model.replica_spec(&self.hub)).collect::<Result<Vec<_>>>()?;
            for (replica, (weights, _)) in replicas.iter_mut().zip(&self.models) {
                replica.rewards.clone_from(&weights.uses);
                replica.weights = self.replicas.compute.weights_options(self.replicas.count);
                replica.prefix_cache.expects_neighbor = self.purpose == ClusterPurpose::ChildServer;
            }
            workers.push(replicas);
        }
        Ok(workers)
    }

    /// Returns the weights whose scores `--known-answers` has: those of the only reward model, or of each part.
    fn weights_of_known_answers(&self) -> Result<Vec<&WeightsSpec>> {
        let mut all = Vec::from_iter(self.models.iter().map(|(weights, _)| *weights));
        if all.len() == 1 || self.process.known_answers.is_none() {
            return Ok(all);
        }

        all.retain(|weights| !weights.has_judge() && !weights.is_only_for(RewardKind::Check));
        let are_parts = all.len() > 1 && all.iter().all(|weights| weights.is_only_for(RewardKind::Part));
        ensure!(
            all.len() == 1 || are_parts,
            "--known-answers is for one model: put a known_answers.jsonl into the folder of each instead"
        );
        Ok(all)
    }

    /// Divides the memory among all models and replicas, and checks that they fit.
    fn place_weights(&self, workers: &mut [Vec<HostedModel>], models: &[ServedModel]) -> Result<()> {
        let weights = self.replicas.compute.weights_options(self.replicas.count);
        weights.place(workers.iter_mut().flatten().flat_map(|model| &mut model.configured))?;
        if self.purpose == ClusterPurpose::Job {
            for options in workers.iter_mut().flatten().flat_map(|model| &mut model.configured) {
                options.linger = STEP_LINGER;
                options.probe_tokens = 1;
                // a job is the way to find the cause of a miss, and to make other known answers
                for file in &mut options.known_answers {
                    file.may_miss_card = true;
                }
            }
        }

        let all: Vec<&WorkerOptions> = workers.iter().flatten().flat_map(|model| &model.configured).collect();
        all.chunks(models.len()).try_for_each(|of_worker| memory::check_models_fit(of_worker.iter().copied()))?;
        memory::check_prefix_caches_fit(all.iter().copied())?;
        for (options, model) in all.iter().zip(models.iter().cycle()) {
            check_holds(held_length(model), options, &all)?;
        }
        Ok(())
    }
}

/// Returns the length of the conversations that a replica of the model must hold.
fn held_length(model: &ServedModel) -> usize {
    let default = model.lengths.default;
    let of_rewards = model.rewards.iter().map(|reward| reward.definition.options.max_length.unwrap_or(default));
    of_rewards.fold(if model.is_only_for_rewards { 0 } else { default }, usize::max)
}

/// Checks that a worker will hold a conversation of `max_length` tokens, beside all `workers` of its process.
fn check_holds(max_length: usize, worker: &WorkerOptions, workers: &[&WorkerOptions]) -> Result<()> {
    let step_tokens = worker.step_tokens;
    if max_length <= step_tokens {
        return Ok(());
    }

    let held = memory::expected_max_tokens(worker, workers)?;
    ensure!(
        max_length <= held,
        "--max-length {max_length} exceeds the {held} tokens that a replica of {} holds with steps of {step_tokens}: \
         raise --prefix-cache, or pass --max-batch-tokens {max_length}",
        worker.model
    );
    Ok(())
}
