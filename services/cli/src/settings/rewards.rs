//! Adds reward files to the served models. Rewards of one model share its entry, and so its replicas.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use checkpoint::HUB_PREFIX;
use reward::Reward;

use super::model::{ModelChoices, ModelSettings};
use super::reward_file::{ModelReward, RewardFile};
use super::served::ServedSettings;

/// Adds the reward of each file to its model. Appends the models that are not served yet.
pub(crate) fn add_rewards(models: &mut Vec<ServedSettings>, files: &[PathBuf]) -> Result<()> {
    files.iter().try_for_each(|path| RewardFile::load(path)?.add_to(models))
}

impl RewardFile {
    /// Adds the reward, its parts and its checks to their models.
    pub(crate) fn add_to(self, models: &mut Vec<ServedSettings>) -> Result<()> {
        let indices = self.models.into_iter().map(|each| add_model_reward(models, each)).collect::<Result<Vec<_>>>()?;
        if self.reward.combination.is_some() {
            let Some(&first) = indices.first() else {
                bail!("{}: no part has a model, so there is nothing to serve: add one", self.reward.place("parts"));
            };
            check_name(models, &self.reward, 0)?;
            models[first].file_rewards.push(self.reward);
        }
        for check in self.check_models {
            add_model_reward(models, check)?;
        }
        models.iter().try_for_each(check_judges)
    }

    /// Returns each of its models alone, with the one reward that names it.
    pub(crate) fn separate_models(&self) -> Result<Vec<ServedSettings>> {
        let mut separate = Vec::new();
        for each in &self.models {
            let mut alone = Vec::new();
            add_model_reward(&mut alone, each.clone())?;
            separate.extend(alone);
        }
        Ok(separate)
    }
}

/// Adds a reward to its model, and returns the index of that.
fn add_model_reward(models: &mut Vec<ServedSettings>, file: ModelReward) -> Result<usize> {
    let index = find_or_add_model(models, &file)?;
    // a reward without an adapter may take the name of its model
    let own_uses = usize::from(models[index].name() == file.reward.name && file.adapter.is_none());
    check_name(models, &file.reward, own_uses)?;
    add_reward(&mut models[index], file);
    Ok(index)
}

fn check_name(models: &[ServedSettings], reward: &Reward, own_uses: usize) -> Result<()> {
    let name = &reward.name;
    let path = reward.file.as_ref().map(|file| file.path.display().to_string()).unwrap_or_default();
    ensure!(
        count_uses(models, name) == own_uses,
        "{path}: the name {name} is already in use by a model, an adapter or a reward: rename the file"
    );
    Ok(())
}

/// Returns the index of a file's model.
fn find_or_add_model(models: &mut Vec<ServedSettings>, file: &ModelReward) -> Result<usize> {
    let is_named = |served: &ServedSettings| {
        let has_name = served.name() == file.model_name || served.aliases.contains(&file.model_name);
        let has_choices = file.model.choices == served.model.choices || file.model.choices == ModelChoices::default();
        !served.is_only_for_rewards
            && has_name
            && has_choices
            && has_engine_of(served, file)
            && !Path::new(&file.model.source).is_dir()
    };
    let by_source =
        models.iter().position(|served| is_same_model(&served.model, &file.model) && has_engine_of(served, file));
    if let Some(index) = by_source.or_else(|| models.iter().position(is_named)) {
        return Ok(index);
    }

    // checkpoints of two trainings often have folders of the same name
    let mut model = file.model.clone();
    if file.reward.kind.is_member() && count_uses(models, &model.name()) > 0 {
        model.name = Some(format!("{}.model", file.reward.name));
    }

    let name = model.name();
    ensure!(
        count_uses(models, &name) == 0,
        "{}: the name {name} is already in use for other weights, or for another engine, template, head or BOS \
         rule: list both models under [[models]] in the settings, each with a name of its own",
        file.reward.place("model")
    );
    models.push(ServedSettings {
        model,
        engine: file.engine.clone(),
        is_only_for_rewards: true,
        ..ServedSettings::default()
    });
    Ok(models.len() - 1)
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

/// Counts the models, aliases, adapters and rewards with this name.
fn count_uses(models: &[ServedSettings], name: &str) -> usize {
    let mut names = Vec::new();
    for served in models {
        names.push(served.name());
        names.extend(served.aliases.clone());
        names.extend(served.model.adapters.iter().flat_map(|adapters| adapters.0.keys().cloned()));
        names.extend(served.rewards().into_iter().map(|reward| reward.name));
    }
    names.iter().filter(|used| *used == name).count()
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
        && let Some(reward) =
            served.file_rewards.iter().find(|reward| reward.judge.is_none() && reward.parts().is_empty())
    {
        bail!("{}: {} is served as a judge, so this reward needs a judge too", reward.place("model"), served.name());
    }
    Ok(())
}
