//! The settings that turn a backbone into a reward model of transformers, for `assay fit` and `assay train`.

use anyhow::Result;
use assembly::{Variant, text_files};
use checkpoint::ClassifierSettings;
use prompt::{Padding, Sources};

/// The owner of the values that [`ClassifierSettings`] borrows.
pub(super) struct Classifier {
    class: String,
    /// Fields of config.json that belong to other heads.
    other_head_fields: Vec<&'static str>,
    /// The padding token to add, if the backbone has none.
    padding: Option<Padding>,
}

// === impl Classifier ===

impl Classifier {
    pub(super) fn new(backbone: &Variant) -> Result<Self> {
        let vocab_size = u32::try_from(backbone.config.vocab).ok();
        let sources = Sources { vocab_size, ..text_files(&backbone.checkpoint)? };

        Ok(Self {
            class: backbone.config.backbone.class(),
            other_head_fields: architecture::head_fields().collect(),
            // scores are computed without padding, so this is a token that no conversation ends with
            padding: Padding::choose_if_missing(&sources)?,
        })
    }

    pub(super) fn settings(&self) -> ClassifierSettings<'_> {
        let padding = self.padding.as_ref().map(|padding| {
            let new_token = padding.is_new.then_some(padding.token.as_str());
            checkpoint::Padding { id: padding.id, new_token }
        });

        ClassifierSettings { class: &self.class, removed_fields: &self.other_head_fields, padding }
    }
}
