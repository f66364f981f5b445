//! Copies of golden checkpoints with damaged or changed files.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use Damage::{Content, Number, Remove, Text, Truncate};
use safetensors::SafeTensors;
use serde_json::Value;
use tempfile::TempDir;
use tests::golden;

pub(crate) const WEIGHTS: &str = "model.safetensors";

/// A way to damage a copy of a golden checkpoint.
pub(crate) enum Damage {
    /// Replaces the second text by the third in a file.
    Text(&'static str, &'static str, &'static str),
    /// Replaces the content of a file.
    Content(&'static str, &'static [u8]),
    /// Removes a file.
    Remove(&'static str),
    /// Removes this number of bytes from the end of a file.
    Truncate(&'static str, u64),
    /// Replaces the last number of a bf16 tensor in `WEIGHTS`.
    Number(&'static str, u16),
}

pub(crate) fn copy_checkpoint(name: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(golden(name)).unwrap() {
        let path = entry.unwrap().path();
        fs::copy(&path, folder.path().join(path.file_name().unwrap())).unwrap();
    }
    folder
}

pub(crate) fn apply_damage(folder: &Path, damage: &Damage) {
    let path = |file: &str| folder.join(file);
    match *damage {
        Content(file, content) => fs::write(path(file), content).unwrap(),
        Remove(file) => fs::remove_file(path(file)).unwrap(),
        Truncate(file, bytes) => {
            let file = fs::File::options().write(true).open(path(file)).unwrap();
            file.set_len(file.metadata().unwrap().len() - bytes).unwrap();
        }
        Text(file, old, new) => {
            let mut content = fs::read(path(file)).unwrap();
            let start = content.windows(old.len()).position(|window| window == old.as_bytes());
            let start = start.unwrap_or_else(|| panic!("no {old} in {file}"));
            content.splice(start..start + old.len(), new.bytes());
            fs::write(path(file), content).unwrap();
        }
        Number(tensor, number) => {
            let end = tensor_end(&path(WEIGHTS), tensor);
            let file = fs::File::options().write(true).open(path(WEIGHTS)).unwrap();
            file.write_all_at(&number.to_le_bytes(), end - 2).unwrap();
        }
    }
}

/// Copies a bf16 checkpoint and makes its head so large that no score is finite, although each weight is.
pub(crate) fn with_overflowing_head(name: &str) -> TempDir {
    let folder = copy_checkpoint(name);
    let path = folder.path().join(WEIGHTS);
    let content = fs::read(&path).unwrap();
    let head_bytes = SafeTensors::deserialize(&content).unwrap().tensor("score.weight").unwrap().data().len() as u64;
    let end = tensor_end(&path, "score.weight");

    // the largest finite number of bf16
    let largest = 0x7f7f_u16.to_le_bytes().repeat(head_bytes as usize / 2);
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&largest, end - head_bytes).unwrap();
    folder
}

/// Copies a checkpoint whose tokenizer gives other ids for characters that are not in the vocabulary.
pub(crate) fn with_another_tokenizer(name: &str) -> TempDir {
    let folder = copy_checkpoint(name);
    apply_damage(folder.path(), &Text("tokenizer.json", "\"byte_fallback\": true", "\"byte_fallback\": false"));
    folder
}

/// Copies a checkpoint with another final norm. The digest covers all of that tensor.
pub(crate) fn with_another_norm(name: &str) -> TempDir {
    let folder = copy_checkpoint(name);
    apply_damage(folder.path(), &Number("model.norm.weight", 0x3f00));
    folder
}

/// Copies a checkpoint with another embedding of one token.
pub(crate) fn with_another_embedding(name: &str, token: u64) -> TempDir {
    let folder = copy_checkpoint(name);
    let path = folder.path().join(WEIGHTS);
    let content = fs::read(&path).unwrap();
    let embedding = SafeTensors::deserialize(&content).unwrap();
    let embedding = embedding.tensor("model.embed_tokens.weight").unwrap();
    let bytes = embedding.data().len() as u64;
    let row_bytes = 2 * embedding.shape()[1] as u64;
    let start = tensor_end(&path, "model.embed_tokens.weight") - bytes;

    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&0x3f80_u16.to_le_bytes(), start + token * row_bytes).unwrap();
    folder
}

/// Returns the offset of a tensor's end in its file.
fn tensor_end(path: &PathBuf, tensor: &str) -> u64 {
    let content = fs::read(path).unwrap();
    let length = u64::from_le_bytes(content[..8].try_into().unwrap());
    let header: Value = serde_json::from_slice(&content[8..8 + length as usize]).unwrap();
    8 + length + header[tensor]["data_offsets"][1].as_u64().unwrap()
}

/// Copies a checkpoint's weights and changes the first number of a token's embedding.
pub(crate) fn with_another_row(name: &str, token: u32, folder: &Path) -> PathBuf {
    let mut bytes = std::fs::read(golden(name).join("model.safetensors")).unwrap();
    let offset = {
        let (_, header) = SafeTensors::read_metadata(&bytes).unwrap();
        let names = ["embed_tokens", "language_model.embed_tokens", "tok_embeddings"];
        let info = names.into_iter().find_map(|name| header.info(&format!("model.{name}.weight"))).unwrap();
        let (start, end) = info.data_offsets;
        let row = (end - start) / info.shape[0];
        // the byte with the highest bit of the fraction, in bf16 and in f32
        let byte = row / info.shape[1] - 2;
        bytes.len() - header.data_len() + start + token as usize * row + byte
    };
    bytes[offset] ^= 0x40;

    let file = folder.join(format!("{name}.safetensors"));
    std::fs::write(&file, bytes).unwrap();
    file
}
