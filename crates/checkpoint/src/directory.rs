//! Finds the files of a checkpoint in a directory and checks that they are complete.
//!
//! The rules are those of transformers: a single `model.safetensors` takes precedence over an index with shards, and
//! `chat_template.jinja` is a separate file. Snapshots in the hub's cache are such directories too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Component, Path, PathBuf};

use serde::Deserialize;

use crate::adapter::{ADAPTER_CONFIG, ADAPTER_WEIGHTS};
use crate::{Checkpoint, CheckpointSource, Error};

pub(crate) const CONFIG: &str = "config.json";
pub(crate) const TOKENIZER: &str = "tokenizer.json";
pub(crate) const SENTENCEPIECE: &str = "tokenizer.model";
pub(crate) const WEIGHTS: &str = "model.safetensors";
pub(crate) const INDEX: &str = "model.safetensors.index.json";

pub(crate) const TOKENIZER_CONFIG: &str = "tokenizer_config.json";
pub(crate) const CHAT_TEMPLATE: &str = "chat_template.jinja";
pub(crate) const SPECIAL_TOKENS_MAP: &str = "special_tokens_map.json";
pub(crate) const ADDED_TOKENS: &str = "added_tokens.json";
pub(crate) const TRAINING_ARGS: &str = "training_args.bin";

/// Optional files of a checkpoint.
pub(crate) const OPTIONAL: [&str; 5] =
    [TOKENIZER_CONFIG, CHAT_TEMPLATE, SPECIAL_TOKENS_MAP, ADDED_TOKENS, TRAINING_ARGS];
/// Files of a PEFT adapter. Transformers would apply it to the weights beside it.
const ADAPTER: [&str; 3] = [ADAPTER_CONFIG, ADAPTER_WEIGHTS, "adapter_model.bin"];
/// A value head beside the weights, as TRL and LLaMA-Factory write it.
pub(crate) const VALUE_HEAD: &str = "value_head.safetensors";
/// The first bytes of a git-LFS pointer, which stands for a file that has not been fetched.
const POINTER: &[u8] = b"version https://git-lfs.github.com/spec/";

/// Returns true if a checkpoint is read from files of this name.
pub(crate) fn is_read(file: &str) -> bool {
    [CONFIG, TOKENIZER, SENTENCEPIECE, INDEX].contains(&file)
        || OPTIONAL.contains(&file)
        || file.ends_with(".safetensors")
}

/// Finds the files of the checkpoint in `directory`. `has` returns true for its files, also for weights that are not
/// downloaded.
pub(crate) fn open(
    directory: &Path,
    source: CheckpointSource,
    has: impl Fn(&str) -> bool,
) -> Result<Checkpoint, Error> {
    let place = directory.display().to_string();
    let optional = |file: &str| has(file).then(|| directory.join(file));
    check(&place, &has)?;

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
        tokenizer: directory.join(tokenizer(&has)),
        tokenizer_config: optional(TOKENIZER_CONFIG),
        chat_template: optional(CHAT_TEMPLATE),
        special_tokens_map: optional(SPECIAL_TOKENS_MAP),
        added_tokens: optional(ADDED_TOKENS),
        index,
        weights,
        training_args: optional(TRAINING_ARGS),
        adapter: None,
    };
    checkpoint.files().try_for_each(refuse_pointer)?;
    Ok(checkpoint)
}

/// Returns the name of the tokenizer's file.
pub(crate) fn tokenizer(has: impl Fn(&str) -> bool) -> &'static str {
    if has(TOKENIZER) { TOKENIZER } else { SENTENCEPIECE }
}

/// Refuses a git-LFS pointer. A file that is not downloaded is none.
pub(crate) fn refuse_pointer(path: &Path) -> Result<(), Error> {
    if !path.exists() {
        return Ok(());
    }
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
    let has_weights = has(WEIGHTS) || has(INDEX);
    match ADAPTER.into_iter().find(|file| has(file)) {
        Some(_) if !has_weights => return Err(Error::IsAdapter(place.to_owned())),
        Some(file) => {
            let hint = "the folder has the weights of a model too: to apply the adapter, pass its base as --model and \
                this folder as --adapter; if the weights are the result of merge_and_unload(), remove the adapter's files";
            return Err(Error::Unread { place: place.to_owned(), file: file.to_owned(), hint });
        }
        None => {}
    }
    check_value_head(place, &has)?;

    if !has(CONFIG) {
        return missing(CONFIG, "pass the directory that save_pretrained wrote, not one above or below it");
    }
    if !has(tokenizer(&has)) {
        return missing(
            TOKENIZER,
            "save the fast tokenizer next to the weights, with AutoTokenizer.from_pretrained(..).save_pretrained(..)",
        );
    }
    if has_weights {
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

/// Refuses a value head that is only there as a pickle.
pub(crate) fn check_value_head(place: &str, has: impl Fn(&str) -> bool) -> Result<(), Error> {
    const PICKLE: &str = "value_head.bin";
    if has(PICKLE) && !has(VALUE_HEAD) {
        let hint = "save the value head as value_head.safetensors";
        return Err(Error::Unread { place: place.to_owned(), file: PICKLE.to_owned(), hint });
    }
    Ok(())
}

/// Returns the shard of each tensor, as an index names them.
pub(crate) fn weight_map(index: &Path) -> Result<BTreeMap<String, String>, Error> {
    #[derive(Deserialize)]
    struct Index {
        weight_map: BTreeMap<String, String>,
    }
    let text = std::fs::read(index).map_err(Error::io(index))?;
    let malformed =
        |error| Error::Malformed { file: index.to_owned(), reason: format!("not an index of weights: {error}") };
    Ok(serde_json::from_slice::<Index>(&text).map_err(malformed)?.weight_map)
}

/// Returns the shards that an index names, sorted and without duplicates. Refuses paths outside of the index's
/// directory.
pub(crate) fn shards(index: &Path) -> Result<Vec<String>, Error> {
    let malformed = |reason: String| Error::Malformed { file: index.to_owned(), reason };
    let shards: BTreeSet<String> = weight_map(index)?.into_values().collect();
    if shards.is_empty() {
        return Err(malformed("weight_map names no shard".to_owned()));
    }
    if let Some(shard) = shards.iter().find(|shard| !is_inside(shard)) {
        return Err(malformed(format!("shard {shard:?} is not inside the checkpoint's directory")));
    }
    Ok(shards.into_iter().collect())
}

/// Returns the names of the files in a directory, without those below it.
pub(crate) fn file_names(directory: &Path) -> Result<Vec<String>, Error> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(Error::io(directory))? {
        let entry = entry.map_err(Error::io(directory))?;
        found.extend(entry.file_name().into_string().ok().filter(|_| entry.path().is_file()));
    }
    found.sort_unstable();
    Ok(found)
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

// === impl Checkpoint ===

impl Checkpoint {
    /// Returns true if all weights are on disk.
    pub fn is_complete(&self) -> bool {
        self.files().all(Path::exists)
    }

    /// Returns the names of the tensors in the index; None if the weights are not sharded.
    ///
    /// # Errors
    /// If the index cannot be read.
    pub fn indexed_tensors(&self) -> Result<Option<Vec<String>>, Error> {
        self.index.as_deref().map(|index| Ok(weight_map(index)?.into_keys().collect())).transpose()
    }

    /// Returns the file with a value head, if one lies beside the weights.
    pub fn value_head(&self) -> Option<&Path> {
        self.weights.last().map(PathBuf::as_path).filter(|file| file.ends_with(VALUE_HEAD))
    }

    /// Returns true if the tokenizer is a model of SentencePiece.
    pub fn has_sentencepiece(&self) -> bool {
        self.tokenizer.ends_with(SENTENCEPIECE)
    }
}

#[cfg(test)]
mod tests;
