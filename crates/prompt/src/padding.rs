//! Chooses the token that batches are padded with. transformers skips this token when it reads a score
//! ([`crate::Pooling`]), so no conversation should end with it.

use crate::Error;
use crate::config::Sources;
use crate::files::ModelFiles;

/// A padding token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Padding {
    /// Id of the token.
    pub id: u32,
    /// Text of the token.
    pub token: String,
    /// True if the tokenizer has another `pad_token`, or none.
    pub is_new: bool,
}

// === impl Padding ===

impl Padding {
    /// Returns the tokenizer's own pad token. If it has none, or if conversations end with it, returns a special token
    /// that no conversation ends with.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn choose(sources: &Sources) -> Result<Option<Self>, Error> {
        Ok(Self::of(&ModelFiles::read(sources)?, sources.vocab_size))
    }

    /// Like [`choose`](Self::choose), but returns `None` if config.json already names a padding token.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn missing(sources: &Sources) -> Result<Option<Self>, Error> {
        let files = ModelFiles::read(sources)?;
        let is_missing = files.config.model.pad_token_id.is_none();
        Ok(if is_missing { Self::of(&files, sources.vocab_size) } else { None })
    }

    fn of(files: &ModelFiles<'_>, vocab_size: Option<u32>) -> Option<Self> {
        let has_row = |id: &u32| vocab_size.is_none_or(|size| *id < size);
        let tokens = || files.file.added.iter().filter(|(id, _)| has_row(id));
        let ends = |id: u32| {
            let ends_texts = files.behind.iter().any(|(behind, _)| *behind == id);
            files.end_with(id) || ends_texts || files.sample.is_none() && files.is_eos(id)
        };
        let own = files.config.named("pad_token");
        if let Some((id, token)) = tokens().find(|(id, token)| own == Some(&token.content) && !ends(*id)) {
            return Some(Self { id: *id, token: token.content.clone(), is_new: false });
        }
        let bos = files.config.named("bos_token");
        let is_free = |(id, token): &&(u32, tokenizers::AddedToken)| {
            let is_used = files.literals().contains(&token.content) || bos == Some(&token.content);
            token.special && !is_used && !ends(*id) && !files.is_eos(*id)
        };
        let unk = files.config.named("unk_token");
        let rank = |(_, token): &&(u32, tokenizers::AddedToken)| {
            (!token.content.to_lowercase().contains("pad"), unk != Some(&token.content))
        };
        let chosen = tokens().filter(is_free).min_by_key(rank);
        chosen.map(|(id, token)| Self { id: *id, token: token.content.clone(), is_new: true })
    }
}

#[cfg(test)]
mod tests;
