//! The keys that name a model, at the top of a reward file or in one of its tables.

use std::collections::BTreeMap;
use std::path::{Path, absolute};

use anyhow::{Context as _, Result, ensure};
use reward::Reward;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use crate::settings::engine_table::EngineSettings;
use crate::settings::model::{ModelChoices, ModelSettings, default_name};

/// A model, optionally with an adapter or a judge.
#[derive(Default, PartialEq, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct ModelKeys {
    /// A folder, `owner/name` or `owner/name@revision` on the hub, or the name of a model in the settings.
    model: String,
    /// A judge's file or a built-in judge, if the model is a language model.
    judge: Option<String>,
    /// Servers of vLLM or llama.cpp that compute the model in place of Assay's replicas.
    #[serde(deserialize_with = "EngineSettings::read")]
    engine: Option<EngineSettings>,
    #[serde(flatten)]
    choices: ModelChoices,
}

/// A reward with one model, with paths that are relative to the working directory.
#[derive(Clone)]
pub(in crate::settings) struct ModelReward {
    /// The value of `model` as it is written. It may be the name of a model in the settings.
    pub(crate) model_name: String,
    /// The model, without the adapter.
    pub(crate) model: ModelSettings,
    /// The folder of the adapter, or its name on the hub. It is computed beside the model, under the reward's name.
    pub(crate) adapter: Option<String>,
    pub(crate) engine: Option<EngineSettings>,
    pub(crate) reward: Reward,
}

impl ModelKeys {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Gives a reward this model. Its file is in `folder`.
    pub(super) fn resolve(self, mut reward: Reward, folder: &Path) -> Result<ModelReward> {
        let Self { model, judge, mut engine, mut choices } = self;
        ensure!(!model.is_empty(), "{}: it is missing: name a folder, or owner/name on the hub", reward.place("model"));

        if let Some(engine) = &mut engine {
            engine.resolve(folder, &model);
        }
        let source = locate(&mut reward, "model", folder, &model);
        reward.model_keys = describe_keys(&source, &choices);
        let adapter = choices.adapter.take().map(|source| locate(&mut reward, "adapter", folder, &source));
        choices.chat_template = choices.chat_template.map(|template| folder.join(template));
        let reward = Reward {
            adapter: adapter.is_some().then(|| reward.name.clone()),
            judge: judge.map(|source| locate_judge(folder, &source)),
            ..reward
        };

        let settings = ModelSettings { choices, ..ModelSettings::new(source) };
        let readout = settings.spec(::model::Output::Score, Vec::new()).readout;
        readout.named_head().with_context(|| reward.place("reward_head"))?;
        Ok(ModelReward { model_name: model, model: settings, adapter, engine, reward })
    }
}

/// Returns the keys that choose a model, without the folders that differ between machines.
fn describe_keys(source: &str, choices: &ModelChoices) -> BTreeMap<String, String> {
    let mut keys = BTreeMap::from([("model".to_owned(), default_name(source))]);
    for (key, value) in json!(choices).as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
        keys.insert(key.clone(), value.as_str().map_or_else(|| value.to_string(), default_name));
    }
    keys
}

/// Returns the source that a key of a reward's file names: a path from its `folder`, or a name on the hub.
pub(super) fn locate(reward: &mut Reward, key: &str, folder: &Path, source: &str) -> String {
    let path = folder.join(source);
    if source.starts_with('.') || path.is_dir() {
        return path.display().to_string();
    }

    // every source is tried as a folder before the hub, and released files rely on that
    if let Ok(found) = absolute(source)
        && found.is_dir()
    {
        reward.warnings.push(format!(
            "{}: there is no {}, so {} is taken from the working folder: write the path from the reward's file",
            reward.place(key),
            path.display(),
            found.display()
        ));
    }
    source.to_owned()
}

/// Returns the source of a judge that a file in `folder` names.
pub(in crate::settings) fn locate_judge(folder: &Path, source: &str) -> String {
    if judge::BUILT_IN.contains(&source) { source.to_owned() } else { folder.join(source).display().to_string() }
}
