//! Reads the special tokens and the added tokens that the files beside tokenizer.json declare.

use std::collections::HashSet;

use serde_json::{Map, Value};
use tokenizers::AddedToken;

use super::fields::ConfigFields;
use super::{ADDED_TOKENS_FILE, invalid_config, invalid_file, parse_object, parse_token_id};
use crate::Error;

/// The special tokens that have a name in every tokenizer.
const STANDARD_NAMES: [&str; 7] =
    ["bos_token", "eos_token", "unk_token", "sep_token", "pad_token", "cls_token", "mask_token"];

/// The special tokens of a model.
#[derive(Default)]
pub(crate) struct SpecialTokens {
    /// Tokens with a name, as in (`bos_token`, `<bos>`), which are variables of the template. Those with a standard
    /// name come first.
    pub(crate) named: Vec<(String, AddedToken)>,
    /// Tokens without a name.
    pub(crate) extra: Vec<AddedToken>,
    /// The standard names that are null in a file. The defaults of a class do not replace them.
    pub(super) null_names: Vec<&'static str>,
}

/// The added tokens of the configuration, in the order of their ids.
pub(crate) enum ConfiguredTokens {
    /// The complete list in `added_tokens_decoder`. A class that builds its own pipeline takes no added tokens from
    /// tokenizer.json.
    Complete(Vec<(u32, AddedToken)>),
    /// The tokens of the older added_tokens.json. Those of tokenizer.json are added and take precedence.
    Legacy(Vec<(u32, AddedToken)>),
}

// === impl SpecialTokens ===

impl SpecialTokens {
    /// Takes the special tokens out of the fields. `extra` has more: a list without names, or an object with names.
    pub(super) fn take_from(fields: &mut ConfigFields, extra: Value) -> Result<Self, Error> {
        let mut tokens = Self::default();
        for name in STANDARD_NAMES {
            let is_present = fields.has(name);
            match fields.take(name) {
                Some(token) => tokens.named.push((name.to_owned(), parse_special_token(name, &token)?)),
                None if is_present => tokens.null_names.push(name),
                None => {}
            }
        }

        let mut model_specific = Map::new();
        for name in fields.names_with_suffix("_token") {
            let is_flag = name == "add_bos_token" || name == "add_eos_token";
            if !is_flag && let Some(token) = fields.take(&name) {
                model_specific.insert(name, token);
            }
        }
        for collection in [fields.take("model_specific_special_tokens").unwrap_or_default(), extra] {
            match collection {
                Value::Object(map) => model_specific.extend(map),
                Value::Array(list) => {
                    for token in &list {
                        tokens.extra.push(parse_special_token("extra_special_tokens", token)?);
                    }
                }
                Value::Null => {}
                _ => return Err(invalid_config("extra_special_tokens is neither a list nor an object")),
            }
        }

        for (name, token) in model_specific {
            let token = parse_special_token(&name, &token)?;
            tokens.named.push((name, token));
        }
        Ok(tokens)
    }

    /// Adds the default tokens of a transformers class for the names that the files do not mention.
    pub(crate) fn add_defaults(&mut self, defaults: &[(&'static str, &str)]) {
        let (mut standard, model_specific): (Vec<_>, Vec<_>) =
            self.named.drain(..).partition(|(name, _)| STANDARD_NAMES.contains(&name.as_str()));

        for (name, text) in defaults {
            let is_mentioned = self.null_names.contains(name) || standard.iter().any(|(other, _)| other == name);
            if !is_mentioned {
                standard.push(((*name).to_owned(), AddedToken::from(*text, true)));
            }
        }

        standard.sort_by_key(|(name, _)| STANDARD_NAMES.iter().position(|other| other == name));
        self.named = standard;
        self.named.extend(model_specific);
    }

    /// Returns the text of the token with this name.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.named.iter().find(|(other, _)| other == name).map(|(_, token)| token.content.as_str())
    }

    /// Returns all tokens, those with a name first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &AddedToken> {
        self.named.iter().map(|(_, token)| token).chain(&self.extra)
    }
}

// === impl ConfiguredTokens ===

impl ConfiguredTokens {
    /// Parses the field `added_tokens_decoder`.
    pub(super) fn from_decoder(decoder: &Value) -> Result<Self, Error> {
        let invalid = || invalid_config("added_tokens_decoder is not an object of tokens by their id");

        let mut tokens = Vec::new();
        for (id, token) in decoder.as_object().ok_or_else(invalid)? {
            let id = id.parse::<u32>().map_err(|_| invalid())?;
            tokens.push((id, parse_added_token(token).ok_or_else(invalid)?));
        }
        tokens.sort_by_key(|(id, _)| *id);
        Ok(Self::Complete(tokens))
    }

    /// Parses added_tokens.json. It has only texts and ids, so the other files decide which tokens are special.
    pub(super) fn from_legacy_file(file: Option<&[u8]>, special_tokens: &SpecialTokens) -> Result<Self, Error> {
        let standard = special_tokens.named.iter().filter(|(name, _)| STANDARD_NAMES.contains(&name.as_str()));
        let special_texts: HashSet<&str> =
            standard.map(|(_, token)| token).chain(&special_tokens.extra).map(|token| token.content.as_str()).collect();

        let mut tokens = Vec::new();
        for (text, id) in parse_object(ADDED_TOKENS_FILE, file)? {
            let Some(id) = parse_token_id(&id) else {
                return Err(invalid_file(ADDED_TOKENS_FILE, format!("the id of {text:?} is not a token id")));
            };
            let is_special = special_texts.contains(text.as_str());
            tokens.push((id, AddedToken::from(text, is_special)));
        }
        tokens.sort_by_key(|(id, _)| *id);
        Ok(Self::Legacy(tokens))
    }

    /// Returns the tokens with their ids, whichever file has them.
    pub(crate) fn as_slice(&self) -> &[(u32, AddedToken)] {
        let (Self::Complete(tokens) | Self::Legacy(tokens)) = self;
        tokens
    }
}

/// Parses a special token: its text, or an object with flags.
fn parse_special_token(name: &str, value: &Value) -> Result<AddedToken, Error> {
    if let Value::String(text) = value {
        return Ok(AddedToken::from(text.as_str(), true));
    }
    let token = parse_added_token(value).ok_or_else(|| invalid_config(format!("{name} is not the text of a token")))?;
    Ok(token.special(true))
}

/// Parses `{"content": "<bos>", "lstrip": false, ...}` with the defaults of the tokenizers library.
fn parse_added_token(value: &Value) -> Option<AddedToken> {
    let flag = |name: &str, default: bool| value.get(name).map_or(Some(default), Value::as_bool);
    let is_special = flag("special", false)?;
    let token = AddedToken::from(value.get("content")?.as_str()?, is_special)
        .lstrip(flag("lstrip", false)?)
        .rstrip(flag("rstrip", false)?)
        .single_word(flag("single_word", false)?)
        .normalized(flag("normalized", !is_special)?);
    Some(token)
}
