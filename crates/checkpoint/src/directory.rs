//! Finds the files of a checkpoint in a directory and checks that they are complete.
//!
//! The rules are those of transformers: a single `model.safetensors` takes precedence over an index with shards, and
//! `chat_template.jinja` is a separate file. Snapshots in the hub's cache are such directories too.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Component, Path, PathBuf};

use serde::Deserialize;

use crate::adapter::{ADAPTER_CONFIG, ADAPTER_WEIGHTS};
use crate::{Checkpoint, CheckpointSource, Error};

pub(crate) const CONFIG: &str = "config.json";
pub(crate) const TOKENIZER: &str = "tokenizer.json";
pub(crate) const WEIGHTS: &str = "model.safetensors";
pub(crate) const INDEX: &str = "model.safetensors.index.json";

pub(crate) const TOKENIZER_CONFIG: &str = "tokenizer_config.json";
pub(crate) const CHAT_TEMPLATE: &str = "chat_template.jinja";
const SPECIAL_TOKENS_MAP: &str = "special_tokens_map.json";
const ADDED_TOKENS: &str = "added_tokens.json";

/// Optional files of a checkpoint.
pub(crate) const OPTIONAL: [&str; 4] = [TOKENIZER_CONFIG, CHAT_TEMPLATE, SPECIAL_TOKENS_MAP, ADDED_TOKENS];
/// Files of a PEFT adapter. Transformers would apply it to the weights beside it.
const ADAPTER: [&str; 3] = [ADAPTER_CONFIG, ADAPTER_WEIGHTS, "adapter_model.bin"];
/// A value head beside the weights, as TRL and LLaMA-Factory write it.
pub(crate) const VALUE_HEAD: &str = "value_head.safetensors";
/// The first bytes of a git-LFS pointer, which stands for a file that has not been fetched.
const POINTER: &[u8] = b"version https://git-lfs.github.com/spec/";

/// The files of an adapter.
pub(crate) struct AdapterFiles {
    pub(crate) config: PathBuf,
    pub(crate) weights: PathBuf,
    /// Files that determine tokenization, if the adapter has its own.
    pub(crate) text: Option<TextFiles>,
}

/// Files that determine tokenization.
pub(crate) struct TextFiles {
    pub(crate) tokenizer: PathBuf,
    pub(crate) tokenizer_config: Option<PathBuf>,
    pub(crate) chat_template: Option<PathBuf>,
    pub(crate) special_tokens_map: Option<PathBuf>,
    pub(crate) added_tokens: Option<PathBuf>,
}

/// Returns true if a checkpoint is read from files of this name.
pub(crate) fn is_read(file: &str) -> bool {
    [CONFIG, TOKENIZER, INDEX].contains(&file) || OPTIONAL.contains(&file) || file.ends_with(".safetensors")
}

/// Finds the files of the checkpoint in `directory`.
pub(crate) fn open(directory: &Path, source: CheckpointSource) -> Result<Checkpoint, Error> {
    let place = directory.display().to_string();
    let has = |file: &str| directory.join(file).is_file();
    let optional = |file: &str| has(file).then(|| directory.join(file));
    check(&place, has)?;

    let index = (!has(WEIGHTS)).then(|| directory.join(INDEX));
    let mut weights = match &index {
        None => vec![directory.join(WEIGHTS)],
        Some(index) => shards(index)?
            .iter()
            .map(|shard| has(shard).then(|| directory.join(shard)).ok_or_else(|| missing_shard(&place, shard)))
            .collect::<Result<_, _>>()?,
    };
    weights.extend(optional(VALUE_HEAD));
    let checkpoint = Checkpoint {
        source,
        config: directory.join(CONFIG),
        tokenizer: directory.join(TOKENIZER),
        tokenizer_config: optional(TOKENIZER_CONFIG),
        chat_template: optional(CHAT_TEMPLATE),
        special_tokens_map: optional(SPECIAL_TOKENS_MAP),
        added_tokens: optional(ADDED_TOKENS),
        index,
        weights,
        adapter: None,
    };
    checkpoint.files().try_for_each(refuse_pointer)?;
    Ok(checkpoint)
}

/// Returns true if a folder has an adapter and no model of its own.
pub(crate) fn is_adapter(folder: &Path) -> bool {
    folder.join(ADAPTER_CONFIG).is_file() && !folder.join(CONFIG).is_file()
}

/// Finds the files of the adapter in `folder`.
pub(crate) fn adapter(folder: &Path) -> Result<AdapterFiles, Error> {
    let optional = |file: &str| Some(folder.join(file)).filter(|path| path.is_file());
    let required = |file: &str, hint| {
        let missing = || Error::Missing { place: folder.display().to_string(), file: file.to_owned(), hint };
        optional(file).ok_or_else(missing)
    };
    let files = AdapterFiles {
        config: required(ADAPTER_CONFIG, "pass the folder that PEFT's save_pretrained wrote")?,
        weights: required(ADAPTER_WEIGHTS, "save the adapter as safetensors, which PEFT does by default")?,
        text: optional(TOKENIZER).map(|tokenizer| TextFiles {
            tokenizer,
            tokenizer_config: optional(TOKENIZER_CONFIG),
            chat_template: optional(CHAT_TEMPLATE),
            special_tokens_map: optional(SPECIAL_TOKENS_MAP),
            added_tokens: optional(ADDED_TOKENS),
        }),
    };
    refuse_pointer(&files.weights)?;
    Ok(files)
}

/// Refuses a git-LFS pointer.
fn refuse_pointer(path: &Path) -> Result<(), Error> {
    let mut start = [0; POINTER.len()];
    let mut file = File::open(path).map_err(Error::io(path))?;
    match file.read_exact(&mut start) {
        Ok(()) if start == POINTER => Err(Error::Malformed {
            file: path.to_owned(),
            reason: "a git-LFS pointer and not the file itself: run git lfs pull in its directory".to_owned(),
        }),
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(Error::io(path)(error)),
        _ => Ok(()),
    }
}

/// Refuses a directory or repository that lacks a required file, or has files that would change the scores and are not
/// supported. `has` returns true for the files in it.
pub(crate) fn check(place: &str, has: impl Fn(&str) -> bool) -> Result<(), Error> {
    let missing = |file: &str, hint| Err(Error::Missing { place: place.to_owned(), file: file.to_owned(), hint });
    let unread = |file: &str, hint| Err(Error::Unread { place: place.to_owned(), file: file.to_owned(), hint });
    let merge = "merge it into its base with peft's merge_and_unload() and save that with save_pretrained(..)";
    match ADAPTER.into_iter().find(|file| has(file)) {
        Some(_) if !has(CONFIG) => {
            return missing(
                CONFIG,
                "it is an adapter without its base: merge them with peft's merge_and_unload() and save that",
            );
        }
        Some(file) => return unread(file, merge),
        None => {}
    }
    if has("value_head.bin") && !has(VALUE_HEAD) {
        return unread("value_head.bin", "save the value head as value_head.safetensors");
    }
    if !has(CONFIG) {
        return missing(CONFIG, "pass the directory that save_pretrained wrote, not one above or below it");
    }
    if !has(TOKENIZER) {
        return missing(
            TOKENIZER,
            "save the fast tokenizer next to the weights, with AutoTokenizer.from_pretrained(..).save_pretrained(..)",
        );
    }
    if has(WEIGHTS) || has(INDEX) {
        return Ok(());
    }
    if has("pytorch_model.bin") || has("pytorch_model.bin.index.json") {
        return missing(
            WEIGHTS,
            "pytorch_model.bin is not read; save the weights as safetensors, with \
             AutoModelForSequenceClassification.from_pretrained(..).save_pretrained(..)",
        );
    }
    missing("model.safetensors or model.safetensors.index.json", "the weights are missing; copy or download them")
}

/// Returns the shards that an index names, sorted and without duplicates. Refuses paths outside of the index's
/// directory.
pub(crate) fn shards(index: &Path) -> Result<Vec<String>, Error> {
    #[derive(Deserialize)]
    struct Index {
        weight_map: std::collections::BTreeMap<String, String>,
    }
    let malformed = |reason: String| Error::Malformed { file: index.to_owned(), reason };
    let text = std::fs::read(index).map_err(Error::io(index))?;
    let parsed: Index =
        serde_json::from_slice(&text).map_err(|error| malformed(format!("not an index of weights: {error}")))?;
    let shards: BTreeSet<String> = parsed.weight_map.into_values().collect();
    if shards.is_empty() {
        return Err(malformed("weight_map names no shard".to_owned()));
    }
    if let Some(shard) = shards.iter().find(|shard| !is_inside(shard)) {
        return Err(malformed(format!("shard {shard:?} is not inside the checkpoint's directory")));
    }
    Ok(shards.into_iter().collect())
}

/// Returns the names of all files in a directory and below, relative to it, as a repository lists them.
pub(crate) fn names(directory: &Path) -> Result<Vec<String>, Error> {
    let (mut folders, mut found) = (vec![directory.to_owned()], Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).map_err(Error::io(&folder))? {
            let path = entry.map_err(Error::io(&folder))?.path();
            match path.is_dir() {
                true => folders.push(path),
                false => found.extend(path.strip_prefix(directory).ok().and_then(Path::to_str).map(str::to_owned)),
            }
        }
    }
    Ok(found)
}

/// Returns true for a relative path without `..` or other special components.
pub(crate) fn is_inside(path: &str) -> bool {
    let mut components = Path::new(path).components().peekable();
    components.peek().is_some() && components.all(|component| matches!(component, Component::Normal(_)))
}

/// Returns the error for a shard that is in the index but does not exist.
pub(crate) fn missing_shard(place: &str, shard: &str) -> Error {
    Error::Missing {
        place: place.to_owned(),
        file: shard.to_owned(),
        hint: "model.safetensors.index.json lists it; copy or download it, or save the checkpoint again",
    }
}

#[cfg(test)]
mod tests;
