//! Reads a model's files without the vocabulary, which is nearly all of their size. That is enough to know how
//! conversations start and end.

use architecture::{Ending, Start};
use serde_json::json;

use crate::Error;
use crate::config::{Config, Sources};
use crate::template::ChatTemplate;
use crate::tokenizer::File;
use crate::tokenizer::class::TokenizerClass;

/// The parsed files of a model.
pub(crate) struct ModelFiles<'a> {
    /// The settings. Its rule has the start and the ending that hold for this model's template.
    pub(crate) config: Config,
    pub(crate) file: File<'a>,
    pub(crate) class: TokenizerClass,
    pub(crate) template: Option<ChatTemplate>,
    /// The tokens that the post-processor prepends to a text.
    pub(crate) front: Vec<(u32, String)>,
    /// The tokens that the post-processor appends to a text.
    pub(crate) behind: Vec<(u32, String)>,
    /// A short rendered conversation, if the model has a template that can render it.
    pub(crate) sample: Option<String>,
}

// === impl ModelFiles ===

impl<'a> ModelFiles<'a> {
    pub(crate) fn read(sources: &'a Sources) -> Result<Self, Error> {
        let mut config = Config::new(sources)?;
        let file = File::read(&sources.tokenizer)?;
        let class = config.names.class(file.is_byte_level())?;
        config.name_by_default(class.named_by_default());
        let [front, behind] = file.ends()?;

        let template = ChatTemplate::new(&config, sources.date)?;
        let turns =
            [json!({"role": "user", "content": "What is 2 + 2?"}), json!({"role": "assistant", "content": "4"})];
        let sample = template.as_ref().and_then(|template| template.render(&turns).ok());

        let mut files = Self { config, file, class, template, front, behind, sample };
        files.config.rule.start = files.start();
        files.config.rule.ending = files.ending();
        Ok(files)
    }

    /// Returns the rule for the BOS token without its condition on the template.
    fn start(&self) -> Start {
        let bos = self.front.first().map(|(_, token)| token.as_str()).or(self.config.named("bos_token"));
        // a template that cannot render the sample may write BOS
        let omits_bos = self.sample.as_ref().zip(bos).is_some_and(|(sample, bos)| !sample.starts_with(bos));
        match self.config.rule.start {
            Start::Template if self.template.is_none() => Start::AsWritten,
            Start::Template | Start::TemplateOrTokenizer if omits_bos => Start::AsWritten,
            Start::Template | Start::TemplateOrTokenizer => Start::Tokenizer,
            unconditional => unconditional,
        }
    }

    /// Returns the ending, unless its condition does not hold for this model.
    fn ending(&self) -> Ending {
        match self.config.rule.ending {
            Ending::EosWithoutTemplate if self.template.is_some() => Ending::AsRendered,
            Ending::RewardToken if self.config.model.reward_token_id.is_none() => Ending::AsRendered,
            ending => ending,
        }
    }

    /// Returns the literal text in the template.
    pub(crate) fn literals(&self) -> &str {
        self.template.as_ref().map(ChatTemplate::literals).unwrap_or_default()
    }

    /// Returns the id of the padding token. One that an adapter's tokenizer names is found only if it is an added token.
    pub(crate) fn pad_token_id(&self) -> Option<u32> {
        self.config.adapter_pad_token().map_or(self.config.model.pad_token_id, |token| self.id(token))
    }

    /// Returns the id of an added token.
    pub(crate) fn id(&self, token: &str) -> Option<u32> {
        self.file.added.iter().find(|(_, added)| added.content == token).map(|(id, _)| *id)
    }

    /// Returns the text of an added token.
    pub(crate) fn token(&self, id: u32) -> Option<&str> {
        self.file.added.iter().find(|(known, _)| *known == id).map(|(_, token)| token.content.as_str())
    }

    /// True if the chat template ends conversations with this token.
    pub(crate) fn end_with(&self, id: u32) -> bool {
        let Some((_, token)) = self.file.added.iter().find(|(known, _)| *known == id) else { return false };
        let text = self.sample.as_deref().unwrap_or_default();
        let text = if token.rstrip { text.trim_end() } else { text };
        text.ends_with(&token.content)
    }

    /// True if this is an end-of-sequence token.
    pub(crate) fn is_eos(&self, id: u32) -> bool {
        let named = self.config.named("eos_token");
        self.config.model.eos_token_ids.contains(&id) || named.is_some() && self.token(id) == named
    }
}
