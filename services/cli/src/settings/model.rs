//! The description of a model, which all flags and settings share.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::LazyLock;

use assembly::{JudgeSpec, ModelSpec, ReadoutSpec};
use clap::{Arg, Args as _, Command, Id};
use model::Output;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::adapters::{Adapters, adapter_specs};
use super::readout::{BosName, EncoderInputName, head_names};

/// Default maximum of tokens in a step.
pub(crate) const DEFAULT_STEP_TOKENS: NonZeroUsize = NonZeroUsize::MIN.saturating_add(8191);

/// A model. Its gateways and its shards need the same settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema, clap::Args)]
#[serde(default)]
pub(crate) struct ModelSettings {
    /// Model to serve: a folder with a checkpoint, or owner/name on the hub. Gateways read no weights, but need the same
    /// adapters, template, head and BOS rule as the shards.
    #[arg(id = "model", long, value_name = "DIR|OWNER/NAME")]
    #[serde(rename = "model")]
    #[schemars(example = "owner/name")]
    pub(crate) source: String,
    /// Name of the model for clients; by default the last part of its path.
    #[arg(long, value_name = "NAME")]
    #[schemars(example = "27b")]
    pub(crate) name: Option<String>,
    /// LoRA adapters to compute beside the model, by name: folders, or owner/name on the hub. Clients use such a name
    /// like a model's name. A gateway reads each adapter's tokenizer, or uses the model's tokenizer if it lacks the
    /// adapter's files.
    #[arg(long, value_name = "NAME=DIR,...")]
    #[schemars(example = json!({ "helpful-v3": "/models/helpful-v3" }))]
    pub(crate) adapters: Option<Adapters>,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) choices: ModelChoices,
}

/// The choices that change the scores of a model's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema, clap::Args)]
#[serde(default)]
pub(crate) struct ModelChoices {
    /// LoRA adapter for the model, as PEFT saves it: a folder, or owner/name on the hub. The adapter's reward head
    /// replaces the model's head.
    #[arg(long, value_name = "DIR|OWNER/NAME")]
    #[schemars(example = "/models/helpful-v3")]
    pub(super) adapter: Option<String>,
    /// File with a chat template to use instead of the model's own; it changes the fingerprint.
    #[arg(long, value_name = "FILE")]
    #[schemars(example = "/models/27b.jinja")]
    pub(super) chat_template: Option<PathBuf>,
    /// Reward head to use, such as linear or openrlhf. It also decides which token ends a conversation, and at which
    /// token the score is read. By default the model's files decide, and `assay inspect` shows their choice.
    #[arg(long, value_name = "HEAD", value_parser = head_names())]
    #[schemars(example = &"lm_head")]
    pub(super) reward_head: Option<String>,
    /// Label that is the score, for a reward head with several; by default score_label of config.json.
    #[arg(long, value_name = "LABEL")]
    #[schemars(example = &"helpful")]
    pub(super) score_label: Option<String>,
    /// Rule for the BOS token: `one` starts with exactly one, `two` has both the template's and the tokenizer's, and
    /// `as-written` keeps what the template writes. By default a conversation gets one BOS token if the tokenizer adds
    /// one, unless the model was trained without it.
    #[arg(long, value_enum, value_name = "RULE")]
    #[schemars(with = "Option<String>", example = &"as-written")]
    pub(super) bos: Option<BosName>,
    /// Texts that an encoder model such as BERT reads: `pair`, `joined` or `response`. The last two replace a chat
    /// template in the model's folder. By default it reads a pair, unless TRL has trained it. A model with several labels
    /// needs this choice, and so does one from TRL whose tokenizer has no EOS. A decoder takes only `joined`, if it was
    /// trained on plain strings.
    #[arg(long, value_enum, value_name = "TEXTS")]
    #[schemars(with = "Option<String>", example = &"response")]
    pub(super) encoder_input: Option<EncoderInputName>,
}

// === impl ModelSettings ===

impl ModelSettings {
    /// Returns a model whose files decide everything.
    pub(crate) fn new(source: impl Into<String>) -> Self {
        Self { source: source.into(), ..Self::default() }
    }

    /// Returns the name of the model for clients.
    pub(crate) fn name(&self) -> String {
        self.name.clone().unwrap_or_else(|| default_name(&self.source))
    }

    /// Returns the model to open. It is read for `output`, unless it has judges.
    pub(crate) fn spec(&self, output: Output, judges: Vec<JudgeSpec>) -> ModelSpec {
        let ModelChoices { adapter, chat_template, reward_head, score_label, bos, encoder_input } =
            self.choices.clone();
        let output = if judges.is_empty() { output } else { Output::Labels };
        ModelSpec {
            source: self.source.clone(),
            adapters: adapter_specs(adapter.as_ref(), self.adapters.as_ref()),
            chat_template,
            readout: ReadoutSpec {
                output,
                head: reward_head,
                score_label,
                bos: bos.map(Into::into),
                encoder_input: encoder_input.map(Into::into),
            },
            judges,
        }
    }
}

// === impl ModelChoices ===

impl ModelChoices {
    /// Returns the ids of their flags, which are also their keys in files.
    pub(crate) fn ids() -> &'static [Id] {
        static IDS: LazyLock<Vec<Id>> = LazyLock::new(|| {
            ModelChoices::augment_args(Command::default()).get_arguments().map(Arg::get_id).cloned().collect()
        });
        &IDS
    }

    /// Returns the choices without `pair`, which most encoder models also read without a choice.
    pub(super) fn effective(&self) -> Self {
        Self { encoder_input: self.encoder_input.filter(|input| *input != EncoderInputName::Pair), ..self.clone() }
    }
}

/// Returns the default name of a model: the last part of its path. A symbolic link keeps its own name, whatever its
/// target.
pub(super) fn default_name(model: &str) -> String {
    let model = checkpoint::without_revision(model);
    let path = std::path::absolute(model).unwrap_or_else(|_| PathBuf::from(model));
    // A path that ends in `..` has no file name.
    let path = if path.file_name().is_none() { path.canonicalize().unwrap_or(path) } else { path };

    path.file_name().map_or_else(|| model.to_owned(), |name| name.to_string_lossy().into_owned())
}
