//! Encodes an [`Input`] as token ids: render, tokenize (a shared prompt once), apply the BOS rule, enforce the limit.
//! Each conversation has its own result, so one that fails does not affect the others.

use std::borrow::Cow;
use std::sync::Arc;

use aho_corasick::AhoCorasick;
use serde_json::Value;

use crate::cache::Cache;
use crate::config::{Sources, TemplateSource};
use crate::ending::FinalToken;
use crate::files::ModelFiles;
use crate::input::{Input, Message, Role};
use crate::normalization::Normalization;
use crate::pooling::Pooling;
use crate::steps::Steps;
use crate::template::{self, ChatTemplate};
use crate::tokenizer::class::TokenizerClass;
use crate::tokenizer::{BosRule, EncodeLimits, EndRule, LONGEST_PART, Tokenizer};
use crate::{Error, ItemError, ItemErrorKind, polar, strict};

/// Options of one call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Options {
    /// Maximum number of tokens of a conversation, including the BOS token.
    pub max_length: Option<usize>,
    /// The side to truncate if a conversation is longer.
    pub truncate: Truncate,
    /// Encode the text of special tokens inside the messages of [`Input::Messages`] and [`Input::Group`] as plain text.
    ///
    /// Off, as by default in Hugging Face: `<end_of_turn>` in a user's text becomes the token that ends a turn.
    ///
    /// On: every control token's text inside a string of a message is encoded as text. It is encoded separately,
    /// without the added tokens, and the text on both sides as usual. Control tokens are the special tokens, and the
    /// other added tokens that the template's source contains (`<think>`). The characters U+F0000 and U+F0001 are
    /// removed from messages. This is `sanitize_control_tokens` of transformers and gives the same ids.
    ///
    /// - [`Input::Text`] is not affected: its special tokens are intended.
    /// - A template that changes letters (`| lower`) or joins pieces of content can still produce a token's text that
    ///   was not there before.
    /// - A model whose tokenizer_config.json has `sanitize_control_tokens: true` always uses this mode.
    pub strict_special_tokens: bool,
}

/// The side of a conversation that is truncated if it is too long.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Truncate {
    /// None: a conversation that is too long is an error.
    #[default]
    None,
    /// Removes the oldest tokens but keeps the BOS token.
    Left,
    /// Removes the newest tokens.
    Right,
}

/// The token ids of one conversation, and the changes that were made to them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encoded {
    /// The ids that the model reads.
    pub ids: Vec<u32>,
    /// The effect of the BOS rule.
    pub bos: Bos,
    /// Number of tokens before truncation, if the ids were truncated. A lower bound for long texts, which are not read
    /// in full.
    pub truncated_from: Option<usize>,
}

/// The effect of the BOS rule on one conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bos {
    /// The ids already started with exactly one BOS token.
    Kept,
    /// The ids had no BOS token, and one was added.
    Added,
    /// The ids started with several BOS tokens, and all but one were removed.
    Deduplicated {
        /// Number of tokens that were removed.
        removed: usize,
    },
    /// The model has no BOS rule.
    NotUsed,
    /// The input was token ids, which are not changed.
    AsGiven,
}

/// The result for one input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// One result for each conversation, in order. A group without responses has a single item, the error.
    pub items: Vec<Result<Encoded, ItemError>>,
    /// Bytes of text that went through the tokenizer. The shared start of a group counts once if it ends with an added
    /// token. The part of the prompt after that token is tokenized again with each response.
    pub tokenized_bytes: usize,
    /// Number of tokens at the start of the first conversation that come from its prompt, after the BOS rule; 0 if
    /// unknown.
    pub prompt: usize,
}

/// The ids of texts before the BOS rule, the number of bytes that were tokenized, and the number of ids in the shared
/// head.
struct Tokenized {
    ids: Vec<Result<Vec<u32>, ItemError>>,
    bytes: usize,
    head: usize,
}

/// Bytes of memory that the tokenizer needs for each byte of text that it encodes in one call. The worst case is a text
/// that the tokenizer treats as a single word.
const MEMORY_PER_BYTE: usize = 200;
/// Texts longer than this, in bytes, are tokenized only as far as necessary, or refused by their length alone.
const LONG_TEXT: usize = 64 << 10;
/// Minimum length in bytes of a prompt that is cached.
const SHORTEST_PROMPT: usize = 128;

/// Converts conversations to token ids for one model. Threads can share it by reference. A clone shares the
/// vocabulary and the cache.
#[derive(Clone)]
pub struct Encoder {
    tokenizer: Arc<Tokenizer>,
    class: TokenizerClass,
    template: Option<Arc<ChatTemplate>>,
    source: Option<TemplateSource>,
    control: Option<AhoCorasick>,
    /// True if the model's files ask for strict special tokens.
    is_strict: bool,
    final_token: Option<FinalToken>,
    pooling: Pooling,
    /// The tokens that start a response, if the reward head also reads the prompt; otherwise empty.
    response_start: Vec<u32>,
    /// True if the template is that of POLAR.
    is_polar: bool,
    normalization: Option<Normalization>,
    vocab_size: Option<u32>,
    cache: Option<Arc<Cache>>,
    warnings: Vec<String>,
}

// === impl Bos ===

impl Bos {
    /// Returns the number of tokens of a head after the rule was applied.
    fn applied_to(self, head: usize) -> usize {
        match self {
            Self::Added => head + 1,
            Self::Deduplicated { removed } => head.saturating_sub(removed),
            Self::Kept | Self::NotUsed | Self::AsGiven => head,
        }
    }
}

// === impl Encoder ===

impl Encoder {
    /// Creates an encoder from the contents of a model's files.
    pub fn new(sources: &Sources) -> Result<Self, Error> {
        let ModelFiles { config, file, class, template, .. } = ModelFiles::read(sources)?;
        let replaced = class.replaces(&file, config.settings);
        let tokenizer = Tokenizer::new(file, class, &config)?;

        let literals = template.as_ref().map(ChatTemplate::literals).unwrap_or_default();
        let control = strict::control_tokens(&tokenizer, config.control.as_deref(), literals);
        let final_token = FinalToken::of(&config, &tokenizer)?;
        let pooling = Pooling::of(&config, &tokenizer)?;
        let is_polar = polar::is_used(&config);
        let is_strict = config.sanitize_control_tokens;
        let mut warnings = config.warnings;
        if let (Some(failure), Some((_, file))) = (template.as_ref().and_then(ChatTemplate::failure), &config.template)
        {
            warnings.push(format!("{file}: {failure}; messages may be refused, but text and token ids still work"));
        }
        if replaced && config.model.is_older {
            warnings.push(class.warning());
        }
        let source = config.template.map(|(_, source)| source);
        Ok(Self {
            tokenizer: tokenizer.into(),
            class,
            template: template.map(Arc::new),
            source,
            control,
            is_strict,
            final_token,
            pooling,
            response_start: sources.response_start.clone(),
            is_polar,
            normalization: config.model.normalization,
            vocab_size: sources.vocab_size,
            cache: None,
            warnings,
        })
    }

    /// Adds a cache of this many bytes for the ids of prompts; 0 disables it. The cache does not change any ids.
    #[must_use]
    pub fn with_cache(self, bytes: usize) -> Self {
        Self { cache: (bytes > 0).then(|| Cache::new(bytes).into()), ..self }
    }

    /// Returns the number of cache hits and of cache misses.
    pub fn cache_hits_and_misses(&self) -> (u64, u64) {
        self.cache.as_deref().map_or((0, 0), Cache::hits_and_misses)
    }

    /// Returns the name of the transformers class that reads the tokenizer's files.
    pub fn tokenizer_class(&self) -> String {
        self.class.to_string()
    }

    /// Returns the rule for the token at the start of a text.
    pub fn bos_rule(&self) -> &BosRule {
        self.tokenizer.bos()
    }

    /// Returns the rule for the tokens at the end of a plain text.
    pub fn end_rule(&self) -> &EndRule {
        self.tokenizer.end_rule()
    }

    /// Returns the token with which the model's trainer ends every conversation, if it does.
    pub fn final_token(&self) -> Option<&FinalToken> {
        self.final_token.as_ref()
    }

    /// Returns the rule for the token at which a score is read.
    pub fn pooling(&self) -> &Pooling {
        &self.pooling
    }

    /// Returns the positions that `steps` selects in a conversation. A head that also reads the prompt has no scores
    /// before the first response: those after a token are left out.
    ///
    /// # Errors
    /// If a given position has no score.
    pub fn positions(&self, steps: &Steps, ids: &[u32]) -> Result<Arc<[u32]>, ItemError> {
        let positions = steps.of(ids)?;
        if positions.is_empty() || self.response_start.is_empty() {
            return Ok(positions);
        }
        let length = self.response_start.len();
        let first = ids.windows(length).position(|ids| ids == self.response_start).unwrap_or(ids.len()) + length;
        let has_score = |position: &u32| *position as usize >= first;
        match steps {
            Steps::At(_) if !positions.iter().all(has_score) => Err(ItemErrorKind::NoResponse.at("step_positions")),
            _ => Ok(positions.iter().copied().filter(has_score).collect()),
        }
    }

    /// Returns the normalization of the model's scores, if config.json has one.
    pub fn normalization(&self) -> Option<Normalization> {
        self.normalization
    }

    /// Returns warnings for the operator: unknown fields, a template that always fails.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the origin of the chat template; `None` if the model has none.
    pub fn template_source(&self) -> Option<&TemplateSource> {
        self.source.as_ref()
    }

    /// Returns the id of the token with this text.
    pub fn token_id(&self, token: &str) -> Option<u32> {
        self.tokenizer.id(token)
    }

    /// Returns the token with this id, as the vocabulary spells it.
    pub fn token(&self, id: u32) -> Option<String> {
        self.tokenizer.token(id)
    }

    /// Returns the longest start of a text that has at most `most` tokens.
    ///
    /// # Errors
    /// If the text cannot be tokenized.
    pub fn cut<'t>(&self, text: &'t str, most: usize) -> Result<&'t str, ItemError> {
        self.tokenizer.cut(text, most)
    }

    /// Renders each conversation to text, as Hugging Face does. The result is empty for token ids.
    pub fn render(&self, input: &Input) -> Vec<Result<String, ItemError>> {
        self.render_while(input, &|| true)
    }

    /// Like [`render`](Self::render), but stops once `keep_going` returns false; the remaining items are
    /// [`ItemErrorKind::Cancelled`].
    pub fn render_while(
        &self,
        input: &Input,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Vec<Result<String, ItemError>> {
        let texts = self.texts(input, false, keep_going).into_iter();
        texts.map(|text| text.map(|text| self.ended(text).into_owned())).collect()
    }

    /// Returns the memory in bytes that the tokenizer needs, besides texts and ids, if the longest text has `longest`
    /// bytes.
    pub fn working_memory(&self, longest: usize) -> usize {
        let part = if self.tokenizer.can_split_texts() { longest.min(LONGEST_PART) } else { longest };
        part.saturating_mul(MEMORY_PER_BYTE)
    }

    /// Encodes each conversation as token ids.
    pub fn encode(&self, input: &Input, options: &Options) -> Batch {
        self.encode_while(input, options, &|| true)
    }

    /// Like [`encode`](Self::encode), but stops once `keep_going` returns false; the remaining items are
    /// [`ItemErrorKind::Cancelled`].
    pub fn encode_while(&self, input: &Input, options: &Options, keep_going: &(dyn Fn() -> bool + Sync)) -> Batch {
        match self.encode_for_polar(input, options, keep_going) {
            Some(batch) => batch,
            None => self.encode_whole(input, options, keep_going),
        }
    }

    /// Encodes the conversations of an input for POLAR, if its client would change one of them.
    fn encode_for_polar(
        &self,
        input: &Input,
        options: &Options,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Option<Batch> {
        let conversations = match input {
            _ if !self.is_polar => return None,
            Input::Messages(messages) => vec![messages.clone()],
            Input::Group { prompt, responses } => {
                let answer = |text: &String| Message::new(Role::Assistant, text.as_str());
                responses.iter().map(|text| [&prompt[..], &[answer(text)]].concat()).collect()
            }
            Input::Text(_) | Input::TokenIds(_) => return None,
        };
        let most = options.max_length.unwrap_or(usize::MAX);
        let shortened = |messages: &Vec<Message>| polar::prepared(&self.tokenizer, messages, most);
        let shortened: Vec<_> = conversations.iter().map(shortened).collect();
        if shortened.iter().all(|it| matches!(it, Ok(None))) {
            return None;
        }
        let mut batch = Batch { items: Vec::new(), tokenized_bytes: 0, prompt: 0 };
        let mut encode = |whole: Vec<Message>, shortened: Result<Option<_>, ItemError>| {
            let (messages, removed) = shortened?.unwrap_or((whole, 0));
            let one = self.encode_whole(&Input::Messages(messages), options, keep_going);
            batch.tokenized_bytes += one.tokenized_bytes;
            let encoded =
                one.items.into_iter().next().unwrap_or_else(|| Err(ItemErrorKind::EmptyConversation.into()))?;
            let before = removed + encoded.truncated_from.unwrap_or(encoded.ids.len());
            let truncated_from = Some(before).filter(|_| removed > 0).or(encoded.truncated_from);
            Ok(Encoded { truncated_from, ..encoded })
        };
        let items = conversations.into_iter().zip(shortened).map(|(whole, shortened)| encode(whole, shortened));
        let items: Vec<_> = items.enumerate().map(|(number, item)| in_group(input, number, item)).collect();
        Some(Batch { items, ..batch })
    }

    fn encode_whole(&self, input: &Input, options: &Options, keep_going: &(dyn Fn() -> bool + Sync)) -> Batch {
        if let Input::TokenIds(ids) = input {
            let item = match ids.is_empty() {
                true => Err(ItemErrorKind::NoTokenIds.at("token_ids")),
                false => self.finish(ids.clone(), &[], Bos::AsGiven, options),
            };
            return Batch { items: vec![item], tokenized_bytes: 0, prompt: 0 };
        }
        let is_text = matches!(input, Input::Text(_));
        let strict = (options.strict_special_tokens || self.is_strict) && !is_text;
        let end = if is_text { &self.end_rule().ids[..] } else { &[] };
        let texts = match input {
            Input::Text(text) if !text.is_empty() => vec![Ok(self.tokenizer.strip_end_tokens(text).into())],
            _ => self.texts(input, strict, keep_going),
        };
        let texts = texts.into_iter().map(|text| text.map(|text| self.ended(text))).collect();
        let Tokenized { ids, bytes, head } = self.tokenize(texts, options, strict, keep_going);

        let final_id = self.final_token.as_ref().map(|token| token.id);
        let finish = |ids| {
            let (mut ids, bos) = self.apply_bos(ids);
            // the final token is appended again, so that truncation keeps it
            ids.pop_if(|last| Some(*last) == final_id);
            self.finish(ids, &[end, final_id.as_slice()].concat(), bos, options)
        };
        let items = ids.into_iter().map(|ids| ids.and_then(finish)).enumerate();
        let items: Vec<_> = items.map(|(number, item)| in_group(input, number, item)).collect();
        let prompt = match items.first() {
            Some(Ok(Encoded { bos, truncated_from: None, .. })) if head > 0 => bos.applied_to(head),
            _ => 0,
        };
        Batch { items, tokenized_bytes: bytes, prompt }
    }

    /// Returns a rendered text as the model's trainer ends it.
    fn ended<'t>(&self, text: Cow<'t, str>) -> Cow<'t, str> {
        match &self.final_token {
            Some(token) => token.end(text),
            None => text,
        }
    }

    fn texts<'a>(
        &self,
        input: &'a Input,
        strict: bool,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Vec<Result<Cow<'a, str>, ItemError>> {
        match input {
            Input::TokenIds(_) => Vec::new(),
            Input::Text(text) if text.is_empty() => vec![Err(ItemErrorKind::Empty("text").into())],
            Input::Text(text) => vec![Ok(Cow::Borrowed(text))],
            Input::Messages(messages) => vec![self.render_messages(messages, strict)],
            Input::Group { responses, .. } if responses.is_empty() => vec![Err(ItemErrorKind::NoResponses.into())],
            Input::Group { prompt, responses } if prompt.is_empty() => {
                responses.iter().map(|_| Err(ItemErrorKind::EmptyConversation.into())).collect()
            }
            Input::Group { prompt, responses } => {
                let mut turns: Vec<Value> = prompt.iter().map(|message| self.value(message, strict)).collect();
                let texts = responses.iter().map(|response| {
                    if !keep_going() {
                        return Err(ItemErrorKind::Cancelled.into());
                    }
                    turns.push(self.value(&Message::new(Role::Assistant, response.as_str()), strict));
                    let text = self.render_turns(&turns);
                    turns.pop();
                    text
                });
                texts.collect()
            }
        }
    }

    fn render_messages<'a>(&self, messages: &[Message], strict: bool) -> Result<Cow<'a, str>, ItemError> {
        match messages.last().map(Message::role) {
            None => return Err(ItemErrorKind::EmptyConversation.into()),
            Some(Role::Assistant) => {}
            Some(role) => return Err(ItemErrorKind::LastTurn(role).into()),
        }
        let turns: Vec<Value> = messages.iter().map(|message| self.value(message, strict)).collect();
        self.render_turns(&turns)
    }

    fn render_turns<'a>(&self, turns: &[Value]) -> Result<Cow<'a, str>, ItemError> {
        let text = self.template.as_ref().ok_or(ItemErrorKind::NoTemplate)?.render(turns)?;
        if text.is_empty() {
            Err(ItemErrorKind::Empty("the rendered conversation").into())
        } else {
            Ok(Cow::Owned(text))
        }
    }

    fn value(&self, message: &Message, strict: bool) -> Value {
        let mut fields = message.fields().clone();
        let reads_parts = self.template.as_ref().is_some_and(|template| template.reads_parts(message.role()));
        if let (true, Some(parts)) = (reads_parts, message.parts()) {
            fields.insert("content".to_owned(), Value::Array(parts.to_vec()));
        }
        if let (true, Some(control)) = (strict, &self.control) {
            fields.values_mut().for_each(|value| *value = strict::mark(control, value));
        }
        template::message_value(fields)
    }

    /// Tokenizes rendered texts. Only texts that were rendered in strict mode can contain markers; in other texts the
    /// same characters are the client's own.
    fn tokenize(
        &self,
        mut texts: Vec<Result<Cow<'_, str>, ItemError>>,
        options: &Options,
        strict: bool,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Tokenized {
        let is_marked = |text: &str| strict && strict::is_marked(text);
        let bound = EncodeLimits { most: options.max_length.unwrap_or(usize::MAX), keep_going };
        for text in &mut texts {
            if let Ok(it) = &text
                && !is_marked(it)
                && let Some(fault) = self.too_long(it, options)
            {
                *text = Err(fault.into());
            }
        }
        let good: Vec<&str> = texts.iter().flatten().map(AsRef::as_ref).collect();
        let head = if good.iter().any(|text| is_marked(text)) { "" } else { self.head(&good) };
        // a head that is longer than the limit is not a prompt, and is not cached
        let encode_head = || match self.tokenizer.beginning(head, &bound)? {
            (ids, true) => Ok(ids),
            (ids, false) => Err(ItemErrorKind::TooLong { tokens: ids.len(), limit: bound.most }.into()),
        };
        let (head_ids, mut bytes) = match &self.cache {
            Some(cache) if head.len() >= SHORTEST_PROMPT => cache.get_or(head, encode_head),
            _ => (encode_head().map(Arc::from), head.len()),
        };
        let mut tokenize = |text: &str| {
            // short texts finish before the next check, so check before each
            if !keep_going() {
                return Err(ItemErrorKind::Cancelled.into());
            }
            bytes += text.len() - head.len();
            if is_marked(text) {
                return strict::encode(&self.tokenizer, text);
            }
            match (&head_ids, options.truncate) {
                (_, Truncate::Left) if text.len() > LONG_TEXT => Ok(self.tokenizer.end(text, &bound)?.0),
                (Ok(head_ids), _) => {
                    let counted = head_ids.len() - self.tokenizer.bos_run(head_ids);
                    let bound = EncodeLimits { most: bound.most.saturating_sub(counted), keep_going };
                    Ok([&**head_ids, &self.tokenizer.beginning(&text[head.len()..], &bound)?.0].concat())
                }
                (Err(ItemError { fault: ItemErrorKind::TooLong { .. }, .. }), Truncate::Left | Truncate::Right) => {
                    Ok(self.tokenizer.beginning(text, &bound)?.0)
                }
                (Err(error), _) => Err(error.clone()),
            }
        };
        let ids =
            texts.iter().map(|text| text.as_ref().map_err(Clone::clone).and_then(|text| tokenize(text))).collect();
        Tokenized { ids, bytes, head: head_ids.as_ref().map_or(0, |ids| ids.len()) }
    }

    /// Returns the error for a text that has more tokens than the limit even if all of them are the longest token.
    fn too_long(&self, text: &str, options: &Options) -> Option<ItemErrorKind> {
        // a short text is cheap to tokenize and gets an exact count
        let is_refused = options.truncate == Truncate::None && text.len() > LONG_TEXT;
        let limit = options.max_length.filter(|_| is_refused)?;
        let longest = self.tokenizer.longest()?;
        // the BOS rule reduces any number of these to one
        let counted = match self.bos_rule() {
            BosRule::One { token, .. } if !token.is_empty() => text.trim_start_matches(token.as_str()),
            _ => text,
        };
        let tokens = counted.len().div_ceil(longest);
        (tokens > limit).then_some(ItemErrorKind::TooLong { tokens, limit })
    }

    /// Returns the part that is tokenized separately: the shared start of several texts, or the prompt of a single text
    /// if it can be cached.
    fn head<'a>(&self, texts: &[&'a str]) -> &'a str {
        match texts {
            [only] if self.cache.is_some() => {
                let head = &only[..self.tokenizer.prompt_head(only)];
                if head.len() >= SHORTEST_PROMPT { head } else { "" }
            }
            [first, _, ..] => &first[..self.tokenizer.shared_head(texts)],
            _ => "",
        }
    }

    fn apply_bos(&self, mut ids: Vec<u32>) -> (Vec<u32>, Bos) {
        let BosRule::One { id: bos, .. } = self.bos_rule() else { return (ids, Bos::NotUsed) };
        let removed = match ids.iter().take_while(|id| *id == bos).count() {
            0 => {
                ids.insert(0, *bos);
                return (ids, Bos::Added);
            }
            1 => return (ids, Bos::Kept),
            count => count - 1,
        };
        ids.drain(..removed);
        (ids, Bos::Deduplicated { removed })
    }

    /// Appends `end` to the ids, then checks them against the vocabulary, the limit and the positions to read.
    fn finish(&self, ids: Vec<u32>, end: &[u32], bos: Bos, options: &Options) -> Result<Encoded, ItemError> {
        let encoded = self.limited(ids, end, bos, options)?;
        match &self.pooling {
            Pooling::LastStep(id, token) if !encoded.ids.contains(id) => {
                Err(ItemErrorKind::NoStep(token.clone()).into())
            }
            _ => Ok(encoded),
        }
    }

    /// Appends `end` to the ids, then checks them against the vocabulary and the limit.
    fn limited(&self, mut ids: Vec<u32>, end: &[u32], bos: Bos, options: &Options) -> Result<Encoded, ItemError> {
        ids.extend(end);
        if ids.is_empty() {
            return Err(ItemErrorKind::Empty("the tokenized conversation").into());
        }
        if let Some(vocab_size) = self.vocab_size
            && let Some(index) = ids.iter().position(|id| *id >= vocab_size)
        {
            return Err(ItemErrorKind::TokenId { id: ids[index], vocab_size }.at(format!("token_ids[{index}]")));
        }
        let tokens = ids.len();
        let Some(limit) = options.max_length.filter(|limit| *limit < tokens) else {
            return self.with_response(Encoded { ids, bos, truncated_from: None });
        };
        let leads = matches!(self.bos_rule(), BosRule::One { id, .. } if ids.first() == Some(id));
        let kept = usize::from(leads);
        if options.truncate == Truncate::None || limit <= kept + end.len() {
            return Err(ItemErrorKind::TooLong { tokens, limit }.into());
        }
        match options.truncate {
            Truncate::Left => drop(ids.drain(kept..tokens - (limit - kept))),
            Truncate::Right | Truncate::None => drop(ids.drain(limit - end.len()..tokens - end.len())),
        }
        self.with_response(Encoded { ids, bos, truncated_from: Some(tokens) })
    }

    /// Refuses a conversation without a response, if the reward head reads the prompt before it.
    fn with_response(&self, encoded: Encoded) -> Result<Encoded, ItemError> {
        let start = &self.response_start;
        match start.is_empty() || encoded.ids.windows(start.len()).any(|ids| ids == start) {
            true => Ok(encoded),
            false => Err(ItemErrorKind::NoResponse.into()),
        }
    }
}

/// Adds the number of a response to the error of its conversation, if the input is a group.
fn in_group(input: &Input, number: usize, item: Result<Encoded, ItemError>) -> Result<Encoded, ItemError> {
    match input {
        Input::Group { responses, .. } if !responses.is_empty() => {
            item.map_err(|error| error.fault.at(format!("responses[{number}]")))
        }
        _ => item,
    }
}

#[cfg(test)]
mod tests;
