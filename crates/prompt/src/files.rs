//! Reads a model's files without the vocabulary, which is nearly all of their size. That is enough to know how
//! conversations start and end.

use architecture::{Ending, Start};
use serde_json::json;
use tokenizers::AddedToken;

use crate::config::{Config, Sources};
use crate::template::ChatTemplate;
use crate::tokenizer::{PostProcessorTokens, TokenizerClass, TokenizerFile};
use crate::{Error, Layout};

/// The parsed files of a model.
pub(crate) struct ModelFiles<'a> {
    /// The settings. Its rule has the start and the ending that hold for this model's template.
    pub(crate) config: Config,
    pub(crate) tokenizer_file: TokenizerFile<'a>,
    pub(crate) class: TokenizerClass,
    pub(crate) template: Option<ChatTemplate>,
    pub(crate) post_processor: PostProcessorTokens,
    /// A short rendered conversation, if the model has a template that can render it.
    pub(crate) sample: Option<String>,
}

// === impl ModelFiles ===

impl<'a> ModelFiles<'a> {
    pub(crate) fn read(sources: &'a Sources) -> Result<Self, Error> {
        let mut config = Config::new(sources)?;
        let tokenizer_file = TokenizerFile::read(&sources.tokenizer)?;
        let class = TokenizerClass::select(&config.class_names, tokenizer_file.is_byte_level)?;
        config.special_tokens.add_defaults(class.default_special_tokens());
        let class = if sources.is_sentencepiece { TokenizerClass::File } else { class };
        let post_processor = tokenizer_file.post_processor_tokens()?;

        let template = ChatTemplate::new(&config, sources.date)?;
        let messages =
            [json!({"role": "user", "content": "What is 2 + 2?"}), json!({"role": "assistant", "content": "4"})];
        let sample = template.as_ref().and_then(|template| template.render(&messages).ok());

        let mut files = Self { config, tokenizer_file, class, template, post_processor, sample };
        files.config.rule.start = files.resolve_start();
        files.config.rule.ending = files.resolve_ending();
        Ok(files)
    }

    /// Returns the rule for the BOS token, with its condition on the template decided.
    fn resolve_start(&self) -> Start {
        let bos = self.prepended_token().or(self.config.special_tokens.get("bos_token"));
        // a template that cannot render the sample may write BOS
        let omits_bos = self.has_chat_template()
            && self.sample.as_ref().zip(bos).is_some_and(|(sample, bos)| !sample.starts_with(bos));

        match self.config.rule.start {
            Start::Tokenizer if omits_bos && self.has_pair_roles() => Start::AsWritten,
            Start::Template if !self.has_chat_template() => Start::AsWritten,
            Start::Template | Start::TemplateOrTokenizer if omits_bos => Start::AsWritten,
            Start::Template | Start::TemplateOrTokenizer => Start::Tokenizer,
            Start::TemplateAndTokenizer if omits_bos || !self.has_chat_template() => Start::Tokenizer,
            unconditional => unconditional,
        }
    }

    /// Returns the ending, unless its condition does not hold for this model.
    fn resolve_ending(&self) -> Ending {
        match self.config.rule.ending {
            Ending::EosWithoutTemplate if self.has_chat_template() => Ending::AsRendered,
            Ending::RewardToken if self.config.model.reward_token_id.is_none() => Ending::AsRendered,
            ending => ending,
        }
    }

    /// True for a template that marks turns, and false for one that only joins the messages.
    pub(crate) fn has_chat_template(&self) -> bool {
        self.template.is_some() && !self.config.layout.is_plain_text()
    }

    /// True if the template gets the roles `query` and `document`.
    pub(crate) fn has_pair_roles(&self) -> bool {
        self.template.as_ref().is_some_and(|template| template.pair_roles().is_some())
    }

    /// True for a cross-encoder that is a decoder without a chat template.
    pub(crate) fn is_decoder_of_pairs(&self) -> bool {
        self.config.layout == Layout::Pair && self.config.model.family.is_none()
    }

    /// Returns the text before each query of a model without a chat template.
    pub(crate) fn query_prefix(&self) -> Option<&str> {
        if self.config.layout != Layout::Pair {
            return None;
        }
        self.config.cross_encoder.as_ref()?.prompt.as_deref()
    }

    /// Returns the token that an encoder model's trainer has appended to each text, if the tokenizer has one.
    pub(crate) fn appended_eos(&self) -> Option<u32> {
        if self.config.layout != Layout::JoinedWithEos {
            return None;
        }
        self.added_token_id(self.config.special_tokens.get("eos_token")?)
    }

    /// Returns the literal text in the template.
    pub(crate) fn literals(&self) -> &str {
        self.template.as_ref().map(ChatTemplate::literals).unwrap_or_default()
    }

    /// Returns the first token that the post-processor prepends to a text.
    pub(crate) fn prepended_token(&self) -> Option<&str> {
        self.post_processor.prepended.first().map(|(_, token)| token.as_str())
    }

    /// Returns the id of the padding token. One that an adapter's tokenizer names is found only if it is an added
    /// token.
    pub(crate) fn pad_token_id(&self) -> Option<u32> {
        match self.config.adapter_pad_token() {
            Some(token) => self.added_token_id(token),
            None => self.config.model.pad_token_id,
        }
    }

    pub(crate) fn added_token_id(&self, text: &str) -> Option<u32> {
        self.tokenizer_file.added_tokens.iter().find(|(_, token)| token.content == text).map(|(id, _)| *id)
    }

    fn added_token(&self, id: u32) -> Option<&AddedToken> {
        self.tokenizer_file.added_tokens.iter().find(|(other, _)| *other == id).map(|(_, token)| token)
    }

    /// True if the chat template ends conversations with this token.
    pub(crate) fn template_ends_with(&self, id: u32) -> bool {
        let Some(token) = self.added_token(id) else { return false };
        let sample = self.sample.as_deref().unwrap_or_default();
        let sample = if token.rstrip { sample.trim_end() } else { sample };
        sample.ends_with(&token.content)
    }

    /// True if config.json or the tokenizer names this token as the end of a sequence.
    pub(crate) fn is_eos(&self, id: u32) -> bool {
        let eos_token = self.config.special_tokens.get("eos_token");
        self.config.model.eos_token_ids.contains(&id)
            || self.added_token(id).is_some_and(|token| eos_token == Some(&token.content))
    }
}
