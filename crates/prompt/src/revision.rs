//! The part of a fingerprint that the digest of a model's files does not cover: the rules by which they are read.
//!
//! A fingerprint stays the same as long as the scores do. So it names only the rules that differ from the *baseline*, a
//! fixed way to read the files: the rule of transformers' classifier, except for three classes. Most models have no such
//! rule. The baseline must never change.

use std::collections::BTreeSet;

use architecture::{Ending, Position, ReadRule, Start};
use serde_json::Value;

use crate::config::{Decoder, Sources};
use crate::files::ModelFiles;
use crate::{Error, polar};

/// Everything besides the vocabulary that decides the tokens of a conversation and the one at which it is read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TokenRules {
    /// The names and values of the rules, in a fixed order.
    rules: Vec<(&'static str, String)>,
    last_token: LastToken,
}

/// The role of a conversation's last token for a head that skips padding.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LastToken {
    /// It is read.
    #[default]
    Read,
    /// It is the pad token, and is skipped.
    Padding,
    /// It is read because no pad token is known, but it is one that trainers pad with.
    MaybePadding,
}

/// The rules of the baseline for a model's files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Baseline {
    /// The rules.
    pub rules: TokenRules,
    /// Those that every fingerprint of the model names:
    /// - `pooling`: conversations end with the pad token of config.json. It is an end-of-sequence token of config.json or
    ///   of the tokenizer, or the last token that the chat template writes.
    /// - `end`: the post-processor appends a token to a text.
    /// - `strict`: tokenizer_config.json sets `sanitize_control_tokens`.
    /// - `polar`: the template has the separator of POLAR.
    pub named: String,
}

// === impl TokenRules ===

impl TokenRules {
    /// Reads the rules of a model. The vocabulary is not read.
    ///
    /// # Errors
    /// If a file cannot be read. [`Encoder::new`](crate::Encoder::new) fails for the same files.
    pub fn of(sources: &Sources) -> Result<Self, Error> {
        let files = ModelFiles::read(sources)?;
        let mut rules = Self::read(&files);
        let is_corrected = files.config.names.is_corrected(files.file.is_byte_level());
        rules.rules.push(("tokenizer class of the model type", is_corrected.to_string()));
        rules.rules.push(("polar client", polar::is_used(&files.config).to_string()));
        rules.rules.push(("generation prompt", false.to_string()));
        Ok(rules)
    }

    fn read(files: &ModelFiles<'_>) -> Self {
        let template = files.config.template.as_ref().map(|(text, _)| text.clone());
        let rules = vec![
            ("position", position(files)),
            ("ending", ending(files)),
            ("bos", bos(files)),
            ("template", template.unwrap_or_default()),
            ("rendered text", files.sample.clone().unwrap_or_default()),
            ("added tokens", added_tokens(files)),
            ("tokenizer class", files.class.to_string()),
        ];
        Self { rules, last_token: last_token(files) }
    }

    /// Returns the rules that differ from those of `other`, with their values. It is empty if there are none.
    pub fn unlike(&self, other: &Self) -> String {
        self.differences(other).map(|(name, value)| format!(" {name}={value}")).collect()
    }

    /// Returns the names of the rules that differ from those of `other`, for messages.
    pub fn names_unlike(&self, other: &Self) -> Vec<&'static str> {
        self.differences(other).map(|(name, _)| *name).collect()
    }

    fn differences(&self, other: &Self) -> impl Iterator<Item = &(&'static str, String)> {
        self.rules.iter().filter(|rule| !other.rules.contains(rule))
    }

    /// Returns the role of the token with which the chat template ends conversations.
    pub fn last_token(&self) -> LastToken {
        self.last_token
    }
}

// === impl Baseline ===

impl Baseline {
    /// Reads a model's files as the baseline does. It replaces the rule of `sources`.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn of(mut sources: Sources) -> Result<Self, Error> {
        let config = sources.model_config.as_deref().and_then(|bytes| serde_json::from_slice(bytes).ok());
        let config: Value = config.unwrap_or_default();
        sources.rule = baseline_rule(&config);
        sources.pads_by_tokenizer = false;
        let files = ModelFiles::read(&sources)?;

        let template = files.config.template.as_ref().map_or("", |(text, _)| text);
        let prompts = config["reward_head"] == "lm_head" && template.contains("add_generation_prompt");
        let mut rules = TokenRules::read(&files);
        rules.rules.push(("tokenizer class of the model type", false.to_string()));
        rules.rules.push(("polar client", false.to_string()));
        rules.rules.push(("generation prompt", prompts.to_string()));

        let named = [
            (padding_at_end(&files).is_some(), " pooling"),
            (!files.behind.is_empty(), " end"),
            (files.config.sanitize_control_tokens, " strict"),
            (template.contains(polar::SEPARATOR), " polar"),
        ];
        Ok(Self { rules, named: named.into_iter().filter(|(applies, _)| *applies).map(|(_, rule)| rule).collect() })
    }
}

fn baseline_rule(config: &Value) -> ReadRule {
    let class = config["architectures"][0].as_str().unwrap_or_default();
    if class.ends_with("ForProcessRewardModel") {
        ReadRule { position: Position::LastStep("<extra_0>"), ..ReadRule::LAST_TOKEN }
    } else if class.ends_with("ForRewardModel") {
        ReadRule { ending: Ending::RewardToken, ..ReadRule::CLASSIFIER }
    } else if config["reward_head"] == "lm_head" {
        ReadRule::LAST_TOKEN
    } else {
        ReadRule::CLASSIFIER
    }
}

fn last_token(files: &ModelFiles<'_>) -> LastToken {
    let is_last =
        |name| files.config.named(name).and_then(|token| files.id(token)).is_some_and(|id| files.end_with(id));
    match (files.config.rule.position, files.pad_token_id()) {
        (Position::BeforePadding, Some(id)) if files.end_with(id) => LastToken::Padding,
        (Position::BeforePadding, None) if is_last("pad_token") || is_last("eos_token") => LastToken::MaybePadding,
        _ => LastToken::Read,
    }
}

/// Returns the padding token, if conversations or texts end with it.
fn padding_at_end(files: &ModelFiles<'_>) -> Option<u32> {
    files.pad_token_id().filter(|id| files.is_eos(*id) || files.end_with(*id))
}

/// Describes the read position. Padding that no conversation ends with makes no difference.
fn position(files: &ModelFiles<'_>) -> String {
    let rule = files.config.rule;
    match (rule.position, padding_at_end(files)) {
        (Position::LastStep(token), _) => format!("last {token}"),
        (Position::BeforePadding, Some(id)) if rule.ending != Ending::RewardToken => format!("before {id}"),
        (Position::BeforePadding | Position::Last, _) => "last".to_owned(),
    }
}

fn ending(files: &ModelFiles<'_>) -> String {
    let eos = files.config.named("eos_token").unwrap_or_default();
    match files.config.rule.ending {
        Ending::AsRendered => String::new(),
        Ending::EosWithoutTemplate => eos.to_owned(),
        Ending::SpaceAndEos => format!("space {eos}"),
        Ending::RewardToken => files.config.model.reward_token_id.unwrap_or_default().to_string(),
    }
}

/// Returns the BOS token that is added; empty if there is none.
fn bos(files: &ModelFiles<'_>) -> String {
    let config = &files.config;
    let is_asked_for = config.add_bos_token == Some(true) || config.rule.start == Start::One;
    let named = config.named("bos_token").filter(|_| is_asked_for);
    let bos = files.front.first().map(|(_, token)| token.as_str()).or(named);
    bos.filter(|_| config.rule.start != Start::AsWritten).unwrap_or_default().to_owned()
}

/// Lists the added tokens, whichever file has them.
fn added_tokens(files: &ModelFiles<'_>) -> String {
    let (Decoder::Whole(listed) | Decoder::Older(listed)) = &files.config.decoder;
    let all: BTreeSet<_> = files.file.added.iter().chain(listed).map(|(id, token)| (id, &token.content)).collect();
    all.into_iter().map(|(id, token)| format!("{id}{token}")).collect()
}

#[cfg(test)]
pub(crate) mod tests;
