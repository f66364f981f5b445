//! The part of a fingerprint that the digest of a model's files does not cover: the rules by which they are read.
//!
//! A fingerprint stays the same as long as the scores do. So it names only the rules that differ from the *baseline*, a
//! fixed way to read the files: the rule of transformers' classifier, except for three classes. Most models have no
//! such rule. The baseline must never change.

use std::collections::BTreeSet;

use architecture::{Ending, Position, ReadRule, Start};
use serde_json::{Value, json};

use crate::config::Sources;
use crate::files::ModelFiles;
use crate::template::ChatTemplate;
use crate::tokenizer::TokenizerClass;
use crate::{Error, Layout, polar};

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
    /// The values of the rules in the baseline.
    pub rules: TokenRules,
    /// The rules that every fingerprint of the model names:
    /// - `pooling`: conversations end with the pad token of config.json. It is an end-of-sequence token of config.json
    ///   or of the tokenizer, or the last token that the chat template writes.
    /// - `end`: the post-processor appends a token to a text.
    /// - `strict`: tokenizer_config.json sets `sanitize_control_tokens`.
    /// - `polar`: the template has the separator of POLAR.
    pub named_rules: String,
}

/// The rules that have changed since the baseline. The same files can give other values here than there.
struct RevisedRules {
    /// The model type selects another tokenizer class than in the baseline.
    has_other_class: bool,
    /// Conversations are prepared as by the client of POLAR.
    uses_polar_client: bool,
    /// The template writes a generation prompt.
    has_generation_prompt: bool,
}

/// The rules that say how the tokenizer is built. Other values can lead to the same tokenizer.
const TOKENIZER_RULES: [&str; 3] = ["added tokens", "tokenizer class", "tokenizer class of the model type"];

// === impl TokenRules ===

impl TokenRules {
    /// Reads the rules of a model. The vocabulary is not read.
    ///
    /// # Errors
    /// If a file cannot be read. [`Encoder::new`](crate::Encoder::new) fails for the same files.
    pub fn read(sources: &Sources) -> Result<Self, Error> {
        let files = ModelFiles::read(sources)?;
        let revised = RevisedRules {
            has_other_class: TokenizerClass::differs_from_baseline(
                &files.config.class_names,
                files.tokenizer_file.is_byte_level,
            ),
            uses_polar_client: polar::is_polar_template(&files.config),
            has_generation_prompt: false,
        };
        Ok(Self::new(&files, &revised))
    }

    fn new(files: &ModelFiles<'_>, revised: &RevisedRules) -> Self {
        // these names and values are hashed into fingerprints
        let rules = vec![
            ("position", describe_position(files)),
            ("ending", describe_ending(files)),
            ("bos", describe_bos(files)),
            ("template", files.config.template_text().to_owned() + &describe_pairs(files)),
            ("rendered text", files.sample.clone().unwrap_or_default()),
            ("added tokens", describe_added_tokens(files)),
            ("tokenizer class", files.class.to_string()),
            ("tokenizer class of the model type", revised.has_other_class.to_string()),
            ("polar client", revised.uses_polar_client.to_string()),
            ("generation prompt", revised.has_generation_prompt.to_string()),
        ];
        Self { rules, last_token: classify_last_token(files) }
    }

    /// Returns the rules that differ from those of `other`, with their values. It is empty if there are none.
    pub fn describe_differences(&self, other: &Self) -> String {
        self.differences(other).map(|(name, value)| format!(" {name}={value}")).collect()
    }

    /// Returns the names of the rules that differ from those of `other`.
    #[cfg(test)]
    pub(crate) fn differing_names(&self, other: &Self) -> Vec<&'static str> {
        self.differences(other).map(|(name, _)| *name).collect()
    }

    /// Returns the rules without those that only say how the tokenizer is built.
    pub(crate) fn into_conversation_rules(mut self) -> Vec<(&'static str, String)> {
        self.rules.retain(|(name, _)| !TOKENIZER_RULES.contains(name));
        self.rules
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
    pub fn read(mut sources: Sources) -> Result<Self, Error> {
        let model_config = sources.model_config.as_deref().and_then(|bytes| serde_json::from_slice(bytes).ok());
        let model_config: Value = model_config.unwrap_or_default();
        sources.rule = baseline_rule(&model_config);
        sources.pads_by_tokenizer = false;
        let files = ModelFiles::read(&sources)?;

        let template = files.config.template_text();
        let revised = RevisedRules {
            has_other_class: false,
            uses_polar_client: false,
            has_generation_prompt: model_config["reward_head"] == "lm_head"
                && template.contains("add_generation_prompt"),
        };

        let nameable_rules = [
            (padding_at_end(&files).is_some(), " pooling"),
            (!files.post_processor.appended.is_empty(), " end"),
            (files.config.sanitize_control_tokens, " strict"),
            (template.contains(polar::SEPARATOR), " polar"),
        ];
        let named = nameable_rules.into_iter().filter(|(applies, _)| *applies).map(|(_, name)| name).collect();
        Ok(Self { rules: TokenRules::new(&files, &revised), named_rules: named })
    }
}

fn baseline_rule(model_config: &Value) -> ReadRule {
    let class = model_config["architectures"][0].as_str().unwrap_or_default();
    if class.ends_with("ForProcessRewardModel") {
        ReadRule { position: Position::LastStep("<extra_0>"), ..ReadRule::LAST_TOKEN }
    } else if class.ends_with("ForRewardModel") {
        ReadRule { ending: Ending::RewardToken, ..ReadRule::CLASSIFIER }
    } else if model_config["reward_head"] == "lm_head" {
        ReadRule::LAST_TOKEN
    } else {
        ReadRule::CLASSIFIER
    }
}

fn classify_last_token(files: &ModelFiles<'_>) -> LastToken {
    let is_last = |name| {
        let id = files.config.special_tokens.get(name).and_then(|token| files.added_token_id(token));
        id.is_some_and(|id| files.template_ends_with(id))
    };

    match (files.config.rule.position, files.pad_token_id()) {
        (Position::BeforePadding, Some(id)) if files.template_ends_with(id) => LastToken::Padding,
        (Position::BeforePadding, None) if is_last("pad_token") || is_last("eos_token") => LastToken::MaybePadding,
        _ => LastToken::Read,
    }
}

/// Returns the padding token, if conversations or texts end with it.
fn padding_at_end(files: &ModelFiles<'_>) -> Option<u32> {
    files.pad_token_id().filter(|id| files.is_eos(*id) || files.template_ends_with(*id))
}

/// Describes the read position. Padding that no conversation ends with makes no difference.
fn describe_position(files: &ModelFiles<'_>) -> String {
    let rule = files.config.rule;
    match (rule.position, padding_at_end(files)) {
        // replicas refuse a gateway with other rules, so none that would not compare gets their outputs
        _ if rule.compares_responses => "compared".to_owned(),
        (Position::LastStep(token), _) => format!("last {token}"),
        (Position::BeforePadding, Some(id)) if rule.ending != Ending::RewardToken => format!("before {id}"),
        (Position::BeforePadding | Position::Last, _) => "last".to_owned(),
    }
}

/// Describes the settings of an encoder model or a cross-encoder that change its tokens; empty if there are none.
fn describe_pairs(files: &ModelFiles<'_>) -> String {
    let mut text = String::new();
    if let Some(roles) = files.template.as_ref().and_then(ChatTemplate::pair_roles) {
        text += &format!(" pair roles={}", json!(roles));
    }
    if let Some(prefix) = files.query_prefix() {
        text += &format!(" query prefix={}", json!(prefix));
    }
    if files.is_decoder_of_pairs() {
        text += " joined pairs";
    }
    if files.config.layout == Layout::Response {
        text += " response alone";
    }
    if let Some(id) = files.appended_eos() {
        text += &format!(" eos={id}");
    }

    let Some(settings) = &files.config.cross_encoder else { return text };
    if files.template.is_some() && !settings.template_variables.is_empty() {
        text += &format!(" variables={}", json!(settings.template_variables));
    }
    if let Some(max_length) = settings.max_length {
        text += &format!(" max_length={max_length}");
    }
    text
}

fn describe_ending(files: &ModelFiles<'_>) -> String {
    let eos = files.config.special_tokens.get("eos_token").unwrap_or_default();
    match files.config.rule.ending {
        Ending::AsRendered => String::new(),
        Ending::EosWithoutTemplate => eos.to_owned(),
        Ending::SpaceAndEos => format!("space {eos}"),
        Ending::EosReplacesLast => format!("last becomes {eos}"),
        Ending::RewardToken => files.config.model.reward_token_id.unwrap_or_default().to_string(),
    }
}

/// Returns the BOS token that is added; empty if there is none.
fn describe_bos(files: &ModelFiles<'_>) -> String {
    let config = &files.config;
    if config.rule.start == Start::AsWritten {
        return String::new();
    }

    let is_requested = config.add_bos_token == Some(true) || config.rule.start == Start::One;
    let requested_token = config.special_tokens.get("bos_token").filter(|_| is_requested);
    let count = if config.rule.start == Start::TemplateAndTokenizer { 2 } else { 1 };
    files.prepended_token().or(requested_token).unwrap_or_default().repeat(count)
}

/// Lists the added tokens, whichever file has them.
fn describe_added_tokens(files: &ModelFiles<'_>) -> String {
    let tokens = files.tokenizer_file.added_tokens.iter().chain(files.config.added_tokens.as_slice());
    let sorted: BTreeSet<_> = tokens.map(|(id, token)| (id, &token.content)).collect();
    sorted.into_iter().map(|(id, text)| format!("{id}{text}")).collect()
}

#[cfg(test)]
pub(crate) mod tests;
