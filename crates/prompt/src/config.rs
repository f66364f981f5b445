//! Reads the files beside tokenizer.json. They determine the chat template, the named special tokens, the tokens that
//! Hugging Face adds to those of tokenizer.json, and other settings that affect token ids ([`fields`]).
//! generation_config.json and the files of processors affect none and are not read.

mod fields;
mod model;

use std::collections::HashSet;
use std::fmt;

use architecture::{ReadRule, TrainerTemplate};
use jinja::Date;
use serde_json::{Map, Value};
use tokenizers::AddedToken;

use self::fields::ConfigFields;
pub(crate) use self::model::ModelFields;
use crate::Error;
use crate::tokenizer::class::{ClassNames, Settings};

pub(crate) const TOKENIZER: &str = "tokenizer.json";
const CONFIG: &str = "tokenizer_config.json";
const TEMPLATE: &str = "chat_template.jinja";
const SPECIAL: &str = "special_tokens_map.json";
const ADDED: &str = "added_tokens.json";
const MODEL: &str = "config.json";
/// The origin of a template that is in no file.
const TRAINER: &str = "the trainer's own";
/// The special tokens that have a name in every tokenizer. Templates can read them.
const NAMED: [&str; 7] = ["bos_token", "eos_token", "unk_token", "sep_token", "pad_token", "cls_token", "mask_token"];

/// The contents of a model's files, from which an encoder is created.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sources {
    /// tokenizer.json.
    pub tokenizer: Vec<u8>,
    /// tokenizer_config.json, if it exists.
    pub tokenizer_config: Option<Vec<u8>>,
    /// chat_template.jinja, if it exists. It takes precedence over the template in tokenizer_config.json.
    pub chat_template: Option<Vec<u8>>,
    /// special_tokens_map.json, if it exists. It is read only if tokenizer_config.json has no `added_tokens_decoder`.
    pub special_tokens_map: Option<Vec<u8>>,
    /// added_tokens.json, if it exists. It is read only if tokenizer_config.json has no `added_tokens_decoder`.
    pub added_tokens: Option<Vec<u8>>,
    /// config.json, if it exists. It provides the names of the architecture and of the tokenizer's class, and the
    /// padding token.
    pub model_config: Option<Vec<u8>>,
    /// The rule of the trainer that made the model.
    pub rule: ReadRule,
    /// True if the tokenizer's pad token takes precedence over that of config.json. It does for an adapter that brings a
    /// tokenizer, because config.json is that of its base.
    pub pads_by_tokenizer: bool,
    /// The tokens that start a response, if the reward head also reads the prompt; otherwise empty.
    pub response_start: Vec<u32>,
    /// Number of rows of the model's embedding. Higher ids are refused. `None` allows every id.
    pub vocab_size: Option<u32>,
    /// The date that templates get as today's date.
    pub date: Date,
}

/// The origin of the chat template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TemplateSource {
    /// Name of the file, without a folder, or a description of another origin.
    pub file: &'static str,
    /// Name of the template, if the file has several.
    pub name: Option<String>,
}

/// The settings of all files, merged.
#[derive(Default)]
pub(crate) struct Config {
    pub(crate) template: Option<(String, TemplateSource)>,
    /// Named special tokens, as in (`bos_token`, `<bos>`), which are variables of the template. Those that every
    /// tokenizer can have come first.
    pub(crate) named: Vec<(String, AddedToken)>,
    /// The names that are null in a file. The defaults of a class do not replace them.
    pub(crate) unnamed: Vec<&'static str>,
    /// Special tokens without a name.
    pub(crate) extra: Vec<AddedToken>,
    /// The added tokens of `added_tokens_decoder`, or of the older added_tokens.json.
    pub(crate) decoder: Decoder,
    /// Tokens that strict mode treats like special tokens; `None` takes them from the template.
    pub(crate) control: Option<Vec<String>>,
    pub(crate) add_bos_token: Option<bool>,
    /// True if texts end with the EOS token. It counts only for a SentencePiece model, which has no post-processor.
    pub(crate) add_eos_token: bool,
    /// True if the text of special tokens is plain text everywhere, including the template.
    pub(crate) split_special_tokens: bool,
    /// True if special tokens inside messages are always plain text.
    pub(crate) sanitize_control_tokens: bool,
    pub(crate) rule: ReadRule,
    pads_by_tokenizer: bool,
    pub(crate) names: ClassNames,
    pub(crate) model: ModelFields,
    pub(crate) settings: Settings,
    /// Warnings about unknown fields.
    pub(crate) warnings: Vec<String>,
}

/// Added tokens in the order of their ids.
pub(crate) enum Decoder {
    /// The complete list. A class that builds its own pipeline takes no added tokens from tokenizer.json.
    Whole(Vec<(u32, AddedToken)>),
    /// Tokens of the older file. Those of tokenizer.json are added and take precedence.
    Older(Vec<(u32, AddedToken)>),
}

// === impl Decoder ===

impl Default for Decoder {
    fn default() -> Self {
        Self::Older(Vec::new())
    }
}

// === impl TemplateSource ===

impl TemplateSource {
    /// Returns true if the template is part of the model's trainer, and not of its files.
    pub fn is_of_trainer(&self) -> bool {
        self.file == TRAINER
    }
}

impl fmt::Display for TemplateSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{} (template {name})", self.file),
            None => f.write_str(self.file),
        }
    }
}

/// Returns the text of a model's chat template; None if it has none.
///
/// # Errors
/// If a file cannot be read.
pub fn chat_template(sources: &Sources) -> Result<Option<String>, Error> {
    Ok(Config::new(sources)?.template.map(|(text, _)| text))
}

// === impl Config ===

impl Config {
    pub(crate) fn new(sources: &Sources) -> Result<Self, Error> {
        let mut fields = ConfigFields::new(object(CONFIG, sources.tokenizer_config.as_deref())?);
        fields.check()?;
        let model = ModelFields::new(sources.model_config.as_deref())?;
        let names = ClassNames {
            tokenizer_class: fields.text("tokenizer_class")?,
            config_class: model.tokenizer_class.clone(),
            model_type: model.model_type.clone(),
        };
        let decoder = fields.take("added_tokens_decoder").map(|decoder| decoder_tokens(&decoder)).transpose()?;
        let mut extra =
            fields.take("extra_special_tokens").filter(is_filled).or(fields.take("additional_special_tokens"));
        if decoder.is_none() {
            // the older file takes precedence, as in transformers
            let mut older = object(SPECIAL, sources.special_tokens_map.as_deref())?;
            let more = older.shift_remove("additional_special_tokens").filter(|_| extra.is_none());
            extra = merged(extra, older.shift_remove("extra_special_tokens").or(more));
            fields.extend(older);
        }
        let mut config =
            Self { names, model, rule: sources.rule, pads_by_tokenizer: sources.pads_by_tokenizer, ..Self::default() };
        config.take_tokens(&mut fields, extra.unwrap_or_default())?;
        config.decoder = match decoder {
            Some(decoder) => Decoder::Whole(decoder),
            None => Decoder::Older(config.older_tokens(sources.added_tokens.as_deref())?),
        };
        config.control =
            fields.take("chat_control_tokens").map(|list| texts("chat_control_tokens", &list)).transpose()?;
        config.add_bos_token = fields.flag("add_bos_token")?;
        config.add_eos_token = fields.take("add_eos_token").is_some_and(|flag| flag == true);
        config.split_special_tokens = fields.flag("split_special_tokens")?.unwrap_or(false);
        config.sanitize_control_tokens = fields.flag("sanitize_control_tokens")?.unwrap_or(false);
        config.settings =
            Settings { add_prefix_space: fields.flag("add_prefix_space")?, legacy: fields.flag("legacy")? };
        let saved = template(sources.chat_template.as_deref(), fields.take("chat_template"))?;
        config.template = config.trainer_template().or(saved);
        config.warnings = fields.warnings();
        Ok(config)
    }

    /// Returns the trainer's own template, if the special tokens show which one it has used.
    fn trainer_template(&self) -> Option<(String, TemplateSource)> {
        let was_used = |template: &&TrainerTemplate| {
            let has = |word| self.extra.iter().any(|token| token.content == word);
            self.named("eos_token") == Some(template.eos) && template.stop_word.is_none_or(has)
        };
        let template = self.rule.templates.iter().find(was_used)?;
        let source = TemplateSource { file: TRAINER, name: Some(template.name.to_owned()) };
        Some((template.text.to_owned(), source))
    }

    /// Returns the pad token of an adapter's tokenizer, which takes precedence over that of config.json.
    pub(crate) fn adapter_pad_token(&self) -> Option<&str> {
        self.named("pad_token").filter(|_| self.pads_by_tokenizer)
    }

    /// Takes the special tokens out of the fields, with and without a name.
    fn take_tokens(&mut self, fields: &mut ConfigFields, extra: Value) -> Result<(), Error> {
        for name in NAMED {
            let known = fields.has(name);
            match fields.take(name) {
                Some(token) => self.named.push((name.to_owned(), special_token(name, &token)?)),
                None if known => self.unnamed.push(name),
                None => {}
            }
        }
        let mut specific = Map::new();
        for name in
            fields.ending("_token").into_iter().filter(|name| name != "add_bos_token" && name != "add_eos_token")
        {
            specific.extend(fields.take(&name).map(|token| (name, token)));
        }
        let of_model = fields.take("model_specific_special_tokens").unwrap_or_default();
        for tokens in [of_model, extra] {
            match tokens {
                Value::Object(map) => specific.extend(map),
                Value::Array(list) => {
                    for token in &list {
                        self.extra.push(special_token("extra_special_tokens", token)?);
                    }
                }
                Value::Null => {}
                _ => return Err(bad(CONFIG, "extra_special_tokens is neither a list nor an object".to_owned())),
            }
        }
        for (name, token) in specific {
            let token = special_token(&name, &token)?;
            self.named.push((name, token));
        }
        Ok(())
    }

    /// Reads the tokens of added_tokens.json, which contains only their ids.
    fn older_tokens(&self, file: Option<&[u8]>) -> Result<Vec<(u32, AddedToken)>, Error> {
        let named = self.named.iter().filter(|(name, _)| NAMED.contains(&name.as_str())).map(|(_, token)| token);
        let special: HashSet<_> = named.chain(&self.extra).map(|token| token.content.as_str()).collect();
        let mut tokens = Vec::new();
        for (text, id) in object(ADDED, file)? {
            let id = id.as_u64().and_then(|id| u32::try_from(id).ok());
            let id = id.ok_or_else(|| bad(ADDED, format!("the id of {text:?} is not a token id")))?;
            let special = special.contains(text.as_str());
            tokens.push((id, AddedToken::from(text, special)));
        }
        tokens.sort_by_key(|(id, _)| *id);
        Ok(tokens)
    }

    /// Adds the default names of a transformers class for tokens that the files do not name.
    pub(crate) fn name_by_default(&mut self, defaults: &[(&'static str, &str)]) {
        let (mut given, specific): (Vec<_>, Vec<_>) =
            self.named.drain(..).partition(|(name, _)| NAMED.contains(&name.as_str()));
        for (name, token) in defaults {
            if !self.unnamed.contains(name) && given.iter().all(|(known, _)| known != name) {
                given.push(((*name).to_owned(), AddedToken::from(*token, true)));
            }
        }
        given.sort_by_key(|(name, _)| NAMED.iter().position(|known| known == name));
        given.extend(specific);
        self.named = given;
    }

    pub(crate) fn named(&self, name: &str) -> Option<&str> {
        self.named.iter().find(|(known, _)| known == name).map(|(_, token)| token.content.as_str())
    }
}

fn is_filled(tokens: &Value) -> bool {
    match tokens {
        Value::Array(list) => !list.is_empty(),
        Value::Object(map) => !map.is_empty(),
        _ => true,
    }
}

/// Merges the extra tokens of two files: lists are joined, otherwise the second file takes precedence.
fn merged(first: Option<Value>, second: Option<Value>) -> Option<Value> {
    match (first, second) {
        (Some(Value::Array(mut first)), Some(Value::Array(second))) => {
            let new: Vec<_> = second.into_iter().filter(|token| !first.contains(token)).collect();
            first.extend(new);
            Some(Value::Array(first))
        }
        (first, second) => second.or(first),
    }
}

fn texts(name: &str, value: &Value) -> Result<Vec<String>, Error> {
    let list = value.as_array().map(|list| list.iter().map(|text| text.as_str().map(str::to_owned)).collect());
    list.flatten().ok_or_else(|| bad(CONFIG, format!("{name} is not a list of strings")))
}

fn bad(file: &'static str, message: String) -> Error {
    Error::File { file, message }
}

/// Parses a JSON object; empty if the file is missing.
fn object(file: &'static str, bytes: Option<&[u8]>) -> Result<Map<String, Value>, Error> {
    let Some(bytes) = bytes else { return Ok(Map::new()) };
    match serde_json::from_slice(bytes) {
        Ok(Value::Object(fields)) => Ok(fields),
        Ok(_) => Err(bad(file, "not a JSON object".to_owned())),
        Err(error) => Err(bad(file, error.to_string())),
    }
}

/// Selects the template like transformers, and returns it with its origin.
fn template(file: Option<&[u8]>, field: Option<Value>) -> Result<Option<(String, TemplateSource)>, Error> {
    if let Some(bytes) = file {
        let text = std::str::from_utf8(bytes).map_err(|error| bad(TEMPLATE, error.to_string()))?;
        return Ok(Some((text.to_owned(), TemplateSource { file: TEMPLATE, name: None })));
    }
    let named: Vec<(String, Value)> = match field {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::String(text)) => return Ok(Some((text, TemplateSource { file: CONFIG, name: None }))),
        Some(Value::Object(map)) => map.into_iter().collect(),
        Some(Value::Array(list)) => list
            .into_iter()
            .map(|mut entry| match (entry.get("name").and_then(Value::as_str), entry.get("template")) {
                (Some(name), Some(_)) => Ok((name.to_owned(), entry["template"].take())),
                _ => Err(bad(CONFIG, "an entry of chat_template has no name or no template".to_owned())),
            })
            .collect::<Result<_, _>>()?,
        Some(_) => return Err(bad(CONFIG, "chat_template is neither a string nor a list".to_owned())),
    };
    let names = named.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    // the last one takes precedence, as in a Python dict
    match named.into_iter().rev().find(|(name, _)| name == "default") {
        Some((name, Value::String(text))) => Ok(Some((text, TemplateSource { file: CONFIG, name: Some(name) }))),
        Some(_) => Err(bad(CONFIG, "the chat template named default is not a string".to_owned())),
        None => Err(Error::NoDefaultTemplate { file: CONFIG, names }),
    }
}

/// Parses a special token: its text, or an object with flags.
fn special_token(name: &str, value: &Value) -> Result<AddedToken, Error> {
    if let Value::String(text) = value {
        return Ok(AddedToken::from(text.as_str(), true));
    }
    let token = added_token(value).ok_or_else(|| bad(CONFIG, format!("{name} is not the text of a token")))?;
    Ok(token.special(true))
}

fn decoder_tokens(decoder: &Value) -> Result<Vec<(u32, AddedToken)>, Error> {
    let wrong = || bad(CONFIG, "added_tokens_decoder is not an object of tokens by their id".to_owned());
    let mut tokens = Vec::new();
    for (id, token) in decoder.as_object().ok_or_else(wrong)? {
        tokens.push((id.parse::<u32>().map_err(|_| wrong())?, added_token(token).ok_or_else(wrong)?));
    }
    tokens.sort_by_key(|(id, _)| *id);
    Ok(tokens)
}

/// Parses `{"content": "<bos>", "lstrip": false, ...}` with the defaults of the tokenizers library.
fn added_token(value: &Value) -> Option<AddedToken> {
    let flag = |name: &str, default: bool| value.get(name).map_or(Some(default), Value::as_bool);
    let special = flag("special", false)?;
    let token = AddedToken::from(value.get("content")?.as_str()?, special)
        .lstrip(flag("lstrip", false)?)
        .rstrip(flag("rstrip", false)?)
        .single_word(flag("single_word", false)?)
        .normalized(flag("normalized", !special)?);
    Some(token)
}

#[cfg(test)]
mod table;
#[cfg(test)]
mod tests;
