//! Encodes an [`Input`] as token ids, in three stages: [`render`], [`tokenize`] and [`finish`]. Each conversation has
//! its own result, so one that fails does not affect the others.

mod finish;
mod fitted;
mod forged;
mod guesses;
mod pairs;
mod question;
mod render;
mod reranker;
mod shown;
mod spell;
mod tokenize;
mod truncated;
mod unread;

use std::borrow::Cow;
use std::sync::Arc;

use architecture::Ending;
use conversation::{
    Content, Input, ItemError, ItemErrorKind, Message, Reasoning, SystemMessage, TextKind, Truncate, drop_reasoning,
    template_marker,
};

use self::fitted::LackingFeatures;
use self::forged::MarkedInput;
pub use self::question::{QuestionEncoder, QuestionText};
use self::render::RenderOptions;
use self::unread::{TemplateGaps, UnreadCheck};
use crate::cache::PromptCache;
use crate::files::ModelFiles;
use crate::layout::without_prompt;
use crate::pair::{PairLayout, PairTokens};
use crate::strict::ControlTokens;
use crate::template::ChatTemplate;
use crate::tokenizer::{EncodeLimits, Tokenizer, TokenizerClass};
use crate::{
    Batch, BosRule, Encoded, EndRule, Error, FinalToken, Layout, Normalization, Options, OwnTemplate, Pooling,
    SavedActivation, Sources, Steps, TemplateSource, polar,
};

/// Bytes of memory that the tokenizer needs for each byte of text that it encodes in one call. The worst case is a text
/// that the tokenizer treats as a single word.
const MEMORY_PER_TEXT_BYTE: usize = 200;

const SINGLE_TEXT_WARNING: &str = "the encoder model has a chat template, so it reads each conversation as a single text \
                                   between its first and its last token, and not as a pair of texts";

const CHAT_ROLES_WARNING: &str = "the chat template gets the roles user and assistant, and no default prompt, so scores \
                                  differ from those of sentence-transformers: for these, pass --chat-template with the \
                                  roles query and document";

/// Converts conversations to token ids for one model. Threads can share it by reference. A clone shares the
/// vocabulary and the cache.
#[derive(Clone)]
pub struct Encoder {
    tokenizer: Arc<Tokenizer>,
    class: TokenizerClass,
    cache: Option<Arc<PromptCache>>,

    template: Option<Arc<ChatTemplate>>,
    template_source: Option<TemplateSource>,
    own_template: Option<OwnTemplate>,
    tool_template: Option<Arc<ToolTemplate>>,
    gaps: TemplateGaps,
    /// A rendered conversation. It has the markers that the template puts together from parts, such as a role's.
    sample_text: String,
    lacking: LackingFeatures,
    /// True if the template is that of POLAR.
    is_polar: bool,

    /// Finds the tokens that strict mode encodes as plain text.
    control_tokens: ControlTokens,
    /// True if the model's files ask for strict special tokens.
    is_always_strict: bool,

    layout: Layout,
    /// True if the model's trainer has read plain strings without the chat template, and messages with it.
    may_need_plain_text: bool,
    /// The tokens around the texts of an encoder model.
    pair_layout: Option<PairLayout>,
    /// The tokens around a pair, for a cross-encoder that is a decoder without a chat template.
    decoder_pair: Option<PairTokens>,
    /// The text before the first text of each pair.
    query_prefix: String,
    final_token: Option<FinalToken>,
    pooling: Pooling,
    /// The tokens that start a response, if the reward head also reads the prompt; otherwise empty.
    response_start: Vec<u32>,
    compares_responses: bool,
    normalization: Option<Normalization>,
    saved_activation: Option<SavedActivation>,
    vocab_size: Option<u32>,

    warnings: Vec<String>,
    pipeline_warning: Option<String>,
}

/// The template named `tool_use`, which renders the conversations that have tools.
struct ToolTemplate {
    /// An error does not keep the model from scoring other conversations.
    template: Result<ChatTemplate, ItemErrorKind>,
    control_tokens: ControlTokens,
}

// === impl Encoder ===

impl Encoder {
    /// Creates an encoder from the contents of a model's files.
    pub fn new(sources: &Sources) -> Result<Self, Error> {
        let files = ModelFiles::read(sources)?;
        let pair_layout = PairLayout::read(&files, sources)?;
        let decoder_pair = PairTokens::of_decoder(&files)?;
        let query_prefix = files.query_prefix().unwrap_or_default().to_owned();
        let has_chat_roles = files.has_chat_template() && !files.has_pair_roles();
        let ModelFiles { config, tokenizer_file, class, template, .. } = files;

        let saved_activation = config.cross_encoder.as_ref().and_then(|settings| settings.activation.clone());
        let mut warnings = config.warnings.clone();
        warnings.extend(saved_activation.as_ref().and_then(SavedActivation::warning));
        if has_chat_roles && config.cross_encoder.is_some() {
            warnings.push(CHAT_ROLES_WARNING.to_owned());
        }
        if has_chat_roles && pair_layout.is_some() {
            warnings.push(SINGLE_TEXT_WARNING.to_owned());
        }
        let template_source = config.template.as_ref().map(|template| template.source.clone());
        if let (Some(failure), Some(source)) = (template.as_ref().and_then(ChatTemplate::failure), &template_source) {
            warnings.push(format!("{source}: {failure}; messages may be refused, but text and token ids still work"));
        }
        let has_other_pipeline =
            config.model.is_before_transformers_5 && class.replaces_pipeline(&tokenizer_file, config.class_settings);

        let tokenizer = Tokenizer::new(tokenizer_file, class, &config)?;
        let control_tokens = ControlTokens::new(&tokenizer, &config, template.as_ref());

        let tool_template = config.tool_template.as_ref().map(|text| {
            let template =
                text.as_ref().map_err(Clone::clone).and_then(|text| ChatTemplate::compile(text, &config, sources.date));
            ToolTemplate {
                control_tokens: ControlTokens::new(&tokenizer, &config, template.as_ref().ok()),
                template: template.map_err(|error| ItemErrorKind::TemplateFailed(error.to_string())),
            }
        });

        let final_token = FinalToken::new(&config, &tokenizer)?;
        let pooling = Pooling::new(&config, &tokenizer)?;

        let encoder = Self {
            tokenizer: Arc::new(tokenizer),
            class,
            cache: None,
            own_template: template.as_ref().and_then(OwnTemplate::new),
            template: template.map(Arc::new),
            template_source,
            tool_template: tool_template.map(Arc::new),
            gaps: TemplateGaps::default(),
            sample_text: String::new(),
            lacking: LackingFeatures::default(),
            is_polar: polar::is_polar_template(&config),
            control_tokens,
            is_always_strict: config.sanitize_control_tokens,
            layout: config.layout,
            may_need_plain_text: has_chat_roles && sources.rule.ending == Ending::EosWithoutTemplate,
            pair_layout,
            decoder_pair,
            query_prefix,
            final_token,
            pooling,
            response_start: sources.response_start.clone(),
            compares_responses: config.rule.compares_responses,
            normalization: config.model.normalization,
            saved_activation,
            vocab_size: sources.vocab_size,
            warnings,
            pipeline_warning: has_other_pipeline.then(|| class.replaced_pipeline_warning()),
        };
        Ok(Self { lacking: encoder.find_lacking_features(), ..encoder.with_probed_template() })
    }

    /// Adds a cache of this many bytes for the ids of prompts; 0 disables it. The cache does not change any ids.
    #[must_use]
    pub fn with_cache(self, bytes: usize) -> Self {
        Self { cache: (bytes > 0).then(|| PromptCache::new(bytes).into()), ..self }
    }

    /// Returns the number of cache hits and of cache misses.
    pub fn cache_hits_and_misses(&self) -> (u64, u64) {
        self.cache.as_deref().map_or((0, 0), PromptCache::hits_and_misses)
    }

    /// Returns the name of the transformers class that reads the tokenizer's files.
    pub fn tokenizer_class(&self) -> String {
        self.class.to_string()
    }

    /// Returns the rule for the token at the start of a text.
    pub fn bos_rule(&self) -> &BosRule {
        self.tokenizer.bos_rule()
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

    /// Returns true if the reward head gives a response no score of its own, but compares it with the others.
    pub fn compares_responses(&self) -> bool {
        self.compares_responses
    }

    /// Returns the positions that `steps` selects in a conversation. A head that also reads the prompt has no scores
    /// before the first response, so [`Steps::After`] skips the tokens there.
    ///
    /// # Errors
    /// If a position of [`Steps::At`] has no score.
    pub fn positions(&self, steps: &Steps, ids: &[u32]) -> Result<Arc<[u32]>, ItemError> {
        if !self.has_steps() && *steps != Steps::None {
            return Err(ItemErrorKind::NotForPairs("the scores of steps or tokens").into());
        }

        let positions = steps.positions(ids)?;
        if positions.is_empty() || self.response_start.is_empty() {
            return Ok(positions);
        }

        let min_position = self.find_response_start(ids).unwrap_or(ids.len()) + self.response_start.len();
        let has_score = |position: &u32| *position as usize >= min_position;
        match steps {
            Steps::At(_) if !positions.iter().all(has_score) => Err(ItemErrorKind::NoResponse.at("step_positions")),
            _ => Ok(positions.iter().copied().filter(has_score).collect()),
        }
    }

    /// Returns false for an encoder model, which has no scores of steps or tokens.
    pub fn has_steps(&self) -> bool {
        self.pair_layout.is_none()
    }

    /// Returns the index of the tokens that start the first response. The model must have such tokens.
    fn find_response_start(&self, ids: &[u32]) -> Option<usize> {
        ids.windows(self.response_start.len()).position(|window| window == self.response_start)
    }

    /// Returns the normalization of the model's scores, if config.json has one.
    pub fn normalization(&self) -> Option<Normalization> {
        self.normalization
    }

    /// Returns the activation that was saved with a cross-encoder.
    pub fn saved_activation(&self) -> Option<&SavedActivation> {
        self.saved_activation.as_ref()
    }

    /// Returns warnings for the operator: unknown fields, a template that always fails.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns a warning if texts are split differently than by transformers 4, which has saved the model. It matters
    /// only for a reward head that was trained with that version.
    pub fn pipeline_warning(&self) -> Option<&str> {
        self.pipeline_warning.as_deref()
    }

    /// Returns the origin of the chat template; `None` if the model has none.
    pub fn template_source(&self) -> Option<&TemplateSource> {
        self.template_source.as_ref()
    }

    /// Returns the texts that the chat template writes around turns; `None` if the model has no such template.
    pub fn own_template(&self) -> Option<&OwnTemplate> {
        self.own_template.as_ref()
    }

    /// Returns true if the model reads a prompt and its response as a query and a document.
    pub fn reads_pairs(&self) -> bool {
        matches!(self.layout, Layout::Pair | Layout::ExplicitPair)
            || self.template.as_ref().is_some_and(|template| template.pair_roles().is_some())
    }

    /// Returns the way from messages to the texts that the model reads.
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// Returns true if TRL has trained the model on its user's own token ids, of which no file tells the layout. TRL fails
    /// on texts if the tokenizer has no EOS.
    pub fn is_trained_on_ids(&self) -> bool {
        self.layout == Layout::JoinedWithEos && self.pair_layout.as_ref().is_some_and(|layout| layout.eos.is_none())
    }

    /// Returns a marker of the chat template that has rendered a text, if the model does not know that template.
    pub fn foreign_marker<'t>(&self, text: &'t str) -> Option<&'t str> {
        let marker = template_marker(text)?;
        let is_in_template = self.template.as_ref().is_some_and(|template| template.literals().contains(marker));
        let is_known = is_in_template || self.sample_text.contains(marker) || self.token_id(marker).is_some();
        (!is_known).then_some(marker)
    }

    /// Returns true if conversations are shortened to the limit even without truncation, as the client of POLAR does.
    pub fn always_shortens(&self) -> bool {
        self.is_polar
    }

    /// Returns the id of the token with this text.
    pub fn token_id(&self, token: &str) -> Option<u32> {
        self.tokenizer.token_id(token)
    }

    /// Returns the token with this id, as the vocabulary spells it.
    pub fn token(&self, id: u32) -> Option<String> {
        self.tokenizer.token(id)
    }

    /// Returns the longest start of a text that has at most `max_tokens` tokens.
    ///
    /// # Errors
    /// If the text cannot be tokenized.
    pub fn keep_first_tokens<'t>(&self, text: &'t str, max_tokens: usize) -> Result<&'t str, ItemError> {
        self.tokenizer.keep_first_tokens(text, max_tokens)
    }

    /// Returns the ids of a text, without a BOS token or end tokens beyond its own. It may stop after more than
    /// `max_tokens`.
    ///
    /// # Errors
    /// If the text cannot be tokenized, or `keep_going` returns false.
    pub fn encode_as_written(
        &self,
        text: &str,
        max_tokens: usize,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Result<Vec<u32>, ItemError> {
        Ok(self.tokenizer.encode_from_start(text, &EncodeLimits { max_tokens, keep_going })?.ids)
    }

    /// Renders each conversation to text, as Hugging Face does. The result is empty for token ids.
    pub fn render(&self, input: &Input, options: &Options) -> Vec<Result<String, ItemError>> {
        self.render_while(input, options, &|| true)
    }

    /// Like [`render`](Self::render), but stops once `keep_going` returns false; the remaining items are
    /// [`ItemErrorKind::Cancelled`].
    pub fn render_while(
        &self,
        input: &Input,
        options: &Options,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Vec<Result<String, ItemError>> {
        let input = match self.scored_part(self.accepted_reading(input, options), options) {
            Ok(input) => input,
            Err(error) => return vec![Err(error)],
        };
        if !self.needs_fit(&input, options) {
            return self.render_as_read(&input, options, keep_going);
        }

        let mut texts = Vec::new();
        for index in (0..input.conversation_count()).take_while(|_| keep_going()) {
            texts.extend(self.render_as_read(&self.fit_conversation(&input, index, options), options, keep_going));
        }
        texts.resize(input.conversation_count(), Err(ItemErrorKind::Cancelled.into()));
        texts
    }

    /// Renders an input without changing its messages.
    fn render_as_read(
        &self,
        input: &Input,
        options: &Options,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Vec<Result<String, ItemError>> {
        if let Some(texts) = self.render_pairs(input) {
            return texts;
        }

        let system_message = options.messages.system_message.unwrap_or_default();
        let texts = self.render_texts(input, RenderOptions { is_strict: false, system_message }, keep_going);
        texts.into_iter().map(|text| Ok(self.apply_ending(text?).into_owned())).collect()
    }

    /// Returns the memory in bytes that the tokenizer needs, besides texts and ids, if the longest text has
    /// `max_text_bytes`.
    pub fn working_memory(&self, max_text_bytes: usize) -> usize {
        max_text_bytes.min(self.tokenizer.max_part_bytes()) * MEMORY_PER_TEXT_BYTE
    }

    /// Encodes each conversation as token ids.
    pub fn encode(&self, input: &Input, options: &Options) -> Batch {
        self.encode_while(input, options, &|| true)
    }

    /// Like [`encode`](Self::encode), but stops once `keep_going` returns false; the remaining items are
    /// [`ItemErrorKind::Cancelled`].
    pub fn encode_while(&self, input: &Input, options: &Options, keep_going: &(dyn Fn() -> bool + Sync)) -> Batch {
        let reading = self.accepted_reading(input, options);
        let input = match self.check_layout(input, options).and_then(|()| self.scored_part(reading, options)) {
            Ok(input) => input,
            Err(error) => {
                let items = vec![Err(error); pairs::conversation_count(input)];
                return Batch { items, tokenized_bytes: 0, prompt_tokens: 0 };
            }
        };

        let mut batch = if self.needs_fit(&input, options) {
            self.encode_fitted(&input, &options.after_reasoning(), keep_going)
        } else {
            self.encode_as_read(&input, &options.after_reasoning(), keep_going)
        };

        let format = options.messages.reading().format;
        for (index, item) in batch.items.iter_mut().enumerate() {
            if let Err(error) = item
                && format.policy().is_none()
            {
                self.advise_policy(error, &input, index);
            }
            let Ok(encoded) = item else { continue };
            let rollout = reading.rollout(index, format);
            if rollout.as_ref().is_some_and(|rollout| !rollout.closing.is_empty()) {
                encoded.unread.insert(TextKind::ClosingTurns);
            }
            match self.notes(&input, index, rollout.as_ref(), options) {
                Ok(notes) => encoded.add_notes(notes),
                Err(error) => *item = Err(locate_in_group(error, &input, index)),
            }
        }
        batch
    }

    /// Encodes an input in the way that the kind of model needs.
    fn encode_as_read(&self, input: &Input, options: &Options, keep_going: &(dyn Fn() -> bool + Sync)) -> Batch {
        if let Some(batch) = self.encode_for_reranker(input, options, keep_going) {
            return batch;
        }
        if let Some(layout) = &self.pair_layout {
            let mut batch = self.encode_pairs(layout, input, options, keep_going);
            let texts = self.render_as_read(input, options, keep_going);
            UnreadCheck { encoder: self, input, options, keep_going }.apply(&mut batch.items, &texts);
            return batch;
        }
        if self.is_polar
            && let Some(batch) = self.encode_for_polar(input, options, keep_going)
        {
            return batch;
        }
        self.run_stages(input, options, keep_going)
    }

    /// Renders, tokenizes and finishes the conversations of an input.
    fn run_stages(&self, input: &Input, options: &Options, keep_going: &(dyn Fn() -> bool + Sync)) -> Batch {
        if let Content::TokenIds(ids) = &input.content {
            return Batch { items: vec![self.finish_token_ids(ids, options)], tokenized_bytes: 0, prompt_tokens: 0 };
        }

        // a completed text ends as its messages would
        let is_text = matches!(input.content, Content::Text(_)) && !input.start.is_completed;
        let MarkedInput { input: marked, is_strict, has_markers } = self.mark_forged_tokens(input, options);
        let system_message = options.messages.system_message.unwrap_or_default();
        let texts = match &input.content {
            // the end tokens are appended to the ids, so that they are there exactly once
            Content::Text(text) if is_text && !text.is_empty() => {
                vec![Ok(self.tokenizer.strip_end_tokens(text).into())]
            }
            _ => self.render_texts(&marked, RenderOptions { is_strict, system_message }, keep_going),
        };
        let mut texts: Vec<_> = texts.into_iter().map(|text| Ok(self.apply_ending(text?))).collect();

        let tokenized = self.tokenize(&mut texts, options, &has_markers, keep_going);

        let end_ids = if is_text || self.layout.is_plain_text() { &self.end_rule().ids[..] } else { &[] };
        let mut items = Vec::with_capacity(tokenized.ids.len());
        for (index, ids) in tokenized.ids.into_iter().enumerate() {
            let item = match (ids, &texts[index]) {
                (Err(ItemError { kind: ItemErrorKind::Unsplittable { .. }, .. }), Ok(text))
                    if options.truncate != Truncate::None =>
                {
                    self.encode_runaway(text, has_markers[index], end_ids, options)
                }
                (ids, _) => ids.and_then(|ids| self.finish_tokenized(ids, end_ids, options)),
            };
            items.push(item.map_err(|error| locate_in_group(error, input, index)));
        }
        UnreadCheck { encoder: self, input, options, keep_going }.apply(&mut items, &texts);
        self.name_truncated_questions(input, options, &mut items, &texts);

        let head_tokens = tokenized.head_tokens;
        let prompt_tokens = match items.first() {
            Some(Ok(Encoded { bos, truncated_from: None, .. })) if head_tokens > 0 => bos.adjust_length(head_tokens),
            _ => 0,
        };
        Batch { items, tokenized_bytes: tokenized.tokenized_bytes, prompt_tokens }
    }

    /// Encodes the conversations of an input one by one, as the client of POLAR prepares them. Returns `None` if the
    /// client would change none of them.
    fn encode_for_polar(
        &self,
        input: &Input,
        options: &Options,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Option<Batch> {
        let conversations = list_conversations(input)?;
        let max_tokens = options.max_length.unwrap_or(usize::MAX);
        let prepared: Vec<_> =
            conversations.iter().map(|messages| polar::prepare(&self.tokenizer, messages, max_tokens)).collect();
        if prepared.iter().all(|result| matches!(result, Ok(None))) {
            return None;
        }

        let mut tokenized_bytes = 0;
        let mut encode = |messages: Vec<Message>, removed_tokens: usize| {
            let variables = input.variables().cloned().unwrap_or_default();
            let batch = self.run_stages(&Input::messages(messages).with_variables(variables), options, keep_going);
            tokenized_bytes += batch.tokenized_bytes;

            let mut encoded = batch.items.into_iter().next().ok_or(ItemErrorKind::EmptyConversation)??;
            if removed_tokens > 0 {
                encoded.truncated_from = Some(encoded.truncated_from.unwrap_or(encoded.ids.len()) + removed_tokens);
            }
            Ok(encoded)
        };

        let mut items = Vec::with_capacity(conversations.len());
        for (index, (original, prepared)) in conversations.into_iter().zip(prepared).enumerate() {
            let item = match prepared {
                Ok(Some(prepared)) => encode(prepared.messages, prepared.removed_tokens),
                Ok(None) => encode(original, 0),
                Err(error) => Err(error),
            };
            items.push(item.map_err(|error| locate_in_group(error, input, index)));
        }
        Some(Batch { items, tokenized_bytes, prompt_tokens: 0 })
    }

    /// Refuses a conversation of which nobody has said what the model should read.
    fn check_layout(&self, input: &Input, options: &Options) -> Result<(), ItemError> {
        let is_conversation = input.has_messages() && !input.start.is_pair;
        let is_undecided = (self.layout == Layout::ExplicitPair && is_conversation)
            || (self.is_trained_on_ids() && input.has_messages());
        if is_undecided && !options.is_literal {
            return Err(ItemErrorKind::NoEncoderInput.into());
        }
        Ok(())
    }

    /// Returns the part of an input that a reward head reads. It was trained to score at the end of an answer.
    fn scored_part<'a>(&self, input: &'a Input, options: &Options) -> Result<Cow<'a, Input>, ItemError> {
        let input = apply_removals(input, options)?;
        let input = input.without_closing_turns(options.messages.reading().format).map_or(input, Cow::Owned);
        if self.layout == Layout::Response {
            return Ok(without_prompt(&input).map_or(input, Cow::Owned));
        }
        if let Pooling::LastStep { token, .. } = &self.pooling
            && !options.is_literal
        {
            return Ok(input.with_ended_steps(token).map_or(input, Cow::Owned));
        }
        Ok(input)
    }
}

/// Returns the input without its reasoning and its system messages, if the options say so.
fn apply_removals<'a>(input: &'a Input, options: &Options) -> Result<Cow<'a, Input>, ItemError> {
    if !input.has_messages() && !input.variables.is_empty() {
        return Err(ItemErrorKind::VariablesWithoutMessages.into());
    }
    let input = match options.messages.reasoning.unwrap_or_default() {
        Reasoning::Keep => Cow::Borrowed(input),
        Reasoning::Drop => Cow::Owned(drop_reasoning(input, options.messages.reading().format)?),
    };
    if options.messages.system_message == Some(SystemMessage::Omit) {
        return crate::system::omit(input.into_owned()).map(Cow::Owned);
    }
    Ok(input)
}

/// Returns the messages of each conversation; `None` if the input has no messages.
fn list_conversations(input: &Input) -> Option<Vec<Vec<Message>>> {
    input.has_messages().then(|| (0..input.conversation_count()).map(|index| input.conversation(index)).collect())
}

/// Names the response in the error of a conversation, if the input is a group.
fn locate_in_group(error: ItemError, input: &Input, index: usize) -> ItemError {
    match &input.content {
        Content::Group { responses, .. } if !responses.is_empty() => error.kind.at(format!("responses[{index}]")),
        _ => error,
    }
}

#[cfg(test)]
mod tests;
