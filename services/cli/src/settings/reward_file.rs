//! Reads a reward file: a model, optionally with an adapter or a judge, and the options that no call can change.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use reward::{Reward, RewardOptions};
use schemars::JsonSchema;
use serde::Deserialize;

use super::file::load_flat_file;
use super::model::{ModelChoices, ModelSettings};

/// The keys of a reward file.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RewardKeys {
    model: String,
    judge: Option<String>,
    policy: Option<String>,
    #[serde(flatten)]
    choices: ModelChoices,
    #[serde(flatten)]
    options: RewardOptions,
}

/// A reward file, with paths that are relative to the working directory.
pub(super) struct RewardFile {
    /// The value of `model` as it is written. It may be the name of a model in the settings.
    pub(super) model_name: String,
    /// The model, without the adapter.
    pub(super) model: ModelSettings,
    /// The folder of the adapter, or its name on the hub. It is computed beside the model, under the reward's name.
    pub(super) adapter: Option<String>,
    pub(super) reward: Reward,
}

impl RewardFile {
    /// Reads a file. The reward has its name, without the extension.
    pub(super) fn load(path: &Path) -> Result<Self> {
        let (RewardKeys { model, judge, policy, mut choices, options }, lines) = load_flat_file(path)?;
        let name = path.file_stem().and_then(|name| name.to_str());
        let name = name.with_context(|| format!("{}: the name is not UTF-8: rename the file", path.display()))?;

        let folder = path.parent().unwrap_or(path);
        let adapter = choices.adapter.take().map(|source| locate(folder, &source));
        choices.chat_template = choices.chat_template.map(|template| folder.join(template));
        let reward = Reward {
            name: name.to_owned(),
            adapter: adapter.is_some().then(|| name.to_owned()),
            judge: judge.map(|source| locate_judge(folder, &source)),
            policy: policy
                .as_deref()
                .map(engine::split_policy_name)
                .map(|(source, modifiers)| locate(folder, source) + modifiers),
            options,
            file: Some(lines),
        };

        ensure!(!model.is_empty(), "{}: it is missing: name a folder, or owner/name on the hub", reward.place("model"));
        ensure!(
            reward.policy.is_none() || reward.options.messages.policy_format.is_none(),
            "{}: the policy's template is its format: remove this line, and for episodes add ,turns to the policy",
            reward.place("policy_format")
        );
        let settings = ModelSettings { choices, ..ModelSettings::new(locate(folder, &model)) };
        let readout = settings.spec(model::Output::Score, Vec::new()).readout;
        readout.named_head().with_context(|| reward.place("reward_head"))?;
        Ok(Self { model_name: model, model: settings, adapter, reward })
    }
}

/// Returns the source of a model or an adapter that a file in `folder` names: a path from there, or a name on the hub.
fn locate(folder: &Path, source: &str) -> String {
    let path = folder.join(source);
    if source.starts_with('.') || path.is_dir() { path.display().to_string() } else { source.to_owned() }
}

/// Returns the source of a judge that a file in `folder` names.
pub(super) fn locate_judge(folder: &Path, source: &str) -> String {
    if judge::BUILT_IN.contains(&source) { source.to_owned() } else { folder.join(source).display().to_string() }
}
