//! Chooses the token that batches are padded with. transformers skips this token when it reads a score
//! ([`crate::Pooling`]), so no conversation should end with it.

use tokenizers::AddedToken;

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
        Ok(Self::select(&ModelFiles::read(sources)?, sources.vocab_size))
    }

    /// Like [`choose`](Self::choose), but returns `None` if config.json already names a padding token.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn choose_if_missing(sources: &Sources) -> Result<Option<Self>, Error> {
        let files = ModelFiles::read(sources)?;
        let is_missing = files.config.model.pad_token_id.is_none();
        Ok(if is_missing { Self::select(&files, sources.vocab_size) } else { None })
    }

    fn select(files: &ModelFiles<'_>, vocab_size: Option<u32>) -> Option<Self> {
        let candidates: Vec<(u32, &AddedToken)> = files
            .tokenizer_file
            .added_tokens
            .iter()
            .map(|(id, token)| (*id, token))
            .filter(|(id, _)| vocab_size.is_none_or(|size| *id < size) && !ends_conversations(files, *id))
            .collect();
        let has_name = |token: &AddedToken, name| files.config.special_tokens.get(name) == Some(&token.content);

        if let Some((id, token)) = candidates.iter().find(|(_, token)| has_name(token, "pad_token")) {
            return Some(Self { id: *id, token: token.content.clone(), is_new: false });
        }

        let unused = candidates.into_iter().filter(|(id, token)| {
            let is_used =
                files.literals().contains(&token.content) || has_name(token, "bos_token") || files.is_eos(*id);
            token.special && !is_used
        });
        // prefer a token that looks like padding, and then the unknown token
        let (id, token) = unused.min_by_key(|(_, token)| {
            let looks_like_padding = token.content.to_lowercase().contains("pad");
            (!looks_like_padding, !has_name(token, "unk_token"))
        })?;
        Some(Self { id, token: token.content.clone(), is_new: true })
    }
}

/// True if conversations or texts end with this token. Without a rendered sample, every EOS token counts.
fn ends_conversations(files: &ModelFiles<'_>, id: u32) -> bool {
    let ends_texts = files.post_processor.appended.iter().any(|(appended_id, _)| *appended_id == id);
    ends_texts || files.template_ends_with(id) || (files.sample.is_none() && files.is_eos(id))
}

#[cfg(test)]
mod tests;
