//! A model in the settings of a gateway.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use clap::ArgGroup;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::engine_table::EngineSettings;
use super::model::{ModelChoices, ModelSettings};

/// A model that a gateway serves.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, Serialize, JsonSchema, clap::Args)]
#[serde(default)]
#[command(
    mut_arg("model", |model| model.required(false).default_value("").hide_default_value(true).group("source").help(
        "Model to serve instead of those in the settings file: a folder, or owner/name on the hub"
    )),
    group(ArgGroup::new("of_model").multiple(true).requires("source").args(["name", "adapters"]).args(ModelChoices::ids()))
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
    #[arg(long, value_name = "N")]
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
}

impl ServedSettings {
    /// Returns the file in which its engine's known answers are, if there are any on this machine.
    pub(crate) fn known_answers_file(&self) -> Option<PathBuf> {
        let own_file = Path::new(&self.model.source).join(assembly::ANSWERS_FILE);
        Some(self.engine.as_ref()?.known_answers.clone().unwrap_or(own_file))
    }

    /// Returns the name of the model for clients.
    pub(crate) fn name(&self) -> String {
        self.model.name()
    }
}
