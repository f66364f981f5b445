//! The weights and the rewards of a process. Rewards of one model share its weights, and so its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use checkpoint::{HUB_PREFIX, HubOptions};
use reward::{Check, Formula, ModelUse, Reward, RewardKind, RewardSpec};

use super::model::{ModelChoices, ModelSettings};
use super::reward_file::{ModelReward, RewardFile};
use super::served::ServedSettings;
use super::weights::WeightsSpec;

/// Weights, and the rewards that use them.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Catalog {
    /// The models of the settings, and then those that only reward files name.
    pub(crate) models: Vec<ServedSettings>,
    /// Number of the former.
    configured: usize,
    pub(crate) rewards: Vec<RewardSpec>,
    /// The names of these rewards, and of their parts and checks.
    reward_names: Vec<String>,
    /// The checks that a command leaves out, because it watches no run.
    pub(crate) unused_checks: Vec<Check>,
}

// === using it ===

impl Catalog {
    /// Returns each set of weights with its uses.
    pub(crate) fn weights(&self) -> Vec<WeightsSpec> {
        let mut all = Vec::new();
        for (index, settings) in self.models.iter().cloned().enumerate() {
            let uses = self.uses_of(&settings.name());
            all.push(WeightsSpec { settings, uses, is_only_for_rewards: index >= self.configured });
        }
        all
    }

    /// Returns the rewards, parts and checks that use the weights of this name.
    pub(super) fn uses_of(&self, weights: &str) -> Vec<Reward> {
        self.uses().filter(|model| model.weights == weights).map(|model| model.definition.clone()).collect()
    }

    pub(crate) fn uses(&self) -> impl Iterator<Item = &ModelUse> {
        self.rewards.iter().flat_map(RewardSpec::uses)
    }

    /// Returns a catalog whose only reward is this model, without the adapters and judges of others.
    pub(crate) fn with_only(&self, model: &ModelUse) -> Self {
        let definition = Reward { kind: RewardKind::File, ..model.definition.clone() };
        let mut models = Vec::from_iter(self.models.iter().filter(|served| served.name() == model.weights).cloned());
        for served in &mut models {
            served.judge.clone_from(&definition.judge);
            served.model.adapters.iter_mut().for_each(|adapters| adapters.0.retain(|name, _| *name == definition.name));
        }
        let formula = Formula::Single(ModelUse { weights: model.weights.clone(), definition });
        Self { models, rewards: vec![RewardSpec { formula, checks: Vec::new() }], ..Self::default() }
    }

    /// Applies `--max-length` to all models.
    pub(crate) fn limit_length(&mut self, max_length: Option<NonZeroUsize>) {
        for served in &mut self.models {
            served.max_length = max_length.or(served.max_length);
        }
    }

    /// Logs the doubts about reward files. A service reads those before it has a log.
    pub(crate) fn warn_of_files(&self) {
        for warning in BTreeSet::from_iter(self.uses().flat_map(|model| &model.definition.warnings)) {
            tracing::warn!("{warning}");
        }
    }

    /// Learns each policy that reward files name, once. Shards read no text, and do not need them.
    pub(crate) fn learn_policies(&mut self, hub: &HubOptions) -> Result<()> {
        let mut formats = BTreeMap::new();
        for reward in self.rewards.iter_mut().flat_map(RewardSpec::definitions_mut) {
            let Some(name) = &reward.policy else { continue };
            if !formats.contains_key(name) {
                formats
                    .insert(name.clone(), assembly::learn_policy(name, hub).with_context(|| reward.place("policy"))?);
            }
            reward.options.messages.policy_format = Some(formats[name]);
        }
        Ok(())
    }
}

// === building it ===

impl Catalog {
    /// Creates a catalog without rewards.
    pub(crate) fn new(models: Vec<ServedSettings>) -> Self {
        Self { configured: models.len(), models, ..Self::default() }
    }

    /// Adds the reward of each file to these models. Appends the models that are not served yet.
    pub(super) fn read(models: Vec<ServedSettings>, files: &[PathBuf]) -> Result<Self> {
        let mut catalog = Self::new(models);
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

        let mut models = models.into_iter().map(|model| self.add_use(model)).collect::<Result<Vec<_>>>()?;
        let formula = match combination {
            Some(combination) => {
                self.claim_name(&reward, 0)?;
                Formula::Parts { whole: reward, combination, models }
            }
            None => Formula::Single(models.remove(0)),
        };
        let checks = check_models.into_iter().map(|model| self.add_use(model)).collect::<Result<_>>()?;
        self.rewards.push(RewardSpec { formula, checks });
        self.weights().iter().try_for_each(check_judges)
    }

    /// Finds or adds the weights of a model, and gives them its adapter.
    fn add_use(&mut self, file: ModelReward) -> Result<ModelUse> {
        let index = self.find_or_add_model(&file)?;
        let weights = self.models[index].name();
        let ModelReward { adapter, reward, .. } = file;
        // a reward without an adapter may take the name of its model
        self.claim_name(&reward, usize::from(weights == reward.name && adapter.is_none()))?;

        let served = &mut self.models[index];
        if let Some(source) = adapter {
            served.model.adapters.get_or_insert_default().0.insert(reward.name.clone(), source);
        }
        // the model's own name needs a judge too, and the default one does not suit every model
        if served.judge.is_none() && served.judges.as_ref().is_none_or(BTreeMap::is_empty) {
            served.judge.clone_from(&reward.judge);
        }
        Ok(ModelUse { weights, definition: reward })
    }

    fn claim_name(&mut self, reward: &Reward, own_uses: usize) -> Result<()> {
        let name = &reward.name;
        let path = reward.file.as_ref().map(|file| file.path.display().to_string()).unwrap_or_default();
        ensure!(
            self.count_uses(name) == own_uses,
            "{path}: the name {name} is already in use by a model, an adapter or a reward: rename the file"
        );
        self.reward_names.push(name.clone());
        Ok(())
    }

    /// Returns the index of a file's model.
    fn find_or_add_model(&mut self, file: &ModelReward) -> Result<usize> {
        let is_named = |served: &ServedSettings| {
            let has_name = served.name() == file.model_name || served.aliases.contains(&file.model_name);
            let choices = file.model.choices.effective();
            let has_choices = choices == served.model.choices.effective() || choices == ModelChoices::default();
            has_name && has_choices && has_engine_of(served, file, true) && !Path::new(&file.model.source).is_dir()
        };
        let by_source = self.models.iter().enumerate().position(|(index, served)| {
            let is_configured = index < self.configured;
            let reads_alike = is_configured || served.model.choices.encoder_input == file.model.choices.encoder_input;
            reads_alike && is_same_model(&served.model, &file.model) && has_engine_of(served, file, is_configured)
        });
        if let Some(index) = by_source.or_else(|| self.models[..self.configured].iter().position(is_named)) {
            // `pair` uses the replicas of a configured model without a choice, whose default may be another
            let choices = &mut self.models[index].model.choices;
            choices.encoder_input = choices.encoder_input.or(file.model.choices.encoder_input);
            return Ok(index);
        }

        // checkpoints of two trainings often have folders of the same name, and each label needs a copy of its model
        let mut model = file.model.clone();
        let is_copy = self.models.iter().any(|served| differs_only_in_label_or_pair(&served.model, &model));
        if (file.reward.kind.is_member() || is_copy) && self.count_uses(&model.name()) > 0 {
            model.name = Some(format!("{}.model", file.reward.name));
        }

        let name = model.name();
        ensure!(
            self.count_uses(&name) == 0,
            "{}: the name {name} is already in use for other weights, or for another engine, template, head, encoder \
             input or BOS rule: list both models under [[models]] in the settings, each with a name of its own",
            file.reward.place("model")
        );
        self.models.push(ServedSettings { model, engine: file.engine.clone(), ..ServedSettings::default() });
        Ok(self.models.len() - 1)
    }

    /// Counts the models, aliases, adapters and rewards with this name.
    fn count_uses(&self, name: &str) -> usize {
        let mut names = self.reward_names.clone();
        for served in &self.models {
            names.push(served.name());
            names.extend(served.aliases.clone());
            names.extend(served.model.adapters.iter().flat_map(|adapters| adapters.0.keys().cloned()));
            names.extend(served.judges.iter().flat_map(BTreeMap::keys).cloned());
        }
        names.iter().filter(|used| *used == name).count()
    }
}

/// True if a file names the engine of a model, or leaves that to the settings.
fn has_engine_of(served: &ServedSettings, file: &ModelReward, is_configured: bool) -> bool {
    served.engine == file.engine || (file.engine.is_none() && is_configured)
}

fn is_same_model(a: &ModelSettings, b: &ModelSettings) -> bool {
    let canonical =
        |source: &str| fs::canonicalize(source).unwrap_or_else(|_| source.trim_start_matches(HUB_PREFIX).into());
    a.choices.effective() == b.choices.effective() && canonical(&a.source) == canonical(&b.source)
}

fn differs_only_in_label_or_pair(a: &ModelSettings, b: &ModelSettings) -> bool {
    let choices = ModelChoices { score_label: b.choices.score_label.clone(), ..a.choices.clone() };
    a.choices != b.choices && is_same_model(&ModelSettings { choices, ..a.clone() }, b)
}

/// Checks that all rewards of a model have a judge, or none. Replicas compute either labels or scores.
fn check_judges(weights: &WeightsSpec) -> Result<()> {
    if weights.has_judge()
        && let Some(reward) = weights.uses.iter().find(|reward| reward.judge.is_none())
    {
        bail!(
            "{}: {} is served as a judge, so this reward needs a judge too",
            reward.place("model"),
            weights.settings.name()
        );
    }
    Ok(())
}
