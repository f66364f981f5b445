//! Opens a set of weights with the adapters and judges that rewards need of it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Error, Result, bail, ensure};
use assembly::{EngineSpec, JudgeSpec, ModelSpec, Purpose, ServedSpec};
use checkpoint::HubOptions;
use discovery::Registry;
use gateway::ServedModel;
use model::Output;
use reward::{Reward, RewardKind};
use tokio::time::timeout;

use super::model::DEFAULT_STEP_TOKENS;
use super::served::ServedSettings;

/// Time to wait for the record of a model that has its files. The gateway starts without it then.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// A set of weights, as [`Catalog::weights`](super::Catalog::weights) derives it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct WeightsSpec {
    pub(crate) settings: ServedSettings,
    /// The rewards, parts and checks of files that use it.
    pub(crate) uses: Vec<Reward>,
    /// True if only these name it.
    pub(crate) is_only_for_rewards: bool,
}

impl WeightsSpec {
    /// Opens the model. If its files are gone, those of a later generation may take their place.
    pub(super) async fn open(&self, hub: &HubOptions, registry: &Registry) -> Result<ServedModel> {
        if let Some(model) = self.open_with_engine(hub)? {
            return Ok(model);
        }
        self.locate_error(self.open_for_shards(hub, registry).await.with_context(|| self.settings.model.source.clone()))
    }

    async fn open_for_shards(&self, hub: &HubOptions, registry: &Registry) -> Result<ServedModel> {
        let spec = self.spec();
        let served = self.served_spec(DEFAULT_STEP_TOKENS.get());
        let error = match assembly::open(&spec, hub, Purpose::Encode) {
            Ok(model) => {
                let record = timeout(RECORD_TIMEOUT, shard::read_record(registry, &served.name)).await;
                return Ok(assembly::serve_in_cluster(&model, hub, &served, &record.unwrap_or_default())?);
            }
            Err(error) => error,
        };

        let record = shard::read_record(registry, &served.name).await;
        match assembly::serve_from_record(&spec, hub, &served, &record) {
            Ok(model) => Ok(model.ok_or(error)?),
            Err(problem) => bail!("{error}; {problem}; put its config and tokenizer back"),
        }
    }

    /// Opens the model if an engine computes it.
    pub(crate) fn open_with_engine(&self, hub: &HubOptions) -> Result<Option<ServedModel>> {
        self.engine_spec()?.map(|engine| self.open_through(engine, hub)).transpose()
    }

    /// Opens the model for this engine.
    pub(crate) fn open_through(&self, engine: EngineSpec, hub: &HubOptions) -> Result<ServedModel> {
        let served = self.served_spec(DEFAULT_STEP_TOKENS.get());
        self.locate_error(assembly::serve_through_engine(&self.spec(), engine, served, hub))
    }

    /// Checks the settings of its engine, if it has one.
    pub(crate) fn engine_spec(&self) -> Result<Option<EngineSpec>> {
        let Some(engine) = &self.settings.engine else { return Ok(None) };
        let place = match self.uses.first() {
            Some(reward) if self.is_only_for_rewards => reward.place("engine"),
            _ => self.settings.name(),
        };

        let ModelSpec { adapters, readout, .. } = self.spec();
        let engine = engine.spec().context(place.clone())?;
        if self.has_judge() {
            ensure!(adapters.is_empty(), "{place}: load the adapter in the engine instead, and set engine.name to it");
            let has_head = readout.head.is_some() || readout.score_label.is_some();
            ensure!(!has_head, "{place}: a judge has no reward head: remove reward_head and score_label");
            ensure!(
                engine.known_answers.is_none(),
                "{place}: a judge has no known answers: remove engine.known_answers"
            );
        }
        ensure!(adapters.is_empty(), "{place}: merge the adapter into its base, and serve that model with the engine");
        ensure!(
            readout.score_label.is_none(),
            "{place}: an engine computes only heads with one label: remove score_label"
        );
        Ok(Some(engine))
    }

    /// Returns the model. A gateway does not need the formula of the reward head: the shards decide what the model
    /// outputs.
    pub(crate) fn spec(&self) -> ModelSpec {
        self.settings.model.spec(Output::Features, self.judge_specs())
    }

    /// Returns the model as a command opens it that computes scores itself.
    pub(crate) fn scoring_spec(&self) -> ModelSpec {
        self.settings.model.spec(Output::Score, self.judge_specs())
    }

    /// Returns true for a language model that is served as a judge.
    pub(crate) fn has_judge(&self) -> bool {
        !self.judge_specs().is_empty()
    }

    /// Returns true if it is served only for this kind of use.
    pub(crate) fn is_only_for(&self, kind: RewardKind) -> bool {
        self.is_only_for_rewards && self.uses.iter().all(|reward| reward.kind == kind)
    }

    /// Returns its named rewards: those of files, and one for each named judge.
    pub(crate) fn rewards(&self) -> Vec<Reward> {
        let judges = self.settings.judges.iter().flatten();
        let judged =
            judges.map(|(name, source)| Reward { judge: Some(source.clone()), ..Reward::new(RewardKind::Judge, name) });
        self.uses.iter().cloned().chain(judged).collect()
    }

    pub(super) fn judge_specs(&self) -> Vec<JudgeSpec> {
        let own = self.settings.judge.iter().map(|source| JudgeSpec { name: None, source: source.clone() });
        let to_spec = |reward: Reward| Some(JudgeSpec { name: Some(reward.name), source: reward.judge? });
        own.chain(self.rewards().into_iter().filter_map(to_spec)).collect()
    }

    /// Adds the line of a reward file to an error about the model, the adapter or the judge that it names.
    pub(crate) fn locate_error<T>(&self, result: Result<T, impl Into<Error>>) -> Result<T> {
        result.map_err(|error| {
            let error: Error = error.into();
            match self.place_of(error.downcast_ref()) {
                Some(place) => error.context(place),
                None => error,
            }
        })
    }

    fn place_of(&self, error: Option<&assembly::Error>) -> Option<String> {
        let mut rewards = self.uses.iter();
        match error {
            Some(assembly::Error::RewardOption(_)) => None,
            Some(assembly::Error::Judge { judge, .. }) => {
                Some(rewards.find(|reward| reward.judge.as_ref() == Some(judge))?.place("judge"))
            }
            Some(assembly::Error::Adapter { name, .. }) => {
                Some(rewards.find(|reward| reward.name == *name)?.place("adapter"))
            }
            Some(assembly::Error::Checkpoint(_))
                if self.is_only_for_rewards && !Path::new(&self.settings.model.source).exists() =>
            {
                Some(format!("{}: no such folder is beside this file", rewards.next()?.place("model")))
            }
            _ if self.is_only_for_rewards => Some(rewards.next()?.place("model")),
            _ => None,
        }
    }

    /// Returns the names and the limit of the model, for replicas with steps of `step_tokens`.
    pub(crate) fn served_spec(&self, step_tokens: usize) -> ServedSpec {
        let name = self.settings.name();
        let mut aliases = self.settings.aliases.clone();

        // Clients of vLLM send the name that the server was started with, unless the model was given another one.
        let source = &self.settings.model.source;
        let mut path = None;
        if self.settings.model.name.is_none() {
            let repository = checkpoint::without_revision(source).trim_start_matches(checkpoint::HUB_PREFIX).to_owned();
            if Path::new(source).is_absolute() || Path::new(source).exists() {
                path = Some(source.clone());
            } else if repository != name && !aliases.contains(&repository) {
                aliases.push(repository);
            }
        }
        ServedSpec {
            name,
            aliases,
            path,
            max_length: self.settings.max_length.map(usize::from),
            step_tokens,
            rewards: self.rewards(),
            is_only_for_rewards: self.is_only_for_rewards,
        }
    }
}
