//! Further models that a shard serves on the same devices.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use protocol::registry::replica_of_model;
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::ShardSettings;
use crate::settings::{Catalog, ModelChoices, ModelSettings, OutputKind, ServedSettings, WeightsSpec};

/// An additional model of a shard.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
#[schemars(transform = rename_example)]
pub(crate) struct ShardModel {
    #[serde(flatten)]
    pub(crate) model: ModelSettings,
    /// File with conversations and their expected scores, in JSON Lines. A replica with other scores does not serve. By
    /// default known_answers.jsonl in the model's folder, if there is one.
    #[schemars(example = "/models/8b-answers.jsonl")]
    pub(crate) known_answers: Option<PathBuf>,
    /// Output of the model: score, features or labels; by default score.
    #[schemars(with = "String", example = &"score")]
    pub(crate) output_kind: OutputKind,
    /// Generation of the weights, by default 1. Increase it whenever they change.
    #[schemars(example = 1)]
    pub(crate) generation: u64,
}

// === impl ShardModel ===

impl Default for ShardModel {
    fn default() -> Self {
        Self { model: ModelSettings::default(), known_answers: None, output_kind: OutputKind::Score, generation: 1 }
    }
}

/// Gives the example another name than that of the shard's first model, so that both can be used together.
fn rename_example(schema: &mut Schema) {
    if let Some(examples) = schema.pointer_mut("/properties/name/examples") {
        *examples = json!(["8b"]);
    }
}

// === impl ShardSettings ===

impl ShardSettings {
    /// Returns separate settings for each model, because each has a replica of its own. The replica of an entry of
    /// `[[models]]` is named after its model, unless there is no other model.
    pub(crate) fn per_model(&self) -> Vec<Self> {
        let main = Self { models: Vec::new(), ..self.clone() };
        let is_single_model = self.model.source.is_empty() && self.models.len() == 1;

        let mut settings = Vec::new();
        if !self.model.source.is_empty() {
            settings.push(main.clone());
        }
        for entry in &self.models {
            let replica = if is_single_model {
                self.replica.clone()
            } else {
                replica_of_model(&self.replica, &entry.model.name())
            };
            settings.push(Self {
                model: entry.model.clone(),
                known_answers: entry.known_answers.clone(),
                output_kind: entry.output_kind,
                generation: entry.generation,
                replica,
                ..main.clone()
            });
        }
        settings
    }

    /// Adds the models and the adapters that the reward files name, under the names that a gateway gives them.
    pub(super) fn add_models_of_rewards(&mut self) -> Result<()> {
        let to_served = |shard: Self| ServedSettings { model: shard.model, ..ServedSettings::default() };
        let configured = self.per_model().into_iter().map(to_served).collect();
        self.catalog = Catalog::read(configured, &self.rewards)?;
        let models = self.weights();
        ensure!(
            self.rewards.is_empty() || !models.is_empty(),
            "engines compute all these rewards: start only a gateway"
        );

        let has_main = !self.model.source.is_empty();
        // without `model`, `generation` is that of the rewards' models, and `known_answers` that of their only one
        let mut of_reward = ShardModel::default();
        if !has_main {
            of_reward.generation = self.generation;
            if self.models.is_empty() && models.len() == 1 {
                of_reward.known_answers = self.known_answers.take();
            }
        }
        self.models.resize(models.len() - usize::from(has_main), of_reward);
        let main = has_main.then_some((&mut self.model, &mut self.output_kind));
        let others = self.models.iter_mut().map(|entry| (&mut entry.model, &mut entry.output_kind));
        for ((model, output_kind), served) in main.into_iter().chain(others).zip(&models) {
            model.clone_from(&served.settings.model);
            if let Some(reward) = served.uses.first() {
                *output_kind = output_kind.for_judge(served.has_judge()).with_context(|| reward.place("model"))?;
            }
        }
        Ok(())
    }

    /// Returns the weights of each of [`Self::per_model`], once the rewards are read.
    pub(crate) fn weights(&self) -> Vec<WeightsSpec> {
        self.catalog.weights().into_iter().filter(|weights| weights.settings.engine.is_none()).collect()
    }

    /// Checks that each model has a name of its own.
    pub(super) fn check_models(&self) -> Result<()> {
        let model = &self.model.source;
        let has_options = self.model != ModelSettings::new(model) || self.known_answers.is_some();
        ensure!(
            !model.is_empty() || self.models.is_empty() || !has_options,
            "name, adapters, {} and known_answers belong to `model`, which is missing: for [[models]], set them in each \
             entry",
            Vec::from_iter(ModelChoices::ids().iter().map(clap::Id::as_str)).join(", ")
        );

        let mut names: BTreeSet<_> = (!model.is_empty()).then(|| self.name()).into_iter().collect();
        for (number, entry) in self.models.iter().enumerate() {
            ensure!(!entry.model.source.is_empty(), "models[{number}]: model is missing");
            let name = entry.model.name();
            ensure!(
                names.insert(name.clone()),
                "models[{number}]: the name {name} is already in use, choose another one"
            );
        }
        Ok(())
    }
}
