//! Further models that a shard serves on the same devices.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use engine::ModelSpec;
use model::Output;
use protocol::registry::replica_of_model;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::ShardSettings;
use crate::settings::model_name::default_name;
use crate::settings::{Adapters, BosName, OutputKind};

/// An additional model of a shard.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ShardModel {
    /// Model to serve: a folder with a checkpoint, or owner/name on the hub.
    #[schemars(example = "owner/name")]
    pub(crate) model: String,
    /// LoRA adapter for the model: a folder, or owner/name on the hub. Gateways need the same one.
    #[schemars(example = "/models/helpful-v3")]
    pub(crate) adapter: Option<String>,
    /// LoRA adapters to compute beside the model, by name: folders, or owner/name on the hub.
    #[schemars(example = json!({ "helpful-v3": "/models/helpful-v3" }))]
    pub(crate) adapters: Option<Adapters>,
    /// Name of the model for clients; by default the last part of its path.
    #[schemars(example = "8b")]
    pub(crate) name: Option<String>,
    /// File with a chat template to use instead of the model's own. Gateways need the same one.
    #[schemars(example = "/models/27b.jinja")]
    pub(crate) chat_template: Option<PathBuf>,
    /// Reward head, with the rule of the trainer that made it; by default the files decide. Gateways need the same one.
    #[schemars(example = &"lm_head")]
    pub(crate) reward_head: Option<String>,
    /// Label that is the score, for a reward head with several; by default score_label of config.json.
    #[schemars(example = &"helpful")]
    pub(crate) score_label: Option<String>,
    /// Rule for the BOS token: one, or as-written; by default the files decide. Gateways need the same one.
    #[schemars(with = "Option<String>", example = &"as-written")]
    pub(crate) bos: Option<BosName>,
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
        Self {
            model: String::new(),
            adapter: None,
            adapters: None,
            name: None,
            chat_template: None,
            reward_head: None,
            score_label: None,
            bos: None,
            known_answers: None,
            output_kind: OutputKind::Score,
            generation: 1,
        }
    }
}

impl ShardModel {
    fn name(&self) -> String {
        self.name.clone().unwrap_or_else(|| default_name(&self.model))
    }
}

// === impl ShardSettings ===

impl ShardSettings {
    /// Returns separate settings for each model, because each has a replica of its own. The replica of an entry of
    /// `[[models]]` is named after its model, unless there is no other model.
    pub(crate) fn per_model(&self) -> Vec<Self> {
        let main = Self { models: Vec::new(), ..self.clone() };
        let is_single_model = self.model.is_empty() && self.models.len() == 1;

        let mut settings = Vec::new();
        if !self.model.is_empty() {
            settings.push(main.clone());
        }
        for model in &self.models {
            let replica =
                if is_single_model { self.replica.clone() } else { replica_of_model(&self.replica, &model.name()) };
            settings.push(Self {
                model: model.model.clone(),
                adapter: model.adapter.clone(),
                adapters: model.adapters.clone(),
                name: model.name.clone(),
                chat_template: model.chat_template.clone(),
                reward_head: model.reward_head.clone(),
                score_label: model.score_label.clone(),
                bos: model.bos,
                known_answers: model.known_answers.clone(),
                output_kind: model.output_kind,
                generation: model.generation,
                replica,
                ..main.clone()
            });
        }
        settings
    }

    /// Checks that each model has a name of its own.
    pub(super) fn check_models(&self) -> Result<()> {
        let model = &self.model;
        let without_options = ModelSpec { source: model.clone(), ..ModelSpec::default() };
        let has_options = self.name.is_some()
            || self.known_answers.is_some()
            || self.spec().with_output(Output::default()) != without_options;
        ensure!(
            !model.is_empty() || self.models.is_empty() || !has_options,
            "adapter, adapters, name, chat_template, reward_head, score_label, bos and known_answers belong to \
             `model`, which is missing: for [[models]], set them in each entry"
        );

        let mut names: BTreeSet<_> = (!model.is_empty()).then(|| self.name()).into_iter().collect();
        for (number, model) in self.models.iter().enumerate() {
            ensure!(!model.model.is_empty(), "models[{number}]: model is missing");
            let name = model.name();
            ensure!(
                names.insert(name.clone()),
                "models[{number}]: the name {name} is already in use, choose another one"
            );
        }
        Ok(())
    }
}
