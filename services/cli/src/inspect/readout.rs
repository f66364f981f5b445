//! The description of a reward head, and of the rules by which conversations become tokens for it.

use anyhow::Result;
use assembly::{OpenModel, Variant};
use model::Output;
use prompt::{Encoder, Layout};
use serde::Serialize;

/// The reason why a property that depends on the weights is not known.
pub(super) const NOT_DOWNLOADED: &str = "the weights are not downloaded";

/// The head and the rules of a model, or of an adapter beside it.
#[derive(Debug, Serialize)]
pub(super) struct ReadoutDescription {
    /// The reward head and its tensors, or the reason why there is none. None for features.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) head: Option<String>,
    /// The value of `reward_head` that selects the same head and rule.
    reward_head: Option<&'static str>,
    /// The trainer whose rule is used, and the file that tells it.
    rule: String,
    /// The tokenizer class of transformers.
    tokenizer_class: String,
    bos: String,
    /// The rule for tokens appended to a plain text.
    end_of_text: String,
    /// The rule for the end of every conversation.
    ending: String,
    /// The rule for the token at which the score is read.
    pooling: String,
    /// The source of the chat template.
    chat_template: Option<String>,
}

// === impl ReadoutDescription ===

impl ReadoutDescription {
    /// Describes a variant of a model.
    ///
    /// # Errors
    /// If it has a head or an adapter that cannot be used.
    pub(super) fn new(model: &OpenModel, variant: &Variant, encoder: &Encoder) -> Result<Self> {
        let rule = match &variant.selected_head {
            _ if encoder.layout() == Layout::Response => {
                "that of an encoder model: the last message is a single text".to_owned()
            }
            _ if encoder.is_trained_on_ids() => {
                "unknown: TRL has trained it on token ids, so set encoder_input".to_owned()
            }
            _ if encoder.layout() == Layout::JoinedWithEos => {
                "that of TRL's RewardTrainer: all messages are a single text, which ends with EOS".to_owned()
            }
            _ if encoder.reads_pairs() && encoder.template_source().is_some() => {
                "that of a reranker: the chat template gets the roles query and document".to_owned()
            }
            Some(_) if encoder.reads_pairs() => {
                "that of sentence-transformers: the prompt and the response are a pair of texts".to_owned()
            }
            Some(selected) => {
                format!("that of {} ({}), from {}", selected.head.source, selected.head.id, selected.origin)
            }
            None if variant.config.backbone.is_encoder() && encoder.template_source().is_none() => {
                "that of an encoder model: the prompt and the response are a pair of texts".to_owned()
            }
            None if variant.config.backbone.is_encoder() => {
                "that of an encoder model: the chat template writes a single text".to_owned()
            }
            None if variant.config.output == Output::Labels => {
                "that of a judge: the first token of the answer".to_owned()
            }
            None => "that of transformers' classifier, unless the weights have another head".to_owned(),
        };

        Ok(Self {
            head: describe_head(model, variant)?,
            reward_head: variant.selected_head.as_ref().map(|selected| selected.head.id),
            rule,
            tokenizer_class: encoder.tokenizer_class(),
            bos: encoder.bos_rule().to_string(),
            end_of_text: match variant.config.backbone.encoder() {
                Some(_) => "the tokenizer's separator, behind each text".to_owned(),
                None => encoder.end_rule().to_string(),
            },
            ending: encoder.final_token().map_or_else(|| "as rendered".to_owned(), ToString::to_string),
            pooling: encoder.pooling().to_string(),
            chat_template: encoder.template_source().map(ToString::to_string),
        })
    }

    /// Returns the names and values of the rules.
    pub(super) fn rows(&self) -> [(&'static str, String); 7] {
        [
            ("tokenizer class", self.tokenizer_class.clone()),
            ("rule", self.rule.clone()),
            ("bos", self.bos.clone()),
            ("end of text", self.end_of_text.clone()),
            ("ending", self.ending.clone()),
            ("score read", self.pooling.clone()),
            ("chat template", self.chat_template.clone().unwrap_or_else(|| "none".to_owned())),
        ]
    }
}

/// Returns the head with its tensors. A language model is no error, because its features and tokens can be read.
fn describe_head(model: &OpenModel, variant: &Variant) -> Result<Option<String>> {
    if variant.config.backbone.is_encoder() {
        return Ok(Some(format!("that of {}", variant.config.backbone.class())));
    }
    if variant.config.output == Output::Labels {
        return Ok(Some("that of the language model, read at the labels of a judge".to_owned()));
    }
    if !model.is_downloaded() {
        return Ok(Some(match &variant.selected_head {
            Some(selected) => format!("{}: {}", selected.head.name, selected.head.tensors().join(", ")),
            None if model.lacks_head() => format!("none{}", model::NO_HEAD_ADVICE),
            None => format!("unknown: {NOT_DOWNLOADED}"),
        }));
    }

    match model::describe_head(&variant.config, &variant.checkpoint.weights, variant.adapter.as_ref()) {
        Err(error) if variant.selected_head.is_none() && variant.adapter.is_none() => Ok(Some(error.to_string())),
        head => Ok(head?),
    }
}
