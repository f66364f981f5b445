//! Reads the files that determine how text is encoded.

use std::path::Path;

use checkpoint::Checkpoint;
use checkpoint::file_names::{
    ADDED_TOKENS, CHAT_TEMPLATE, SPECIAL_TOKENS_MAP, TOKENIZER, TOKENIZER_CONFIG, TOOL_TEMPLATE,
};
use prompt::Sources;

use crate::error::{Error, Result};

pub(crate) const TOKENIZER_FILES: [&str; 6] =
    [TOKENIZER, TOKENIZER_CONFIG, CHAT_TEMPLATE, SPECIAL_TOKENS_MAP, ADDED_TOKENS, TOOL_TEMPLATE];

/// Reads the tokenizer, the chat template and config.json of a checkpoint.
///
/// # Errors
/// If a file cannot be read, or another format of tokenizer cannot be converted.
pub fn text_files(checkpoint: &Checkpoint) -> Result<Sources> {
    with_tokenizer(template_files(checkpoint)?, checkpoint)
}

/// Adds the tokenizer of a checkpoint to its other files.
pub(crate) fn with_tokenizer(mut sources: Sources, checkpoint: &Checkpoint) -> Result<Sources> {
    sources.tokenizer = read(&checkpoint.tokenizer)?;
    if checkpoint.has_sentencepiece() {
        sources = prompt::convert_sentencepiece(sources).map_err(|error| tokenizer_error(checkpoint, &error))?;
    } else if checkpoint.has_only_vocabulary() {
        let merges = checkpoint.merges.as_deref().map(read).transpose()?;
        let converted = prompt::tokenizer_from_vocabulary(&sources, merges.as_deref());
        sources.tokenizer = converted.map_err(|error| tokenizer_error(checkpoint, &error))?;
    }
    Ok(sources)
}

/// Reads the same files without the tokenizer, which is large.
pub(crate) fn template_files(checkpoint: &Checkpoint) -> Result<Sources> {
    let read_optional = |path: &Option<_>| path.as_deref().map(read).transpose();
    Ok(Sources {
        tokenizer_config: read_optional(&checkpoint.tokenizer_config)?,
        chat_template: read_optional(&checkpoint.chat_template)?,
        tool_template: read_optional(&checkpoint.tool_template())?,
        special_tokens_map: read_optional(&checkpoint.special_tokens_map)?,
        added_tokens: read_optional(&checkpoint.added_tokens)?,
        model_config: Some(read(&checkpoint.config)?),
        ..Sources::default()
    })
}

/// Reads those of the [`TOKENIZER_FILES`] that a folder has.
pub(crate) fn tokenizer_files_in(folder: &Path) -> Result<Sources> {
    let [tokenizer, config, template, special_tokens, added_tokens, tool_template] =
        TOKENIZER_FILES.map(|file| read_if_present(&folder.join(file)));
    Ok(Sources {
        tokenizer: tokenizer?.unwrap_or_default(),
        tokenizer_config: config?,
        chat_template: template?,
        tool_template: tool_template?,
        special_tokens_map: special_tokens?,
        added_tokens: added_tokens?,
        ..Sources::default()
    })
}

/// Adds the place of the tokenizer's files to their error.
pub(crate) fn tokenizer_error(checkpoint: &Checkpoint, error: &prompt::Error) -> Error {
    match checkpoint.adapter.as_ref().filter(|adapter| adapter.has_tokenizer()) {
        Some(adapter) => Error::in_file(&adapter.folder, error),
        None => Error::Files { place: checkpoint.source.to_string(), problem: error.to_string() },
    }
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|error| Error::in_file(path, error))
}

pub(crate) fn read_to_string(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).map_err(|error| Error::in_file(path, error))
}

/// Reads a file that may be absent. A broken link is an error.
pub(crate) fn read_if_present(path: &Path) -> Result<Option<Vec<u8>>> {
    if path.symlink_metadata().is_ok() { read(path).map(Some) } else { Ok(None) }
}
