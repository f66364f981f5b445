//! Adds reward files to the served models. Rewards of one model share its entry, and so its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use checkpoint::{HUB_PREFIX, HubOptions};
use reward::{Check, CombinedReward, Reward};

use super::model::{ModelChoices, ModelSettings};
use super::reward_file::{ModelReward, RewardFile};
use super::served::ServedSettings;

/// The models of a process, each with its own rewards, and the rewards that combine several.
#[derive(Debug, Clone, Default)]
pub(crate) struct Catalog {
    pub(crate) models: Vec<ServedSettings>,
    pub(crate) combined: Vec<CombinedReward>,
    /// The checks that a command leaves out, because it watches no run.
    pub(crate) unused_checks: Vec<Check>,
}

impl Catalog {
    /// Adds the reward of each file to these models. Appends the models that are not served yet.
    pub(super) fn read(models: Vec<ServedSettings>, files: &[PathBuf]) -> Result<Self> {
        let mut catalog = Self { models, ..Self::default() };
        files.iter().try_for_each(|path| catalog.add(RewardFile::load(path)?))?;
        Ok(catalog)
    }

    /// Adds a reward, and the models of its parts and checks.
    pub(crate) fn add(&mut self, file: RewardFile) -> Result<()> {
        let RewardFile { reward, combination, models, check_models } = file;
        ensure!(
            !models.is_empty(),
            "{}: no part has a model, so there is nothing to serve: add one",
            reward.place("parts")
        );

        models.into_iter().try_for_each(|model| self.add_model_reward(model))?;
        if let Some(combination) = combination {
            self.check_name(&reward, 0)?;
            self.combined.push(CombinedReward { reward, combination });
        }
        check_models.into_iter().try_for_each(|model| self.add_model_reward(model))?;
        self.models.iter().try_for_each(check_judges)
    }

    /// Returns the model of a reward without the rewards, adapters and judges of others.
    pub(crate) fn model_alone(&self, name: &str) -> Option<ServedSettings> {
        let mut served =
            self.models.iter().find(|served| served.file_rewards.iter().any(|own| own.name == name))?.clone();
        served.file_rewards.retain(|reward| reward.name == name);
        served.judge.clone_from(&served.file_rewards[0].judge);
        served.model.adapters.iter_mut().for_each(|adapters| adapters.0.retain(|adapter, _| adapter == name));
        Some(served)
    }

    /// Adds a reward to its model.
    fn add_model_reward(&mut self, file: ModelReward) -> Result<()> {
        let index = self.find_or_add_model(&file)?;
        // a reward without an adapter may take the name of its model
        let own_uses = usize::from(self.models[index].name() == file.reward.name && file.adapter.is_none());
        self.check_name(&file.reward, own_uses)?;
        add_reward(&mut self.models[index], file);
        Ok(())
    }

    fn check_name(&self, reward: &Reward, own_uses: usize) -> Result<()> {
        let name = &reward.name;
        let path = reward.file.as_ref().map(|file| file.path.display().to_string()).unwrap_or_default();
        ensure!(
            self.count_uses(name) == own_uses,
            "{path}: the name {name} is already in use by a model, an adapter or a reward: rename the file"
        );
        Ok(())
    }

    /// Returns the index of a file's model.
    fn find_or_add_model(&mut self, file: &ModelReward) -> Result<usize> {
        let is_named = |served: &ServedSettings| {
            let has_name = served.name() == file.model_name || served.aliases.contains(&file.model_name);
            let has_choices =
                file.model.choices == served.model.choices || file.model.choices == ModelChoices::default();
            !served.is_only_for_rewards
                && has_name
                && has_choices
                && has_engine_of(served, file)
                && !Path::new(&file.model.source).is_dir()
        };
        let by_source = self
            .models
            .iter()
            .position(|served| is_same_model(&served.model, &file.model) && has_engine_of(served, file));
        if let Some(index) = by_source.or_else(|| self.models.iter().position(is_named)) {
            return Ok(index);
        }

        // checkpoints of two trainings often have folders of the same name
        let mut model = file.model.clone();
        if file.reward.kind.is_member() && self.count_uses(&model.name()) > 0 {
            model.name = Some(format!("{}.model", file.reward.name));
        }

        let name = model.name();
        ensure!(
            self.count_uses(&name) == 0,
            "{}: the name {name} is already in use for other weights, or for another engine, template, head or BOS \
             rule: list both models under [[models]] in the settings, each with a name of its own",
            file.reward.place("model")
        );
        self.models.push(ServedSettings {
            model,
            engine: file.engine.clone(),
            is_only_for_rewards: true,
            ..ServedSettings::default()
        });
        Ok(self.models.len() - 1)
    }

    /// Counts the models, aliases, adapters and rewards with this name.
    fn count_uses(&self, name: &str) -> usize {
        let mut names = Vec::from_iter(self.combined.iter().map(|combined| combined.reward.name.clone()));
        for served in &self.models {
            names.push(served.name());
            names.extend(served.aliases.clone());
            names.extend(served.model.adapters.iter().flat_map(|adapters| adapters.0.keys().cloned()));
            names.extend(served.rewards().into_iter().map(|reward| reward.name));
        }
        names.iter().filter(|used| *used == name).count()
    }
}

/// Returns the rewards that files define, without their parts and checks.
pub(crate) fn file_rewards<'a>(
    models: &'a [ServedSettings],
    combined: &'a [CombinedReward],
) -> impl Iterator<Item = &'a Reward> {
    let single = models.iter().flat_map(|model| &model.file_rewards).filter(|reward| !reward.kind.is_member());
    single.chain(combined.iter().map(|combined| &combined.reward))
}

/// Logs the doubts about reward files. A service reads those before it has a log.
pub(crate) fn warn_of_files(models: &[ServedSettings]) {
    let rewards = models.iter().flat_map(|model| &model.file_rewards);
    for warning in BTreeSet::from_iter(rewards.flat_map(|reward| &reward.warnings)) {
        tracing::warn!("{warning}");
    }
}

/// Learns each policy that reward files name, once. Shards read no text, and do not need them.
pub(crate) fn learn_policies(
    models: &mut [ServedSettings],
    combined: &mut [CombinedReward],
    hub: &HubOptions,
) -> Result<()> {
    let mut formats = BTreeMap::new();
    let of_models = models.iter_mut().flat_map(|model| &mut model.file_rewards);
    for reward in of_models.chain(combined.iter_mut().map(|combined| &mut combined.reward)) {
        let Some(name) = &reward.policy else { continue };
        if !formats.contains_key(name) {
            formats.insert(name.clone(), assembly::learn_policy(name, hub).with_context(|| reward.place("policy"))?);
        }
        reward.options.messages.policy_format = Some(formats[name]);
    }
    Ok(())
}

/// True if a file names the engine of a model, or leaves that to the settings.
fn has_engine_of(served: &ServedSettings, file: &ModelReward) -> bool {
    served.engine == file.engine || (file.engine.is_none() && !served.is_only_for_rewards)
}

fn is_same_model(a: &ModelSettings, b: &ModelSettings) -> bool {
    let canonical =
        |source: &str| fs::canonicalize(source).unwrap_or_else(|_| source.trim_start_matches(HUB_PREFIX).into());
    a.choices == b.choices && canonical(&a.source) == canonical(&b.source)
}

fn add_reward(served: &mut ServedSettings, file: ModelReward) {
    let ModelReward { adapter, reward, .. } = file;
    if let Some(source) = adapter {
        served.model.adapters.get_or_insert_default().0.insert(reward.name.clone(), source);
    }
    // the model's own name needs a judge too, and the default one does not suit every model
    if !served.has_judge() {
        served.judge.clone_from(&reward.judge);
    }
    served.file_rewards.push(reward);
}

/// Checks that all rewards of a model have a judge, or none. Replicas compute either labels or scores.
fn check_judges(served: &ServedSettings) -> Result<()> {
    if served.has_judge()
        && let Some(reward) = served.file_rewards.iter().find(|reward| reward.judge.is_none())
    {
        bail!("{}: {} is served as a judge, so this reward needs a judge too", reward.place("model"), served.name());
    }
    Ok(())
}
