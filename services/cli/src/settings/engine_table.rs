//! The table `engine` of a model, in a gateway's settings or in a reward file.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use assembly::EngineSpec;
use checkpoint::HUB_PREFIX;
use engine_client::Endpoint;
use runtime::config::DurationText;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::json;

/// Maximum of `window`. Each question has a connection.
const MAX_WINDOW: usize = 4096;

/// Servers that compute a model: vLLM or llama.cpp for a judge, and vLLM for a reward model.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct EngineSettings {
    /// URLs of servers with the same model. https trusts the system's CAs, or the CAs in SSL_CERT_FILE.
    #[schemars(example = json!(["http://127.0.0.1:8000"]))]
    urls: Vec<String>,
    /// Name of the model at these servers; by default the value of model. It is a part of the fingerprint.
    #[schemars(example = &"judge")]
    name: Option<String>,
    /// File with their API key, relative to this one.
    #[schemars(example = "/secrets/engine-key")]
    key_file: Option<PathBuf>,
    /// Environment variable with their API key.
    #[schemars(example = &"judge_key")]
    key_variable: Option<String>,
    /// Maximum questions of one gateway at one URL; by default as few as keep the engine busy, up to the slots of
    /// llama.cpp, or 256 for vLLM.
    #[schemars(example = 64)]
    window: Option<NonZeroUsize>,
    /// Timeout of each of the four attempts at a question, by default 5m.
    #[serde(with = "DurationText")]
    #[schemars(example = &"5m")]
    timeout: Duration,
    /// File with scores that the servers of a reward model must reproduce, relative to this one; by default
    /// known_answers.jsonl in the model's folder. They are a part of the fingerprint.
    #[schemars(example = &"known_answers.jsonl")]
    pub(super) known_answers: Option<PathBuf>,
}

impl Default for EngineSettings {
    fn default() -> Self {
        let timeout = Duration::from_secs(300);
        Self {
            urls: Vec::new(),
            name: None,
            key_file: None,
            key_variable: None,
            window: None,
            timeout,
            known_answers: None,
        }
    }
}

impl EngineSettings {
    /// Reads the table, and names the key of an invalid value. In a flattened struct, serde does not.
    pub(super) fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Self>, D::Error> {
        let Some(table) = Option::<toml::Table>::deserialize(deserializer)? else { return Ok(None) };
        Self::deserialize(table)
            .map(Some)
            .map_err(|error| de::Error::custom(error.to_string().trim().replace('\n', " ")))
    }

    /// Completes the settings of a file in `folder`, whose `model` is as it is written there.
    pub(super) fn resolve(&mut self, folder: &Path, model: &str) {
        self.name.get_or_insert_with(|| checkpoint::without_revision(model).trim_start_matches(HUB_PREFIX).to_owned());
        self.key_file = self.key_file.as_ref().map(|file| folder.join(file));
        self.known_answers = self.known_answers.as_ref().map(|file| folder.join(file));
    }

    /// Checks the settings, and reads the key.
    pub(super) fn spec(&self) -> Result<EngineSpec> {
        let window = self.window.map(usize::from);
        ensure!(!self.urls.is_empty(), "engine.urls is missing: give a list such as [\"http://host:8000\"]");
        ensure!(window <= Some(MAX_WINDOW), "engine.window: expected at most {MAX_WINDOW}");
        ensure!(!self.timeout.is_zero(), "engine.timeout: expected more than 0s");

        let key = self.read_key()?;
        let mut endpoints: Vec<Endpoint> = Vec::new();
        for (index, url) in self.urls.iter().enumerate() {
            let place = format!("engine.urls[{index}]");
            let endpoint = Endpoint::new(url, key.as_deref().map(str::trim)).context(place.clone())?;
            ensure!(endpoints.iter().all(|other| other.url() != endpoint.url()), "{place}: it is listed twice");
            endpoints.push(endpoint);
        }
        Ok(EngineSpec {
            endpoints,
            name: self.name.clone().unwrap_or_default(),
            window,
            timeout: self.timeout,
            shares_prefixes: false,
            known_answers: self.known_answers.clone(),
        })
    }

    #[expect(clippy::disallowed_methods, reason = "the settings name the variable")]
    fn read_key(&self) -> Result<Option<String>> {
        let key = match (&self.key_file, &self.key_variable) {
            (None, None) => return Ok(None),
            (Some(file), None) => {
                std::fs::read_to_string(file).with_context(|| format!("engine.key_file: {}", file.display()))?
            }
            // the name is not repeated, because it may be the key itself
            (None, Some(name)) => std::env::var(name).ok().context("engine.key_variable: no such variable is set")?,
            (Some(_), Some(_)) => bail!("engine.key_file and engine.key_variable are both set: remove one"),
        };
        Ok(Some(key))
    }
}
