//! Turns conversations into token ids exactly as Hugging Face does: chat template, tokenizer, BOS rule, truncation. The
//! crate does no I/O. All input comes in as values ([`Sources`]), and an [`Encoder`] is immutable, so threads can share
//! one.
//!
//! ```text
//! Input --render--> text --tokenize--> ids --BOS rule--> ids --limit--> Encoded
//! ```
//!
//! # Rules
//! - **Tokenizer.** The crate reproduces the tokenizer that transformers 5.27 builds from the files. Some of its
//!   tokenizer classes build the normalizer and pre-tokenizer themselves and ignore those of tokenizer.json. Every
//!   field of tokenizer_config.json is used, checked, listed as having no effect, or reported in a warning.
//! - **Template.** `chat_template.jinja` takes precedence over `tokenizer_config.json`. Of several named templates,
//!   `default` is used. It runs as in `apply_chat_template(..., add_generation_prompt=False)` of transformers 5, with
//!   one difference: `strftime_now` returns a fixed date ([`Sources::date`]), so that scores do not change from day to
//!   day.
//! - **Variables.** [`conversation::TemplateVariables`] reach the template, and `tools` select the one named `tool_use` if there is
//!   one. A variable that the template does not read is an error, where transformers ignores it.
//! - **Rollouts of a named policy** are fitted to a template that refuses or leaves out their tools or their order of
//!   roles. [`Encoded::guesses`] names that.
//! - **Rollouts in the model's own template** keep their tokens, and get the template's ending ([`OwnTemplate`]).
//! - **Unread parts.** [`Encoded::unread`] names the texts that the template leaves out. A conversation that loses its
//!   prompt or its response is an error.
//! - **Special tokens.** Rendered messages are tokenized without the tokens of the post-processor, as in
//!   `apply_chat_template`; only the BOS rule adds a token. A rendered text ends with exactly one copy of the tokens
//!   that the post-processor appends ([`EndRule`]), even if the text already ends with them or is truncated.
//! - **BOS.** If the tokenizer prepends a token to every text ([`BosRule`]), the ids start with exactly one of it,
//!   whether the template or the text contains none, one or several. Otherwise the ids are those of the text. The
//!   post-processor of tokenizer.json takes precedence over `add_bos_token: false`, as in transformers 5, which ignores
//!   that flag if there is a tokenizer.json. `add_bos_token: true` adds the rule if the post-processor has none. Token
//!   ids from the caller are never changed.
//! - **Special tokens inside content** (`<end_of_turn>` in a user's text) become the special token, as in Hugging Face.
//!   In the policy's turns, BOS, EOS and the tokens around turns stay text, and [`Encoded::guesses`] names the others.
//!   The option `strict_special_tokens` encodes all of them as plain text, in every message.
//!   `sanitize_control_tokens` in tokenizer_config.json does so for every call, and also for tags such as `<think>`.
//! - **The trainer's rule** ([`Sources::rule`]) may switch the BOS rule on or off, and end conversations with a token
//!   ([`FinalToken`]). It selects the token at which the score is read ([`Pooling`]). [`Steps`] selects other
//!   positions.
//! - **Encoder models** such as BERT need no template. They read the prompt and the response as a pair of texts, with the
//!   tokens and the truncation of their tokenizer. Other [`Layout`]s have a single text.
//! - **Cross-encoders** of sentence-transformers get the tokens of `CrossEncoder.predict` ([`CrossEncoderSources`]).
//! - **Questions** of a judge end where the model begins its answer, and have their own [`QuestionEncoder`].
//! - **Groups.** The tokens of a shared prompt are computed once and joined to each response if this provably gives the
//!   same ids, which is the case after an added token; see [`Batch::tokenized_bytes`]. An encoder [with a
//!   cache](Encoder::with_cache) does the same for conversations that share a prompt and arrive one by one.

mod activation;
mod cache;
mod config;
mod encoded;
mod encoder;
mod ending;
mod error;
mod feature;
mod files;
mod fit;
#[cfg(test)]
mod fuzz;
mod layout;
mod normalization;
mod options;
mod own_template;
mod padding;
mod pair;
mod polar;
mod pooling;
mod properties;
mod sentencepiece;
mod steps;
mod strict;
mod system;
mod template;
mod token_rules;
mod tokenizer;

pub use activation::SavedActivation;
pub use config::{ChatFiles, CrossEncoderSources, Sources, TemplateSource, chat_template, saved_max_length};
pub use encoded::{Batch, Bos, Encoded};
pub use encoder::{Encoder, QuestionEncoder, QuestionText};
pub use ending::FinalToken;
pub use error::Error;
pub use jinja::Date;
pub use layout::{EncoderInput, Layout};
pub use normalization::Normalization;
pub use options::Options;
pub use own_template::OwnTemplate;
pub use padding::Padding;
pub use pair::type_separator;
pub use pooling::Pooling;
pub use properties::encoding_properties;
pub use sentencepiece::convert_sentencepiece;
pub use steps::Steps;
pub use strict::remove_markers;
pub use token_rules::{Baseline, LastToken, TokenRules};
pub use tokenizer::tokenizer_from_vocabulary;
pub use tokenizer::{BosReason, BosRule, EndRule};
