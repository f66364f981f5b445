//! Encodes conversations for an encoder model, which reads a prompt and a response as a pair of texts.
//!
//! The response is the last message. The prompt is the text of all others, without roles. RewardBench joins them with
//! nothing between; here a space keeps two words apart. A plain text, or that of a chat template, is read as a single text.

use conversation::{Content, Guesses, Input, ItemError, ItemErrorKind, Message, Unread, unread_error};
use serde_json::Value;

use super::forged::MarkedInput;
use super::render::{RenderOptions, check_last_turn};
use super::{Encoder, locate_in_group};
use crate::pair::{PairLayout, TextIds};
use crate::strict::MarkedTokens;
use crate::{Batch, Bos, Encoded, Layout, Options, strict};

/// The texts of conversations that share their prompt.
pub(super) struct Pairs<'a> {
    pub(super) prompt: String,
    pub(super) responses: Vec<&'a str>,
}

/// The state of encoding one input.
struct PairEncoder<'a> {
    encoder: &'a Encoder,
    layout: &'a PairLayout,
    options: &'a Options,
    marked: &'a MarkedInput<'a>,
    tokenized_bytes: usize,
}

// === impl Encoder ===

impl Encoder {
    /// Encodes each conversation of an input in the layout of an encoder model.
    pub(super) fn encode_pairs(
        &self,
        layout: &PairLayout,
        input: &Input,
        options: &Options,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Batch {
        let marked = self.mark_forged_tokens(input, options);
        let mut encoder = PairEncoder { encoder: self, layout, options, marked: &marked, tokenized_bytes: 0 };
        let check_wanted = || if keep_going() { Ok(()) } else { Err(ItemError::from(ItemErrorKind::Cancelled)) };

        let items: Vec<_> = match (&input.content, self.find_pairs(&marked.input)) {
            (Content::TokenIds(ids), _) => vec![encoder.encode_ids(ids)],
            (_, Some(Err(error))) => vec![Err(error); conversation_count(input)],
            (_, Some(Ok(Pairs { responses, .. }))) if self.layout == Layout::Response => {
                let encode = |(index, response)| {
                    check_wanted()?;
                    let first = encoder.tokenize_response(index, response)?;
                    encoder.finish(&TextIds { first: &first, second: None }, Bos::Added)
                };
                responses.into_iter().enumerate().map(encode).collect()
            }
            (_, Some(Ok(Pairs { prompt, responses }))) => {
                encoder.tokenized_bytes += prompt.len();
                let prompt_ids = self.tokenize_content(&self.query_prefix, &prompt, marked.is_strict);
                let encode = |(index, response)| {
                    check_wanted()?;
                    let first = prompt_ids.as_ref().map_err(Clone::clone)?;
                    let second = encoder.tokenize_response(index, response)?;
                    encoder.finish(&TextIds { first, second: Some(&second) }, Bos::Added)
                };
                responses.into_iter().enumerate().map(encode).collect()
            }
            (_, None) => {
                let system_message = options.messages.system_message.unwrap_or_default();
                let render_options = RenderOptions { is_strict: marked.is_strict, system_message };
                let texts = self.render_texts(&marked.input, render_options, keep_going).into_iter().enumerate();
                texts.map(|(index, text)| check_wanted().and_then(|()| encoder.encode_text(index, &text?))).collect()
            }
        };

        let locate = |(index, item): (usize, Result<_, _>)| item.map_err(|error| locate_in_group(error, input, index));
        let items = items.into_iter().enumerate().map(locate).collect();
        Batch { items, tokenized_bytes: encoder.tokenized_bytes, prompt_tokens: 0 }
    }

    /// Writes each pair with the tokens of the layout, for people to read. Returns `None` if the input has no pairs.
    pub(super) fn render_pairs(&self, input: &Input) -> Option<Vec<Result<String, ItemError>>> {
        let tokens = match &self.pair_layout {
            Some(layout) => layout.tokens(self.layout != Layout::Response),
            None => self.decoder_pair.clone()?,
        };
        let spell = |ids: &[u32]| ids.iter().filter_map(|id| self.token(*id)).collect::<String>();
        let start = spell(&tokens.before) + &self.query_prefix;
        let between = spell(&tokens.between);
        let end = spell(&tokens.after);

        Some(match self.find_pairs(input)? {
            Ok(Pairs { prompt, responses }) => {
                responses.iter().map(|response| Ok(format!("{start}{prompt}{between}{response}{end}"))).collect()
            }
            Err(error) => vec![Err(error); conversation_count(input)],
        })
    }

    /// Tokenizes the content of messages after a prefix from the model's files, whose special tokens are intended.
    pub(super) fn tokenize_content(&self, prefix: &str, text: &str, is_strict: bool) -> Result<Vec<u32>, ItemError> {
        let text = match self.control_tokens.search(MarkedTokens::OfTurns) {
            Some(tokens) if is_strict => {
                [prefix, strict::mark(tokens, &Value::from(text)).as_str().unwrap_or_default()].concat()
            }
            _ => [prefix, text].concat(),
        };
        self.tokenize_whole(&text, is_strict)
    }

    /// Tokenizes the response of one conversation, as a text of its own.
    pub(super) fn tokenize_response(
        &self,
        marked: &MarkedInput<'_>,
        index: usize,
        text: &str,
    ) -> Result<Vec<u32>, ItemError> {
        if marked.is_strict {
            return self.tokenize_content("", text, true);
        }
        self.tokenize_whole(text, marked.has_markers[index])
    }

    /// Tokenizes a whole text, because the lengths of both texts decide how they are truncated.
    pub(super) fn tokenize_whole(&self, text: &str, has_markers: bool) -> Result<Vec<u32>, ItemError> {
        let tokenizer = &self.tokenizer;
        if has_markers && strict::is_marked(text) { strict::encode(tokenizer, text) } else { tokenizer.encode(text) }
    }

    /// Returns the texts of an input; `None` if it has no messages, or a chat template renders them.
    pub(super) fn find_pairs<'a>(&self, input: &'a Input) -> Option<Result<Pairs<'a>, ItemError>> {
        let pairs = match &input.content {
            _ if self.template.is_some() => return None,
            Content::Messages(messages) => check_last_turn(messages).and_then(|()| {
                let (prompt, response) = messages.split_at(messages.len() - 1);
                check_only_text(messages)?;
                Pairs::new(prompt, response.iter().map(Message::text).collect())
            }),
            Content::Group { responses, .. } if responses.is_empty() => Err(ItemErrorKind::NoResponses.into()),
            Content::Group { prompt, responses } => check_only_text(prompt)
                .and_then(|()| Pairs::new(prompt, responses.iter().map(String::as_str).collect())),
            _ => return None,
        };

        let variable = input.variables().and_then(|variables| variables.values().keys().next());
        Some(variable.map_or(pairs, |name| Err(unread_error(name))))
    }
}

/// Refuses messages with tool calls, on which the score would not depend.
fn check_only_text(messages: &[Message]) -> Result<(), ItemError> {
    match messages.iter().position(|message| !message.calls().is_empty()) {
        Some(index) => Err(ItemErrorKind::NotForPairs("tool calls").at(format!("messages[{index}].tool_calls"))),
        None => Ok(()),
    }
}

pub(super) fn conversation_count(input: &Input) -> usize {
    match &input.content {
        Content::Group { responses, .. } => responses.len().max(1),
        _ => 1,
    }
}

// === impl Pairs ===

impl<'a> Pairs<'a> {
    fn new(prompt: &[Message], responses: Vec<&'a str>) -> Result<Self, ItemError> {
        if prompt.is_empty() {
            return Err(ItemErrorKind::Empty("the prompt").into());
        }

        let is_in_word = |letter: char| !letter.is_whitespace() && !letter.is_ascii_punctuation();
        let mut joined = String::new();
        for text in prompt.iter().map(Message::text) {
            if joined.ends_with(is_in_word) && text.starts_with(is_in_word) {
                joined.push(' ');
            }
            joined.push_str(text);
        }
        Ok(Self { prompt: joined, responses })
    }
}

// === impl PairEncoder ===

impl PairEncoder<'_> {
    /// Checks the ids of a caller. Only truncation changes them.
    fn encode_ids(&self, ids: &[u32]) -> Result<Encoded, ItemError> {
        self.encoder.check_vocabulary(ids)?;
        match self.layout.split(ids) {
            Some(texts) => self.finish(&texts, Bos::Unchanged),
            None => self.encoder.finish_token_ids(ids, self.options),
        }
    }

    /// Encodes a single text. It gets the tokens at its start and its end unless it has them.
    fn encode_text(&mut self, index: usize, text: &str) -> Result<Encoded, ItemError> {
        self.tokenized_bytes += text.len();
        let ids = self.encoder.tokenize_whole(text, self.marked.has_markers[index])?;
        let after_start = ids.strip_prefix(&[self.layout.start]);
        let first = after_start.unwrap_or(&ids);
        let first = first.strip_suffix(&[self.layout.separator]).unwrap_or(first);
        let first = first.strip_suffix(self.layout.eos.as_slice()).unwrap_or(first);
        self.finish(&TextIds { first, second: None }, if after_start.is_some() { Bos::Kept } else { Bos::Added })
    }

    fn tokenize_response(&mut self, index: usize, text: &str) -> Result<Vec<u32>, ItemError> {
        self.tokenized_bytes += text.len();
        self.encoder.tokenize_response(self.marked, index, text)
    }

    fn finish(&self, texts: &TextIds<'_>, bos: Bos) -> Result<Encoded, ItemError> {
        let eos = if bos == Bos::Unchanged { None } else { self.layout.eos };
        let (ids, truncated_from) = self.layout.join(texts, eos, self.options)?;
        self.encoder.check_vocabulary(&ids)?;
        Ok(Encoded { ids, bos, truncated_from, unread: Unread::default(), guesses: Guesses::default() })
    }
}
