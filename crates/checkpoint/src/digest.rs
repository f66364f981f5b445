//! Digests of checkpoints, and fingerprints that combine a digest with the numerics.
//!
//! The digest is a SHA-256 over `config.json`, the tokenizer's files, the chat template, the weight index, and the hash
//! of each file of weights (`file_hash.rs`).
//!
//! Each part is hashed with its name and its length, so moving bytes from one part to the next changes the digest. The
//! directory's path is not hashed.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use crate::file_hash::FileHasher;
use crate::file_names::{CHAT_TEMPLATE, TOOL_TEMPLATE};
use crate::weights::SafetensorsFile;
use crate::{Checkpoint, Error};

/// A tensor of up to this size is sampled in full.
const MAX_WHOLE_TENSOR_BYTES: u64 = 64 * 1024;
/// The size of each piece that is sampled of a larger tensor.
const PIECE_BYTES: u64 = 4 * 1024;
const PIECES_PER_TENSOR: u64 = 8;

/// The part of the weights that a digest covers.
#[derive(Clone, Copy, Debug)]
pub enum Coverage<'a> {
    /// Every byte.
    Full(&'a FileHasher),
    /// The headers, and 32 KiB of each large tensor. It recognizes copies, and the digests that 0.3.0 has stored.
    Sampled,
}

/// The start of a file's hash. If two digests differ, it tells in which file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileChecksum {
    /// The file.
    pub path: PathBuf,
    /// The first four bytes of its hash.
    pub checksum: u32,
}

/// The digest of a checkpoint's files. It does not depend on their location.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Digest([u8; 32]);

/// The fingerprint of a model and its numerics. Equal fingerprints promise bit-identical scores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fingerprint([u8; 16]);

/// Combines a model's digest with its numerics: device kind, dtype, tensor parallelism and kernel version.
pub fn fingerprint(digest: &Digest, numerics: &str) -> Fingerprint {
    let mut hasher = Hasher::new("assay fingerprint 1");
    hasher.add_part("model", &digest.0);
    hasher.add_part("numerics", numerics.as_bytes());

    let mut truncated = [0; 16];
    truncated.copy_from_slice(&hasher.finish()[..16]);
    Fingerprint(truncated)
}

impl Digest {
    /// Parses the 64 hexadecimal digits that a digest is displayed as.
    pub fn parse(text: &str) -> Option<Self> {
        let digits: Vec<_> = text.chars().map(|digit| digit.to_digit(16)).collect::<Option<_>>()?;
        let digits: [u32; 64] = digits.try_into().ok()?;
        Some(Self(std::array::from_fn(|index| (16 * digits[2 * index] + digits[2 * index + 1]) as u8)))
    }

    /// Returns the digest of the same files together with a text. An empty text changes nothing.
    #[must_use]
    pub fn with_text(self, text: &str) -> Self {
        if text.is_empty() {
            return self;
        }
        let mut hasher = Hasher::new("assay digest with text 1");
        hasher.add_part("digest", &self.0);
        hasher.add_part("text", text.as_bytes());
        Self(hasher.finish())
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.0, f)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.0, f)
    }
}

fn write_hex(bytes: &[u8], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
}

// === impl Checkpoint ===

impl Checkpoint {
    /// Returns the SHA-256 that identifies this model.
    pub fn digest(&self, coverage: Coverage<'_>) -> Result<Digest, Error> {
        let mut hasher = Hasher::new("assay checkpoint 1");
        self.hash_text_files(&mut hasher)?;
        for file in self.weight_config_files() {
            self.hash_file(file, &mut hasher)?;
        }
        let weights: Vec<_> = self.all_weights().collect();
        for (path, hash) in weights.iter().zip(coverage.full_hashes(&weights)?) {
            hasher.add_part(&self.relative_name(path), b"");
            hash_weights(path, hash, &mut hasher)?;
        }
        Ok(Digest(hasher.finish()))
    }

    /// Returns the SHA-256 that identifies the adapter, without its base.
    pub fn adapter_digest(&self, coverage: Coverage<'_>) -> Result<Digest, Error> {
        let mut hasher = Hasher::new("assay adapter 1");
        if let Some(adapter) = &self.adapter {
            self.hash_file(&adapter.config, &mut hasher)?;
            let weights: Vec<_> = adapter.weights.iter().map(PathBuf::as_path).collect();
            for (path, hash) in weights.iter().zip(coverage.full_hashes(&weights)?) {
                hash_weights(path, hash, &mut hasher)?;
            }
        }
        Ok(Digest(hasher.finish()))
    }

    /// Returns the checksums of all files, those of the weights first.
    pub fn checksums(&self, hasher: &FileHasher) -> Result<Vec<FileChecksum>, Error> {
        let mut checksums = Vec::new();
        let paths: Vec<_> =
            self.all_weights().chain(self.weight_config_files()).chain(self.tokenization_files()).collect();
        for (&path, hash) in paths.iter().zip(hasher.hash_all(&paths)?) {
            let checksum = u32::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]));
            checksums.push(FileChecksum { path: path.to_owned(), checksum });
        }
        Ok(checksums)
    }

    /// Refuses weights with a matrix of zeros, as a copier leaves them that reserves the size of a file first.
    pub fn check_no_matrix_is_zero(&self) -> Result<(), Error> {
        for path in self.all_weights() {
            if let Some(tensor) = find_zero_matrix(path)? {
                return Err(Error::ZeroMatrix { file: path.to_owned(), tensor });
            }
        }
        Ok(())
    }

    /// Returns the SHA-256 of the files that determine tokenization: config, tokenizer and chat template, without the
    /// weights. Equal digests mean equal token ids.
    pub fn text_digest(&self) -> Result<Digest, Error> {
        let mut hasher = Hasher::new("assay text 1");
        self.hash_text_files(&mut hasher)?;
        Ok(Digest(hasher.finish()))
    }

    /// Returns the files that determine tokenization.
    pub(crate) fn tokenization_files(&self) -> impl Iterator<Item = &Path> {
        let optional =
            [&self.merges, &self.tokenizer_config, &self.chat_template, &self.special_tokens_map, &self.added_tokens];
        [&self.config, &self.tokenizer].into_iter().chain(optional.into_iter().flatten()).map(PathBuf::as_path)
    }

    /// Returns the template for conversations with tools, if one is stored beside the model's or the adapter's own chat
    /// template. Only [`Self::tool_template_digest`] covers it, because released versions have the other digests without it.
    pub fn tool_template(&self) -> Option<PathBuf> {
        let template = self.chat_template.as_ref()?;
        let mut configs = [&self.config].into_iter().chain(self.adapter.iter().map(|adapter| &adapter.config));
        let is_own = configs.any(|config| config.with_file_name(CHAT_TEMPLATE) == *template);

        Some(template.with_file_name(TOOL_TEMPLATE)).filter(|path| is_own && path.is_file())
    }

    /// Returns the SHA-256 of the [template for tools](Self::tool_template), if there is one.
    pub fn tool_template_digest(&self) -> Result<Option<Digest>, Error> {
        let Some(path) = self.tool_template() else { return Ok(None) };

        let mut hasher = Hasher::new("assay tool template 1");
        hasher.add_part(TOOL_TEMPLATE, &std::fs::read(&path).map_err(Error::io(&path))?);
        Ok(Some(Digest(hasher.finish())))
    }

    /// Returns all files of the checkpoint.
    pub(crate) fn files(&self) -> impl Iterator<Item = &Path> {
        self.tokenization_files().chain(self.weight_config_files()).chain(self.all_weights())
    }

    /// Returns the index of the weights and the config of the adapter.
    fn weight_config_files(&self) -> impl Iterator<Item = &Path> {
        self.index.iter().chain(self.adapter.iter().map(|adapter| &adapter.config)).map(PathBuf::as_path)
    }

    /// Returns the weights of the model, followed by those of the adapter.
    fn all_weights(&self) -> impl Iterator<Item = &Path> {
        let adapter_weights = self.adapter.iter().flat_map(|adapter| &adapter.weights);
        self.weights.iter().chain(adapter_weights).map(PathBuf::as_path)
    }

    /// Hashes all files but the weights and their index.
    fn hash_text_files(&self, hasher: &mut Hasher) -> Result<(), Error> {
        self.tokenization_files().try_for_each(|path| self.hash_file(path, hasher))
    }

    fn hash_file(&self, path: &Path, hasher: &mut Hasher) -> Result<(), Error> {
        let content = std::fs::read(path).map_err(Error::io(path))?;
        hasher.add_part(&self.relative_name(path), &content);
        Ok(())
    }

    /// Returns a file's name relative to the checkpoint, with the folder of a shard that is in one. A chat template
    /// from elsewhere has the name of the checkpoint's own.
    pub(crate) fn relative_name(&self, path: &Path) -> String {
        if self.chat_template.as_deref() == Some(path) {
            return CHAT_TEMPLATE.to_owned();
        }

        let relative_to_folder_of = |config: &Path| path.strip_prefix(config.parent()?).ok();
        let relative =
            relative_to_folder_of(&self.config).or_else(|| relative_to_folder_of(&self.adapter.as_ref()?.config));
        relative.unwrap_or(path).display().to_string()
    }
}

/// Returns the name of a matrix of a safetensors file whose sample has only zeros.
fn find_zero_matrix(path: &Path) -> Result<Option<String>, Error> {
    let file = SafetensorsFile::open(path)?;
    for tensor in file.parse_header(&file.read_header()?)?.tensors {
        let is_matrix = tensor.fields.get("shape").and_then(|shape| shape.get(1)).is_some();
        // one factor of an adapter begins as zeros, and stays so in a layer that is not trained
        let may_be_zero = !is_matrix || tensor.start == tensor.end || tensor.name.contains(".lora_");

        let mut is_zero = !may_be_zero;
        for range in sampled_ranges(tensor.end - tensor.start) {
            is_zero = is_zero
                && file.read(tensor.start + range.start, range.end - range.start)?.iter().all(|byte| *byte == 0);
        }
        if is_zero {
            return Ok(Some(tensor.name));
        }
    }
    Ok(None)
}

// === impl Coverage ===

impl Coverage<'_> {
    /// Returns the hash of each safetensors file, or None if it is sampled. Damaged headers are refused first.
    fn full_hashes(self, paths: &[&Path]) -> Result<Vec<Option<blake3::Hash>>, Error> {
        let Self::Full(hasher) = self else { return Ok(vec![None; paths.len()]) };
        for path in paths {
            let file = SafetensorsFile::open(path)?;
            file.parse_header(&file.read_header()?)?;
        }
        Ok(hasher.hash_all(paths)?.into_iter().map(Some).collect())
    }
}

/// Adds the full hash of a safetensors file, or else samples of it.
fn hash_weights(path: &Path, full_hash: Option<blake3::Hash>, hasher: &mut Hasher) -> Result<(), Error> {
    if let Some(hash) = full_hash {
        hasher.add_part("all bytes", hash.as_bytes());
        return Ok(());
    }

    let file = SafetensorsFile::open(path)?;
    let header = file.read_header()?;
    let tensors = file.parse_header(&header)?.tensors;

    hasher.add_part("size", &file.size.to_le_bytes());
    hasher.add_part("header", &header);
    for tensor in tensors {
        for range in sampled_ranges(tensor.end - tensor.start) {
            let bytes = file.read(tensor.start + range.start, range.end - range.start)?;
            hasher.add_part("tensor", &bytes);
        }
    }
    Ok(())
}

/// Returns the ranges that are sampled of a tensor with this many bytes.
fn sampled_ranges(length: u64) -> Vec<Range<u64>> {
    if length <= MAX_WHOLE_TENSOR_BYTES {
        return std::iter::once(0..length).collect();
    }

    let last_start = u128::from(length - PIECE_BYTES);
    let piece_range = |piece: u64| {
        let start = (last_start * u128::from(piece) / u128::from(PIECES_PER_TENSOR - 1)) as u64;
        start..start + PIECE_BYTES
    };
    (0..PIECES_PER_TENSOR).map(piece_range).collect()
}

// === impl Hasher ===

/// A SHA-256 over parts, each framed by its name and length.
struct Hasher(Sha256);

impl Hasher {
    /// Starts a hash. The domain keeps the hashes of different kinds of things apart.
    fn new(domain: &str) -> Self {
        let mut hasher = Self(Sha256::new());
        hasher.add_part("what", domain.as_bytes());
        hasher
    }

    fn add_part(&mut self, name: &str, content: &[u8]) {
        for bytes in [name.as_bytes(), content] {
            self.0.update((bytes.len() as u64).to_le_bytes());
            self.0.update(bytes);
        }
    }

    fn finish(self) -> [u8; 32] {
        self.0.finalize().into()
    }
}

#[cfg(test)]
mod tests;
