//! Converts a SentencePiece model (tokenizer.model) to the tokenizer.json that gives the same ids. Only the kind of
//! InternLM2, Llama and Mistral is implemented: BPE with bytes as a fallback, and no normalization except that of spaces.
//!
//! SentencePiece repeatedly joins the two neighbors that form the piece with the highest score. So every way to split a
//! piece in two pieces is a merge, and merges rank by that score. A user-defined piece is matched first and never
//! joined.
//!
//! Sources: sentencepiece_model.proto and bpe_model.cc of SentencePiece, tokenization_internlm2_fast.py of InternLM2,
//! and tokenization_llama.py of transformers 4, which calls SentencePiece. Transformers 5 gives other ids for this file.

use std::collections::HashMap;

use prost::Message;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use tokenizers::AddedToken;

use crate::Error;
use crate::config::{ClassNames, Config, Sources, is_internlm2};

/// The fields of tokenizer.model that affect ids.
#[derive(Clone, Message)]
struct ModelProto {
    #[prost(message, repeated, tag = "1")]
    pieces: Vec<VocabularyPiece>,
    #[prost(message, required, tag = "2")]
    trainer: TrainerSpec,
    #[prost(message, required, tag = "3")]
    normalizer: NormalizerSpec,
}

/// An entry of the vocabulary. Its index is its id.
#[derive(Clone, Message)]
struct VocabularyPiece {
    #[prost(string, tag = "1")]
    text: String,
    #[prost(float, tag = "2")]
    score: f32,
    #[prost(int32, optional, tag = "3", default = "1")]
    kind: Option<i32>,
}

#[derive(Clone, Message)]
struct TrainerSpec {
    #[prost(int32, tag = "3")]
    model_type: i32,
    #[prost(bool, tag = "24")]
    treat_whitespace_as_suffix: bool,
    #[prost(bool, tag = "35")]
    byte_fallback: bool,
}

#[derive(Clone, Message)]
struct NormalizerSpec {
    #[prost(bytes = "vec", tag = "2")]
    precompiled_charsmap: Vec<u8>,
    #[prost(bool, optional, tag = "3", default = "true")]
    add_dummy_prefix: Option<bool>,
    #[prost(bool, optional, tag = "4", default = "true")]
    remove_extra_whitespaces: Option<bool>,
    #[prost(bool, optional, tag = "5", default = "true")]
    escape_whitespaces: Option<bool>,
}

/// The contents of tokenizer.json.
#[derive(Serialize)]
struct TokenizerJson<'a> {
    version: &'static str,
    added_tokens: Vec<ListedToken>,
    normalizer: Value,
    pre_tokenizer: Value,
    post_processor: Value,
    decoder: Value,
    model: Bpe<'a>,
}

#[derive(Serialize)]
struct ListedToken {
    id: usize,
    #[serde(flatten)]
    token: AddedToken,
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "BPE")]
struct Bpe<'a> {
    byte_fallback: bool,
    ignore_merges: bool,
    #[serde(serialize_with = "serialize_vocabulary")]
    vocab: &'a [VocabularyPiece],
    merges: Vec<(&'a str, &'a str)>,
}

/// The id of each piece, by its text.
type PieceIds<'a> = HashMap<&'a str, usize>;

const MODEL_FILE: &str = "tokenizer.model";

/// The `model_type` of BPE.
const BPE_MODEL_TYPE: i32 = 2;

// the kinds of pieces
const NORMAL: i32 = 1;
const UNKNOWN: i32 = 2;
const CONTROL: i32 = 3;
const USER_DEFINED: i32 = 4;
const BYTE: i32 = 6;

/// Maximum length of a piece. The search for merges takes time in the square of it. SentencePiece trains pieces of at
/// most 512 characters.
const MAX_PIECE_BYTES: usize = 2048;

/// Replaces the tokenizer.model in `sources.tokenizer` by the equivalent tokenizer.json.
///
/// # Errors
/// If a file is invalid, or if the model or its `tokenizer_class` is not implemented.
pub fn convert_sentencepiece(sources: Sources) -> Result<Sources, Error> {
    let config = Config::new(&Sources {
        tokenizer_config: sources.tokenizer_config.clone(),
        special_tokens_map: sources.special_tokens_map.clone(),
        model_config: sources.model_config.clone(),
        ..Sources::default()
    })?;
    Ok(Sources { tokenizer: convert(&sources.tokenizer, &config)?, is_sentencepiece: true, ..sources })
}

fn convert(model: &[u8], config: &Config) -> Result<Vec<u8>, Error> {
    let is_llama = is_llama_class(&config.class_names)?;
    let mut model =
        ModelProto::decode(model).map_err(|error| invalid_model(format!("not a SentencePiece model: {error}")))?;
    model.check_settings()?;

    let added_tokens = config.added_tokens.as_slice();
    for (id, token) in added_tokens {
        model.rename_piece(*id as usize, &token.content)?;
    }
    let ids = model.piece_ids()?;
    model.check_pieces(&ids)?;

    let has_dummy_prefix = model.normalizer.add_dummy_prefix();
    let user_pieces = if has_dummy_prefix { model.split_at_user_pieces() } else { Value::Null };
    // no merge leads to a user-defined piece
    let ignore_merges = !user_pieces.is_null();
    let (normalizer, pre_tokenizer) = if is_llama {
        llama_pipeline(&model.normalizer, config, user_pieces)?
    } else {
        (internlm2_normalizer(&model.normalizer)?, user_pieces)
    };
    let tokenizer = TokenizerJson {
        version: "1.0",
        added_tokens: model.added_tokens(added_tokens),
        normalizer,
        post_processor: post_processor(config, &ids)?,
        decoder: decoder(has_dummy_prefix),
        model: Bpe { byte_fallback: true, ignore_merges, vocab: &model.pieces, merges: model.merges(&ids) },
        pre_tokenizer,
    };
    serde_json::to_vec(&tokenizer).map_err(|error| invalid_model(error.to_string()))
}

// === impl ModelProto ===

impl ModelProto {
    fn check_settings(&self) -> Result<(), Error> {
        if self.pieces.is_empty() {
            return Err(invalid_model("the model has no pieces".to_owned()));
        }

        let Self { trainer, normalizer, .. } = self;
        let unimplemented = [
            (trainer.model_type != BPE_MODEL_TYPE, "a model_type other than BPE, such as unigram,"),
            (!trainer.byte_fallback, "BPE without byte_fallback"),
            (trainer.treat_whitespace_as_suffix, "treat_whitespace_as_suffix"),
            (!normalizer.precompiled_charsmap.is_empty(), "a normalizer other than identity"),
            (!normalizer.escape_whitespaces(), "a normalizer without escape_whitespaces"),
        ];
        match unimplemented.into_iter().find(|(is_used, _)| *is_used) {
            Some((_, setting)) => Err(Error::SentencePiece(setting.to_owned())),
            None => Ok(()),
        }
    }

    /// Gives a piece the text of the added token with its id. The id after the last one adds a piece.
    fn rename_piece(&mut self, id: usize, text: &str) -> Result<(), Error> {
        if id == self.pieces.len() {
            self.pieces.push(VocabularyPiece { kind: Some(CONTROL), ..VocabularyPiece::default() });
        }

        match self.pieces.get_mut(id) {
            None => Err(Error::SentencePiece(format!("a gap in the ids before the added token {id}"))),
            Some(piece) if piece.text != text && [NORMAL, BYTE].contains(&piece.kind()) => {
                Err(Error::SentencePiece(format!("an added token in place of the ordinary piece {id}")))
            }
            Some(piece) => {
                text.clone_into(&mut piece.text);
                Ok(())
            }
        }
    }

    fn piece_ids(&self) -> Result<PieceIds<'_>, Error> {
        let mut ids = PieceIds::with_capacity(self.pieces.len());
        for (id, piece) in self.pieces.iter().enumerate() {
            if !(1..=MAX_PIECE_BYTES).contains(&piece.text.len()) {
                return Err(invalid_model(format!("piece {id} is empty or longer than {MAX_PIECE_BYTES} bytes")));
            }
            if let Some(earlier) = ids.insert(&piece.text, id) {
                return Err(invalid_model(format!("pieces {earlier} and {id} have the same text {:?}", piece.text)));
            }
        }
        Ok(ids)
    }

    /// Refuses pieces that merges cannot express, and models that lack a byte.
    fn check_pieces(&self, ids: &PieceIds<'_>) -> Result<(), Error> {
        let is_piece = |character: char| ids.contains_key(&*character.encode_utf8(&mut [0; 4]));
        for (id, piece) in self.pieces.iter().enumerate() {
            let problem = match piece.kind() {
                NORMAL if !piece.text.chars().all(is_piece) => "a piece with a character that is no piece",
                USER_DEFINED if piece.text.contains(' ') => "a user-defined piece with a space",
                NORMAL | UNKNOWN | CONTROL | USER_DEFINED | BYTE => continue,
                _ => "a piece of the type UNUSED or of an unknown type",
            };
            return Err(Error::SentencePiece(format!("{problem} (id {id})")));
        }

        let mut byte_pieces = (0..=u8::MAX).map(|byte| format!("<0x{byte:02X}>"));
        match byte_pieces.find(|text| !ids.contains_key(text.as_str())) {
            Some(missing) => Err(invalid_model(format!("the piece {missing} is missing"))),
            None => Ok(()),
        }
    }

    /// Returns the merges, those of the highest score first.
    fn merges(&self, ids: &PieceIds<'_>) -> Vec<(&str, &str)> {
        let is_normal = |text: &str| ids.get(text).is_some_and(|id| self.pieces[*id].kind() == NORMAL);
        let mut pieces: Vec<&VocabularyPiece> = self.pieces.iter().filter(|piece| piece.kind() == NORMAL).collect();
        pieces.sort_by(|left, right| right.score.total_cmp(&left.score));

        let splits = pieces.into_iter().flat_map(|piece| {
            let boundaries = piece.text.char_indices().skip(1);
            boundaries.map(|(offset, _)| piece.text.split_at(offset))
        });
        splits.filter(|(left, right)| is_normal(left) && is_normal(right)).collect()
    }

    /// Returns the tokens of tokenizer_config.json, sorted by id, and the other pieces that are matched before BPE.
    fn added_tokens(&self, configured: &[(u32, AddedToken)]) -> Vec<ListedToken> {
        let mut listed = Vec::new();
        for (id, piece) in self.pieces.iter().enumerate() {
            let configured_index = configured.binary_search_by_key(&id, |(id, _)| *id as usize);
            let token = match (configured_index, piece.kind()) {
                (Ok(index), _) => {
                    let (_, token) = &configured[index];
                    token.clone()
                }
                (_, UNKNOWN | CONTROL) => AddedToken::from(piece.text.as_str(), true),
                (_, USER_DEFINED) if !self.normalizer.add_dummy_prefix() => {
                    AddedToken::from(piece.text.as_str(), false)
                }
                _ => continue,
            };
            listed.push(ListedToken { id, token });
        }
        listed
    }

    /// Returns a pre-tokenizer that isolates the user-defined pieces; null if there are none. With a dummy prefix they
    /// cannot be added tokens, because the prefix would be repeated after each of them.
    fn split_at_user_pieces(&self) -> Value {
        let user_defined = self.pieces.iter().filter(|piece| piece.kind() == USER_DEFINED);
        let mut texts: Vec<&str> = user_defined.map(|piece| piece.text.as_str()).collect();
        if texts.is_empty() {
            return Value::Null;
        }

        // the longest piece must match first
        texts.sort_by_key(|text| std::cmp::Reverse(text.len()));
        let escaped = |text: &str| text.chars().map(|c| format!("\\x{{{:X}}}", u32::from(c))).collect::<String>();
        let pattern = texts.into_iter().map(escaped).collect::<Vec<_>>().join("|");
        json!({"type": "Split", "pattern": {"Regex": pattern}, "behavior": "Isolated", "invert": false})
    }
}

/// Returns true for Llama's class, and false for InternLM2's. Refuses all others.
fn is_llama_class(names: &ClassNames) -> Result<bool, Error> {
    match names.tokenizer_class.as_deref().or(names.config_class.as_deref()) {
        Some("LlamaTokenizer" | "LlamaTokenizerFast") => Ok(true),
        Some(class) if is_internlm2(class) => Ok(false),
        Some(class) => Err(Error::SentencePiece(format!("tokenizer_class {class}"))),
        None if matches!(names.model_type.as_deref(), Some("llama" | "mistral")) => Ok(true),
        None => Err(Error::SentencePiece("a model without a tokenizer_class".to_owned())),
    }
}

/// Returns the normalizer of InternLM2's class. The dummy prefix precedes the text and follows each special token.
fn internlm2_normalizer(spec: &NormalizerSpec) -> Result<Value, Error> {
    if spec.remove_extra_whitespaces() {
        return Err(Error::SentencePiece("remove_extra_whitespaces".to_owned()));
    }
    if !spec.add_dummy_prefix() {
        return Ok(escape_spaces());
    }
    Ok(json!({"type": "Sequence", "normalizers": [{"type": "Prepend", "prepend": "▁"}, escape_spaces()]}))
}

/// Returns the normalizer and the pre-tokenizer of Llama's class. The dummy prefix precedes the text. It also follows
/// each added token, unless `legacy` is false.
fn llama_pipeline(spec: &NormalizerSpec, config: &Config, user_pieces: Value) -> Result<(Value, Value), Error> {
    let is_legacy = config.class_settings.legacy != Some(false);
    let normalizer = match (spec.remove_extra_whitespaces(), is_legacy) {
        (false, _) => escape_spaces(),
        (true, true) => {
            let replace =
                |pattern, content| json!({"type": "Replace", "pattern": {"Regex": pattern}, "content": content});
            json!({"type": "Sequence", "normalizers": [replace(r"\A +", ""), replace(" +", "▁"), replace(r"▁+\z", "")]})
        }
        (true, false) => return Err(Error::SentencePiece("remove_extra_whitespaces without legacy".to_owned())),
    };
    if !spec.add_dummy_prefix() || config.class_settings.add_prefix_space == Some(false) {
        return Ok((normalizer, user_pieces));
    }

    // A metaspace skips a text that begins with its replacement, and SentencePiece does not. So the first step prepends
    // a space, of which the normalizer has left none, and the second step escapes it.
    let metaspace = |replacement, scheme| json!({"type": "Metaspace", "replacement": replacement, "prepend_scheme": scheme, "split": false});
    let mut steps =
        vec![metaspace(" ", if is_legacy { "always" } else { "first" }), metaspace("▁", "never"), user_pieces];
    steps.retain(|step| !step.is_null());
    Ok((normalizer, json!({"type": "Sequence", "pretokenizers": steps})))
}

fn escape_spaces() -> Value {
    json!({"type": "Replace", "pattern": {"String": " "}, "content": "▁"})
}

/// Returns the decoder, for judges and for other programs that read the file from a trained checkpoint.
fn decoder(has_dummy_prefix: bool) -> Value {
    json!({"type": "Sequence", "decoders": [
        {"type": "Replace", "pattern": {"String": "▁"}, "content": " "},
        {"type": "ByteFallback"},
        {"type": "Fuse"},
        {"type": "Strip", "content": " ", "start": u8::from(has_dummy_prefix), "stop": 0},
    ]})
}

/// Returns the post-processor for `add_bos_token` and `add_eos_token`, with the defaults of both classes.
fn post_processor(config: &Config, ids: &PieceIds<'_>) -> Result<Value, Error> {
    let bos = config.add_bos_token.unwrap_or(true).then(|| config.special_tokens.get("bos_token").unwrap_or("<s>"));
    let eos = config.add_eos_token.then(|| config.special_tokens.get("eos_token").unwrap_or("</s>"));

    let mut special_tokens = json!({});
    for token in bos.into_iter().chain(eos) {
        let id = ids
            .get(token)
            .ok_or_else(|| invalid_model(format!("the token {token}, which is added to texts, is missing")))?;
        special_tokens[token] = json!({"id": token, "ids": [id], "tokens": [token]});
    }

    let sequence_template = |name: &str, type_id: u32| -> Vec<Value> {
        let special = |token: &str| json!({"SpecialToken": {"id": token, "type_id": type_id}});
        let text = json!({"Sequence": {"id": name, "type_id": type_id}});
        bos.map(special).into_iter().chain([text]).chain(eos.map(special)).collect()
    };
    let pair = [sequence_template("A", 0), sequence_template("B", 1)].concat();
    Ok(
        json!({"type": "TemplateProcessing", "single": sequence_template("A", 0), "pair": pair, "special_tokens": special_tokens}),
    )
}

fn serialize_vocabulary<S: Serializer>(pieces: &[VocabularyPiece], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(pieces.iter().enumerate().map(|(id, piece)| (&piece.text, id)))
}

fn invalid_model(message: String) -> Error {
    Error::File { file: MODEL_FILE, message }
}

#[cfg(test)]
mod tests;
