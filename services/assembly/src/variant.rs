//! One way to score with a model's weights: the base alone, or with one of its adapters. Each has its own head, and its
//! own rules for turning conversations into tokens.

use architecture::{Config, Output, SelectedHead};
use checkpoint::{Checkpoint, Digest};
use model::{AdapterFiles, AdapterMode};
use prompt::{Encoder, Sources, TokenRules};
use serde_json::{Value, json};

use crate::error::Result;
use crate::scoring_head::{FormulaChoice, ScoringHead};
use crate::spec::ModelSpec;
use crate::swift::SwiftArguments;
use crate::text;

/// A base, alone or with one adapter.
pub struct Variant {
    /// The files. The adapter's tokenizer and chat template have replaced those of the base.
    pub checkpoint: Checkpoint,
    /// The settings of the forward pass.
    pub config: Config,
    /// The limit on the tokens of a conversation, unless the user sets one.
    pub default_limit: usize,
    /// The head with the rule of its trainer. None for a language model, for an encoder model, or if only weights that
    /// are not downloaded tell.
    pub selected_head: Option<SelectedHead>,
    /// The weights of the adapter.
    pub adapter: Option<AdapterFiles>,
    /// The rules for tokens. Empty if the tokenizer cannot be read: that is an error only when an encoder is built.
    pub(crate) rules: TokenRules,
    /// The digest of the template for tools, if it is a file of its own.
    pub(crate) tool_template: Option<Digest>,
    /// Changes of the formula that the digest of the files does not cover.
    pub(crate) formula_choices: Vec<FormulaChoice>,
    /// The head, and the fields of config.json with those of the adapter.
    pub(crate) head: ScoringHead,
    /// The sources of the encoder without the tokenizer, which is too large to keep for each of many adapters.
    pub(crate) small_sources: Sources,
    pub(crate) is_trained_by_assay: bool,
    pub(crate) warnings: Vec<String>,
}

// === impl Variant ===

impl Variant {
    /// Returns the files and the rules from which an encoder is made. Reads the tokenizer.
    pub(crate) fn sources(&self) -> Result<Sources> {
        text::with_tokenizer(self.small_sources.clone(), &self.checkpoint)
    }

    /// Builds the encoder, and logs the warnings about the files.
    ///
    /// # Errors
    /// If the tokenizer or the chat template cannot be used.
    pub fn encoder(&self) -> Result<Encoder> {
        let encoder = self.build_encoder()?;
        for warning in self.config.warnings().iter().chain(encoder.warnings()).chain(&self.warnings) {
            tracing::warn!("{warning}");
        }
        if self.may_have_foreign_head()
            && let Some(warning) = encoder.pipeline_warning()
        {
            tracing::warn!("{warning}");
        }
        // a judge's file may have the whole text
        let needs_template = self.config.output != Output::Labels && !self.config.backbone.is_encoder();
        if needs_template && encoder.template_source().is_none() && !encoder.reads_pairs() {
            tracing::warn!("the model has no chat template: only text and input_ids can be scored");
        }
        if let Some(arguments) = self.swift_arguments() {
            arguments.warn_of_template(&encoder);
        }
        self.warn_about_uncertain_rule(&encoder);
        Ok(encoder)
    }

    /// Takes the template with which ms-swift has trained the head, unless the user has chosen one.
    pub(crate) fn with_trained_template(mut self, spec: &ModelSpec) -> Result<Self> {
        if let Some(arguments) = self.swift_arguments()
            && spec.chat_template.is_none()
        {
            self.small_sources.trained_template = arguments.trained_template(&self.build_encoder()?);
            self.rules = TokenRules::read(&self.sources()?).unwrap_or_default();
        }
        Ok(self)
    }

    /// Returns that template, if it replaces the one of the files.
    pub fn trained_template(&self) -> Option<&'static str> {
        self.small_sources.trained_template
    }

    /// Returns the arguments of ms-swift, if that may have trained the head.
    pub(crate) fn swift_arguments(&self) -> Option<SwiftArguments> {
        let own_config = self.checkpoint.adapter.as_ref().map_or(&self.checkpoint.config, |adapter| &adapter.config);
        if self.may_have_foreign_head() { SwiftArguments::read(own_config.parent()?) } else { None }
    }

    /// Returns true unless this is a language model, or Assay has trained the head, with the tokens that it also scores.
    fn may_have_foreign_head(&self) -> bool {
        let is_language_model = self.selected_head.is_none()
            && self.adapter.is_none()
            && self.class().is_some_and(|class| class.ends_with("ForCausalLM"));
        !is_language_model && !self.is_trained_by_assay && self.config.output != Output::Labels
    }

    /// Builds the encoder without logging warnings.
    pub(crate) fn build_encoder(&self) -> Result<Encoder> {
        Encoder::new(&self.sources()?).map_err(|error| text::tokenizer_error(&self.checkpoint, &error))
    }

    /// Logs if the files have the fields of another trainer than the one whose rule is used.
    pub fn warn_about_rival_head(&self) {
        if let Some(SelectedHead { head, rival: Some(rival), .. }) = &self.selected_head {
            tracing::warn!(
                "{}: the model is read by the rule of {}, which has saved it, but has fields of {}: if that has trained \
                 it, pass --reward-head {}",
                self.checkpoint.config.display(),
                head.source,
                rival.source,
                rival.id
            );
        }
    }

    /// Logs where the trainer may have used another rule than the files show.
    fn warn_about_uncertain_rule(&self, encoder: &Encoder) {
        let Some(SelectedHead { head, .. }) = &self.selected_head else { return };
        let source = head.source;
        self.warn_about_rival_head();

        let adapter_training_args = self.checkpoint.adapter.as_ref().map(|adapter| &adapter.training_args);
        let is_from_trainer = adapter_training_args.unwrap_or(&self.checkpoint.training_args).is_some();
        let is_saved_template = encoder.template_source().is_some_and(|template| !template.is_from_trainer());
        if is_from_trainer && is_saved_template && !self.small_sources.rule.templates.is_empty() {
            tracing::warn!(
                "{source} trains with a template of its own, which no file names: the saved chat template is used; if \
                 it differs, pass --chat-template (docs/reference/models.md#trainers)"
            );
        }
    }

    /// Returns the highest limit on the tokens of a conversation that the user may set.
    pub fn max_limit(&self) -> usize {
        match self.config.backbone.encoder() {
            Some(settings) if settings.deberta.is_some() => settings.stored_positions,
            _ => self.config.max_positions,
        }
    }

    /// Returns the class that has saved the base.
    pub(crate) fn class(&self) -> Option<&str> {
        self.head.class()
    }

    /// Returns the name of a named adapter.
    pub(crate) fn name(&self) -> Option<&str> {
        match &self.adapter.as_ref()?.mode {
            AdapterMode::Named(name) => Some(name),
            AdapterMode::Merged | AdapterMode::Default => None,
        }
    }

    /// Returns true if it has an adapter that is computed beside the base.
    pub(crate) fn is_unmerged(&self) -> bool {
        self.adapter.as_ref().is_some_and(|adapter| adapter.mode != AdapterMode::Merged)
    }

    /// Returns the mean and the standard deviation of the scores, if they are known.
    pub(crate) fn normalization(&self) -> Option<Value> {
        Some(json!([self.head.field("mean")?, self.head.field("std")?]))
    }
}
