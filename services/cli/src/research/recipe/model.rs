//! The model of an export, and the conversations as its trainer must get them. A trainer only applies the chat template.

use std::fs;

use anyhow::Result;
use architecture::{SelectedHead, heads};
use assembly::Purpose;
use checkpoint::HubOptions;
use checkpoint::file_names::CONFIG;
use conversation::{Input, MessageOptions};
use prompt::{Options, Pooling};
use records::{BadRow, Comparison, Row};
use serde_json::Value;

use super::args::Trainer;
use crate::research::backbone_args::BackboneSpec;
use crate::research::pairs::PairEncoder;
use crate::settings::DEFAULT_STEP_TOKENS;

/// The model that the trainer starts from.
pub(super) struct ExportedModel {
    pub(super) spec: BackboneSpec,
    /// The absolute path of its folder, or its repository on the hub.
    pub(super) name: String,
    pub(super) revision: Option<String>,
    pub(super) max_length: usize,
    /// True if the user has said how pairs are read. Otherwise they are exported as they are, and only checked.
    pub(super) has_reading: bool,
    /// True if the trainer gets token ids. From messages, it would make a real token of a response's `<end_of_turn>`.
    pub(super) writes_ids: bool,
    /// None if the model's files are neither needed nor at hand.
    pub(super) encoder: Option<PairEncoder>,
    /// The token that a reward model skips at the end. With another one, its head would be read elsewhere.
    pub(super) own_pad_token: Option<String>,
    /// The module of the head, if OpenRLHF has named one in the config.
    pub(super) head_module: Option<String>,
    /// True if the trainer must be told to keep the model's cap on attention.
    pub(super) needs_eager_attention: bool,
}

impl ExportedModel {
    pub(super) fn open(mut spec: BackboneSpec, trainer: Trainer) -> Result<Self> {
        let truncates = spec.limits.reward_options().truncates();
        let messages = spec.limits.messages;
        let changes_ids = truncates || messages.is_strict() || spec.model.changes_scores();
        let has_reading = changes_ids
            || spec.has_reward_file
            || !spec.model.adapters.is_empty()
            || messages != MessageOptions::default();
        let writes_ids = has_reading && matches!(trainer, Trainer::Trl);
        if changes_ids && !writes_ids {
            tracing::warn!(
                "openrlhf tokenizes the pairs itself, and ignores truncation, strict_special_tokens, chat_template, \
                 reward_head and bos: to apply them, export for trl"
            );
        }

        let needs_eager_attention = matches!(trainer, Trainer::Trl) && has_attention_cap(&spec);
        spec.hub.offline |= !has_reading;
        let max_length = spec.limits.max_length.unwrap_or(DEFAULT_STEP_TOKENS).get();
        let (name, revision) = checkpoint::name_for_transformers(&spec.model.source, &spec.hub);
        if let (Trainer::Openrlhf, Some(revision)) = (trainer, &revision) {
            tracing::warn!(
                "openrlhf cannot pin a revision, and starts from the newest one: run `hf download {name} --revision \
                 {revision} --local-dir DIR`, and export with that folder as the model"
            );
        }

        let mut model = Self {
            spec,
            name,
            revision,
            max_length,
            has_reading,
            writes_ids,
            encoder: None,
            own_pad_token: None,
            head_module: None,
            needs_eager_attention,
        };
        if let Err(error) = model.read_files(trainer) {
            let reason = match error.downcast_ref() {
                _ if has_reading => return Err(error),
                Some(assembly::Error::Checkpoint(checkpoint::Error::NotCached { .. })) => {
                    "to download it, pass --reward or a reading flag, such as --system-message join".to_owned()
                }
                _ => error.to_string(),
            };
            tracing::warn!("the pairs are not tried with the chat template: {reason}");
            if matches!(trainer, Trainer::Openrlhf) {
                tracing::warn!("openrlhf draws a new head: if {} is a reward model, export for trl", model.name);
            }
        }
        Ok(model)
    }

    /// Opens the model with the token rules of the trainer, by which a server will read its result.
    fn read_files(&mut self, trainer: Trainer) -> Result<()> {
        let spec = &self.spec;
        let trainer_head = trainer.name();
        let model = spec.open(trainer_head, Purpose::Describe)?;
        let encoder = model.main.encoder()?;
        self.head_module = model.main.config.head_tensor.as_ref().map(|name| name.trim_end_matches(".weight").into());

        if let Some((served, own)) = spec.open_as_served(Purpose::Describe) {
            warn_of_lost_head(&own, trainer);
            if served.rules() != model.rules() {
                let advice = if matches!(trainer, Trainer::Trl) && own.head.formula == heads::LINEAR.formula {
                    format!("set reward_head (--reward-head) to {}, here and in the server", own.head.id)
                } else {
                    format!("serve it under another name, with --reward-head {trainer_head}")
                };
                tracing::warn!(
                    "{trainer_head} has other token rules than this model, whose server cannot load the result: {advice}"
                );
            } else if let Pooling::BeforePadding { token, .. } = encoder.pooling() {
                self.own_pad_token = Some(token.clone());
            }
        }

        // without truncation, long pairs are left to the trainer
        let mut options = Options { messages: spec.limits.messages, ..Options::default() };
        if spec.limits.reward_options().truncates() {
            options = spec.served_limits(&model.main)?.options(&model.main)?;
        }
        self.max_length = options.max_length.unwrap_or(self.max_length);
        self.encoder = Some(PairEncoder::new(encoder, options));
        Ok(())
    }

    /// Returns true if the trainer would make a real token of a marker in a response.
    pub(super) fn passes_marker(&self, pair: &Comparison) -> bool {
        let Some(PairEncoder { encoder, options, .. }) = &self.encoder else { return false };
        !self.writes_ids && pair.inputs().iter().any(|input| encoder.has_forged_token(input, options))
    }

    /// Returns the chosen and the rejected conversation.
    pub(super) fn conversations(&self, row: &Row, pair: &Comparison) -> Result<Vec<Input>, BadRow> {
        let mut conversations = Vec::new();
        for input in pair.inputs() {
            for index in 0..input.conversation_count() {
                conversations.push(match &self.encoder {
                    Some(PairEncoder { encoder, options, .. }) if self.has_reading => encoder
                        .shown_conversation(&input, index, options)
                        .map_err(|error| row.error(error.to_string()))?,
                    _ => Input::messages(input.conversation(index)).with_variables(pair.variables.clone()),
                });
            }
        }
        Ok(conversations)
    }
}

/// Returns true if the model caps its attention logits. Warns if its config.json is not at hand.
fn has_attention_cap(spec: &BackboneSpec) -> bool {
    let locate = |offline| {
        // an export also works without a network, so it does not wait for one
        let hub = HubOptions { offline, retries: 0, ..spec.hub.clone() };
        checkpoint::locate_some_files(&spec.model.source, &[CONFIG], &hub).ok()
    };
    // the cache comes first, or a newer revision with only this file would hide a whole model there
    let folder = locate(true).or_else(|| locate(spec.hub.offline));
    let config = folder.and_then(|folder| fs::read(folder.join(CONFIG)).ok());
    let Some(config) = config.and_then(|json| serde_json::from_slice::<Value>(&json).ok()) else {
        tracing::warn!(
            "the config.json of {} is not at hand: if the model caps its attention, as Gemma-2 does, add \
             attn_implementation: eager to reward.yaml, or it is trained without the cap",
            spec.model.source
        );
        return false;
    };

    let config = config.get("text_config").unwrap_or(&config);
    match config.get("attn_logit_softcapping") {
        Some(cap) => !cap.is_null(),
        // only Gemma-2 has a cap by default
        None => config["model_type"] == "gemma2",
    }
}

/// Warns if the trainer replaces the trained head by a random one, which a short run does not learn again.
fn warn_of_lost_head(own: &SelectedHead, trainer: Trainer) {
    let trl_loads_it = own.head.formula == heads::LINEAR.formula && own.module.is_none();
    let advice = match trainer {
        Trainer::Trl if trl_loads_it => return,
        Trainer::Openrlhf if trl_loads_it => "export for trl, which keeps it",
        _ => "make a head that trl keeps with `assay fit`, and export that model for trl",
    };
    tracing::warn!("{} draws a new head, so the trained head of this model is lost: {advice}", trainer.name());
}
