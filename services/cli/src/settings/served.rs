//! A model in the settings of a gateway, with its names and its rewards.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Error, Result, bail, ensure};
use assembly::{EngineSpec, JudgeSpec, ModelSpec, Purpose, ServedSpec};
use checkpoint::HubOptions;
use clap::ArgGroup;
use discovery::Registry;
use gateway::ServedModel;
use model::Output;
use reward::{Reward, RewardKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use super::engine_table::EngineSettings;
use super::model::{DEFAULT_STEP_TOKENS, ModelSettings};

/// Time to wait for the record of a model that has its files. The gateway starts without it then.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// A model that a gateway serves.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, Serialize, JsonSchema, clap::Args)]
#[serde(default)]
#[command(
    mut_arg("model", |model| model.required(false).default_value("").hide_default_value(true).group("source").help(
        "Model to serve instead of those in the settings file: a folder, or owner/name on the hub"
    )),
    group(ArgGroup::new("of_model").multiple(true).requires("source")
        .args(["name", "adapters", "adapter", "chat_template", "reward_head", "score_label", "bos"]))
)]
pub(crate) struct ServedSettings {
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) model: ModelSettings,
    /// Other names of the model for clients. Many trainers send the path of their own copy of the model.
    #[arg(skip)]
    pub(crate) aliases: Vec<String>,
    /// Maximum tokens in a conversation; by default the model's limit, as far as a replica holds it. Without it,
    /// requests that truncate and name no length keep at most 8192 (the default size of a step).
    #[arg(long, value_name = "N", requires = "source")]
    #[schemars(example = 4096)]
    pub(crate) max_length: Option<NonZeroUsize>,
    /// Judge with which a language model is served: a file, relative to this one, or a built-in judge, which `assay
    /// judges` lists. The shards need output_kind = "labels".
    #[arg(skip)]
    #[schemars(example = &"default")]
    pub(crate) judge: Option<String>,
    /// Further judges on the same replicas, by name. Clients use such a name like a model's name.
    #[arg(skip)]
    #[schemars(example = json!({ "tone": "tone.toml" }))]
    pub(crate) judges: Option<BTreeMap<String, String>>,
    /// Servers that compute this model in place of shards: vLLM, or llama.cpp for a judge. A judge that reasons needs
    /// them.
    #[arg(skip)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) engine: Option<EngineSettings>,
    /// The rewards of the files that name this model.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) file_rewards: Vec<Reward>,
    /// True if only these name it.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) is_only_for_rewards: bool,
}

impl ServedSettings {
    /// Opens the model. If its files are gone, those of a later generation may take their place.
    pub(super) async fn open(&self, hub: &HubOptions, registry: &Registry) -> Result<ServedModel> {
        if let Some(model) = self.open_with_engine(hub)? {
            return Ok(model);
        }
        self.locate_error(self.open_for_shards(hub, registry).await.with_context(|| self.model.source.clone()))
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
        let Some(engine) = &self.engine else { return Ok(None) };
        let place = match self.file_rewards.first() {
            Some(reward) if self.is_only_for_rewards => reward.place("engine"),
            _ => self.name(),
        };

        let ModelSpec { adapters, readout, .. } = self.spec();
        let engine = engine.spec().context(place.clone())?;
        ensure!(adapters.is_empty(), "{place}: load the adapter in the engine instead, and set engine.name to it");
        if self.has_judge() {
            let has_head = readout.head.is_some() || readout.score_label.is_some();
            ensure!(!has_head, "{place}: a judge has no reward head: remove reward_head and score_label");
            ensure!(
                engine.known_answers.is_none(),
                "{place}: a judge has no known answers: remove engine.known_answers"
            );
        }
        ensure!(
            readout.score_label.is_none(),
            "{place}: an engine computes only heads with one label: remove score_label"
        );
        Ok(Some(engine))
    }

    /// Returns the file in which its engine's known answers are, if there are any on this machine.
    pub(crate) fn known_answers_file(&self) -> Option<PathBuf> {
        let own_file = Path::new(&self.model.source).join(assembly::ANSWERS_FILE);
        Some(self.engine.as_ref()?.known_answers.clone().unwrap_or(own_file))
    }

    /// Returns the model. A gateway does not need the formula of the reward head: the shards decide what the model
    /// outputs.
    pub(crate) fn spec(&self) -> ModelSpec {
        self.model.spec(Output::Features, self.judge_specs())
    }

    /// Returns the model as a command opens it that computes scores itself.
    pub(crate) fn scoring_spec(&self) -> ModelSpec {
        self.model.spec(Output::Score, self.judge_specs())
    }

    /// Returns true for a language model that is served as a judge.
    pub(crate) fn has_judge(&self) -> bool {
        !self.judge_specs().is_empty()
    }

    /// Returns its named rewards: those of files, and one for each named judge.
    pub(crate) fn rewards(&self) -> Vec<Reward> {
        let judges = self.judges.iter().flatten();
        let judged =
            judges.map(|(name, source)| Reward { judge: Some(source.clone()), ..Reward::new(RewardKind::Judge, name) });
        self.file_rewards.iter().cloned().chain(judged).collect()
    }

    pub(super) fn judge_specs(&self) -> Vec<JudgeSpec> {
        let own = self.judge.iter().map(|source| JudgeSpec { name: None, source: source.clone() });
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
        let mut rewards = self.file_rewards.iter();
        match error {
            Some(assembly::Error::RewardOption(_)) => None,
            Some(assembly::Error::Judge { judge, .. }) => {
                Some(rewards.find(|reward| reward.judge.as_ref() == Some(judge))?.place("judge"))
            }
            Some(assembly::Error::Adapter { name, .. }) => {
                Some(rewards.find(|reward| reward.name == *name)?.place("adapter"))
            }
            Some(assembly::Error::Checkpoint(_))
                if self.is_only_for_rewards && !Path::new(&self.model.source).exists() =>
            {
                Some(format!("{}: no such folder is beside this file", rewards.next()?.place("model")))
            }
            _ if self.is_only_for_rewards => Some(rewards.next()?.place("model")),
            _ => None,
        }
    }

    /// Returns the name of the model for clients.
    pub(crate) fn name(&self) -> String {
        self.model.name()
    }

    /// Returns the names and the limit of the model, for replicas with steps of `step_tokens`.
    pub(crate) fn served_spec(&self, step_tokens: usize) -> ServedSpec {
        let name = self.name();
        let mut aliases = self.aliases(&name);

        // Clients of vLLM send the name that the server was started with, unless the model was given another one.
        let source = &self.model.source;
        let mut path = None;
        if self.model.name.is_none() {
            let repository = source.trim_start_matches(checkpoint::HUB_PREFIX).to_owned();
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
            max_length: self.max_length.map(usize::from),
            step_tokens,
            rewards: self.rewards(),
            is_only_for_rewards: self.is_only_for_rewards,
        }
    }

    /// Returns the aliases in the settings. If the model is a symbolic link without a name in the settings, its target
    /// is an alias too, because versions before 0.3 used that name.
    pub(super) fn aliases(&self, name: &str) -> Vec<String> {
        let mut aliases = self.aliases.clone();
        if self.model.name.is_none()
            && let Ok(target) = Path::new(&self.model.source).canonicalize()
            && let Some(target_name) = target.file_name()
        {
            let target_name = target_name.to_string_lossy().into_owned();
            if target_name != name && !aliases.contains(&target_name) {
                aliases.push(target_name);
            }
        }
        aliases
    }
}
