//! A backbone as the reward model that `assay fit` or `assay train` makes of it: a classifier of transformers. A server of
//! the backbone loads it only if it keeps the token rules of the backbone's trainer.

use anyhow::Result;
use architecture::{Head, heads};
use assembly::{ModelSpec, OpenModel, Purpose, text_files};
use checkpoint::ClassifierSettings;
use prompt::{Padding, Sources};

use super::backbone_args::BackboneSpec;

/// Fields of a head that stay with its rules, so that a server that normalizes can load the result.
const NORMALIZATION_FIELDS: [&str; 2] = ["mean", "std"];

/// The field that names a model's own Python code. A new model has none of these files.
const OWN_CODE_FIELD: &str = "auto_map";
/// The only backbone that transformers cannot load without such code.
const BACKBONE_WITH_OWN_CODE: &str = "InternLM2";

/// The source of the token rules of a new model.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Rules {
    /// The trainer of the backbone.
    Backbone,
    /// Transformers, so that it gives the model's scores too.
    Transformers,
}

/// A backbone, and the values that [`ClassifierSettings`] borrows.
pub(super) struct Classifier {
    /// The backbone, which reads conversations as the new model will.
    pub(super) backbone: OpenModel,
    /// The way in which it was opened.
    pub(super) spec: ModelSpec,
    class: String,
    /// Fields of config.json that belong to other heads, or to the code of the backbone.
    other_head_fields: Vec<&'static str>,
    /// The padding token to add, if the backbone has none.
    padding: Option<Padding>,
    /// The head to name in config.json, if transformers' own has other rules.
    reward_head: Option<&'static str>,
    /// The template of a trainer that saves another one than it uses.
    chat_template: Option<&'static str>,
}

// === impl Classifier ===

impl Classifier {
    /// Opens the backbone. `has_run` returns true if the output folder has a run with the rules of a model.
    pub(super) fn open(
        spec: &BackboneSpec,
        rules: Rules,
        has_run: impl Fn(&OpenModel) -> Result<bool>,
    ) -> Result<Self> {
        let plain = Self::with_head(spec, spec.model.readout.named_head()?.unwrap_or(&heads::LINEAR), rules)?;
        if plain.backbone.main.config.backbone.name() == BACKBONE_WITH_OWN_CODE {
            tracing::warn!(
                "transformers has no class for {BACKBONE_WITH_OWN_CODE}, and the new model lacks the Python files of its \
                 backbone: serve it with Assay"
            );
        } else if plain.backbone.main.checkpoint.has_sentencepiece() {
            tracing::warn!(
                "the backbone has only tokenizer.model, from which transformers 5 gets other ids for indented text: \
                 serve the new model with Assay, or load its tokenizer with transformers 4"
            );
        }
        let Some((served, own)) = spec.open_as_served(Purpose::Compute) else { return Ok(plain) };
        if served.rules() == plain.backbone.rules() {
            return Ok(plain);
        }

        let (classifier, reason) = if rules == Rules::Transformers {
            (plain, "for such a server, pass its reward file with --reward")
        } else if has_run(&plain.backbone)? {
            (plain, "the run in --output began without them; another folder gets them")
        } else {
            (Self::with_head(spec, own.head, rules)?, "no linear head has them; serve it under another name")
        };
        let source = own.head.source;
        if served.rules() == classifier.backbone.rules() {
            tracing::warn!(
                "the new model keeps the token rules of {source}; --reward-head linear gives those of transformers"
            );
        } else {
            tracing::warn!(
                "the new model lacks the token rules of {source}, which a server of the backbone needs: {reason}"
            );
        }
        Ok(classifier)
    }

    /// Opens the backbone for the linear head whose rules are closest to those of `head`.
    fn with_head(spec: &BackboneSpec, head: &'static Head, rules: Rules) -> Result<Self> {
        let rule = head.rule;
        let linear_head = heads::ALL
            .into_iter()
            .filter(|other| other.formula == heads::LINEAR.formula)
            .find(|other| other.rule.ending == rule.ending && other.rule.position == rule.position)
            .unwrap_or(&heads::LINEAR);
        let backbone = spec.open(linear_head.id, Purpose::Compute)?;
        let vocab_size = u32::try_from(backbone.main.config.vocab).ok();
        let sources = Sources { vocab_size, ..text_files(&backbone.main.checkpoint)? };
        // scores are computed without padding, so this is a token that no conversation ends with
        let padding = Padding::choose_if_missing(&sources)?;

        let used_template = prompt::chat_template(&Sources { rule, ..sources })?;
        let mut templates = rule.templates.iter().map(|template| template.text);
        let chat_template =
            templates.find(|text| spec.model.chat_template.is_none() && used_template.as_deref() == Some(text));
        // until the trainer's template is written to a file, only the trainer's head has it
        let reading_head = if chat_template.is_some() { head } else { linear_head };
        let chat_template = chat_template.or(backbone.main.trained_template());
        let needs_own_code = backbone.main.config.backbone.name() == BACKBONE_WITH_OWN_CODE;

        Ok(Self {
            class: backbone.main.config.backbone.class(),
            backbone: if reading_head == linear_head { backbone } else { spec.open(head.id, Purpose::Compute)? },
            spec: spec.with_head(reading_head.id),
            other_head_fields: architecture::head_fields()
                .filter(|name| rules == Rules::Transformers || !NORMALIZATION_FIELDS.contains(name))
                .chain((!needs_own_code).then_some(OWN_CODE_FIELD))
                .collect(),
            padding,
            reward_head: (*linear_head != heads::LINEAR).then_some(linear_head.id),
            chat_template,
        })
    }

    pub(super) fn settings(&self) -> ClassifierSettings<'_> {
        let padding = self.padding.as_ref().map(|padding| {
            let new_token = padding.is_new.then_some(padding.token.as_str());
            checkpoint::Padding { id: padding.id, new_token }
        });

        let Self { reward_head, chat_template, .. } = *self;
        ClassifierSettings {
            class: &self.class,
            removed_fields: &self.other_head_fields,
            padding,
            reward_head,
            chat_template,
        }
    }
}
